//! Port-forward over SPDY. Each client connection is a pair of streams, one for data and one for errors.
//!
//! Source: the portforward.k8s.io protocol. Streams carry the headers `streamtype` (`data` or `error`), `port` and
//! `requestid`, which pairs them. Each pair becomes one stream to the node.

use super::channels::ChannelProtocol;
use super::route::{PodRoute, parse_final_status};
use super::spdy::{Incoming, Session, Stream};
use super::upgrade::{Upgrade, switch_to_spdy, tunnel};
use super::{PING_INTERVAL, ports};
use crate::protocol::http::request::Query;
use crate::protocol::node::{Frame, NodeStream, channel};
use axum::response::Response;
use bytes::Bytes;
use skiff_api::status::Status;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The protocol, and its name when it comes through a WebSocket.
pub const PROTOCOL: &str = "portforward.k8s.io";
const TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";
/// The WebSocket subprotocols in order of preference: the SPDY tunnel, then channels.
pub const WEBSOCKET: &[&str] = &[TUNNEL, "v4.channel.k8s.io", "v4.base64.channel.k8s.io", ""];
/// Maximum number of unpaired streams.
const UNPAIRED_MAX: usize = 256;

/// The ports of the query: `ports=80&ports=81` or `ports=80,81`. Only clients that use channels name them here.
pub fn ports(query: &Query) -> Result<Vec<u16>, Status> {
    let values = query.all("ports").flat_map(|list| list.split(',')).filter(|text| !text.is_empty());
    let ports: Vec<u16> = values.map(port).collect::<Result<_, _>>()?;
    if ports.len() > ports::PORTS_MAX {
        let message =
            format!("cannot forward {} ports in one request; the maximum is {}", ports.len(), ports::PORTS_MAX);
        return Err(Status::bad_request(message));
    }
    Ok(ports)
}

fn port(text: &str) -> Result<u16, Status> {
    match text.parse::<u16>() {
        Ok(0) => Err(Status::bad_request(format!("port {text:?} must be > 0"))),
        Ok(port) => Ok(port),
        Err(_) => Err(Status::bad_request(format!("unable to parse {text:?} as a port"))),
    }
}

pub fn start(upgrade: Upgrade, route: PodRoute, ports: Vec<u16>) -> Result<Response, Status> {
    let route = Arc::new(route);
    Ok(match upgrade {
        Upgrade::WebSocket(upgrade, TUNNEL) => upgrade.on_upgrade(move |socket| serve(tunnel(socket), route)),
        Upgrade::WebSocket(..) if ports.is_empty() => {
            return Err(Status::bad_request("query parameter \"ports\" is required"));
        }
        Upgrade::WebSocket(upgrade, protocol) => {
            upgrade.on_upgrade(move |socket| ports::serve(socket, ChannelProtocol::of(protocol), route, ports))
        }
        Upgrade::Spdy(on_upgrade, protocol) => {
            switch_to_spdy(on_upgrade, protocol, move |session| serve(session, route))
        }
    })
}

/// Pairs streams until the client disconnects, which closes all its connections.
async fn serve(mut session: Session, route: Arc<PodRoute>) {
    let mut unpaired: HashMap<String, Stream> = HashMap::new();
    let mut connections = JoinSet::new();
    let mut pings = tokio::time::interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);

    loop {
        let stream = tokio::select! {
            stream = session.accept() => stream,
            Some(_) = connections.join_next() => continue,
            _ = pings.tick() => {
                if session.is_broken() {
                    return;
                }
                session.ping();
                continue;
            }
        };
        let Some(stream) = stream else { return };

        let id = stream.header("requestid").to_string();
        let is_data = stream.header("streamtype") == "data";
        match unpaired.remove(&id) {
            Some(counterpart) if (counterpart.header("streamtype") == "data") != is_data => {
                let (data, error) = if is_data { (stream, counterpart) } else { (counterpart, stream) };
                connections.spawn(forward(route.clone(), data, error));
            }
            // An unpaired or surplus stream is reset by being dropped.
            _ if unpaired.len() >= UNPAIRED_MAX => {}
            _ => {
                unpaired.insert(id, stream);
            }
        }
    }
}

/// Forwards one connection. A failure is reported on the error stream, then both streams close.
async fn forward(route: Arc<PodRoute>, data: Stream, error: Stream) {
    let problem = match port(data.header("port")) {
        Ok(port) => connect(&route, port, data).await.err(),
        Err(status) => Some(status),
    };
    if let Some(status) = problem {
        let _ = error.send.data(Bytes::from(status.message)).await;
    }
    error.send.finish().await;
}

async fn connect(route: &PodRoute, port: u16, data: Stream) -> Result<(), Status> {
    let (stream, _reservation) = route.connect(port).await?;
    let NodeStream { send: to_node, receive: mut from_node } = stream;
    let Stream { mut receive, send, .. } = data;

    // The directions run independently, so that a pod that is blocked on writing cannot cause a deadlock.
    let upstream = async {
        loop {
            let (frame, is_last) = match receive.recv().await {
                Some(Incoming::Data(data)) => (Frame { channel: channel::DATA, data }, false),
                Some(Incoming::Reset) => return,
                None => (Frame { channel: channel::CLOSE, data: Bytes::from_static(&[channel::DATA]) }, true),
            };
            if to_node.send(frame).await.is_err() || is_last {
                // The client half-closed; keep reading from the pod.
                return std::future::pending().await;
            }
        }
    };

    let downstream = async {
        while let Some(frame) = from_node.recv().await {
            match frame.channel {
                channel::DATA if send.data(frame.data.clone()).await.is_err() => return Ok(()),
                channel::ERROR => return parse_final_status(&frame.data),
                _ => {}
            }
        }
        Ok(())
    };

    let outcome = tokio::select! {
        () = upstream => return Ok(()),
        outcome = downstream => outcome,
    };
    send.finish().await;
    outcome
}
