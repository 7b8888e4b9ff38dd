//! Port-forward over WebSocket channels, as browser, Python and JavaScript clients use it. Each port has a data channel
//! and an error channel.
//!
//! Source: the v4.channel.k8s.io protocol of port-forward. Each channel starts with its port number as two
//! little-endian bytes. One WebSocket is one connection to each port, and there is no half-close. As an
//! extension for `skiff port-forward`, a message on channel 255 closes the input of the channel that it names.

use super::channels::ChannelProtocol;
use super::route::{PodRoute, parse_final_status};
use super::websocket::WebSocket;
use super::{PING_INTERVAL, take_chunk};
use crate::protocol::node::{Frame, NodeStream, channel};
use axum::extract::ws::{CloseFrame, Message, close_code};
use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use skiff_api::status::Status;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Messages buffered in each direction.
const QUEUE: usize = 2;
const CLOSE: u8 = 255;
/// Maximum ports per request. A channel number is a byte or a single character.
pub const PORTS_MAX: usize = 16;

/// Forwards all ports until the client disconnects or all connections close.
pub async fn serve(socket: WebSocket, protocol: ChannelProtocol, route: Arc<PodRoute>, ports: Vec<u16>) {
    let (mut sink, mut source) = socket.split();
    let (out, mut messages) = mpsc::channel(QUEUE);
    let mut inputs = Vec::new();
    let mut connections = JoinSet::new();
    for (index, port) in (0u8..).zip(ports) {
        let (input, received) = mpsc::channel(QUEUE);
        inputs.push(Some(input));
        let channels = PortChannels { protocol, data: index * 2, out: out.clone() };
        connections.spawn(connection(route.clone(), port, channels, received));
    }
    drop(out);

    let reading = async {
        while let Some(Ok(message)) = source.next().await {
            if matches!(message, Message::Close(_)) {
                return;
            }
            let Some((number, mut data)) = protocol.decode(message) else { continue };
            if let (CLOSE, &[closed]) = (number, &data[..])
                && let Some(input) = inputs.get_mut(usize::from(closed / 2))
            {
                *input = None;
            }
            let Some(Some(input)) = inputs.get(usize::from(number / 2)).filter(|_| number % 2 == 0) else { continue };
            while !data.is_empty() {
                let chunk = take_chunk(&mut data);
                if input.send(chunk).await.is_err() {
                    break;
                }
            }
        }
    };

    let writing = async {
        let mut pings = tokio::time::interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
        loop {
            let message = tokio::select! {
                message = messages.recv() => message,
                _ = pings.tick() => Some(Message::Ping(Bytes::new())),
            };
            let is_last = message.is_none();
            let close = || Message::Close(Some(CloseFrame { code: close_code::NORMAL, reason: "".into() }));
            if sink.send(message.unwrap_or_else(close)).await.is_err() || is_last {
                return;
            }
        }
    };

    // Returning drops the connections.
    tokio::select! { () = reading => {}, () = writing => {} }
}

/// The outgoing channels of one port.
struct PortChannels {
    protocol: ChannelProtocol,
    data: u8,
    out: mpsc::Sender<Message>,
}

impl PortChannels {
    async fn send_on(&self, number: u8, data: &[u8]) -> bool {
        self.out.send(self.protocol.encode(number, data)).await.is_ok()
    }
}

async fn connection(route: Arc<PodRoute>, port: u16, channels: PortChannels, received: mpsc::Receiver<Bytes>) {
    for number in [channels.data, channels.data + 1] {
        if !channels.send_on(number, &port.to_le_bytes()).await {
            return;
        }
    }
    if let Err(status) = relay(&route, port, &channels, received).await {
        channels.send_on(channels.data + 1, status.message.as_bytes()).await;
    }
}

async fn relay(
    route: &PodRoute,
    port: u16,
    channels: &PortChannels,
    mut received: mpsc::Receiver<Bytes>,
) -> Result<(), Status> {
    let (stream, _reservation) = route.connect(port).await?;
    let NodeStream { send, mut receive } = stream;

    let upstream = async {
        while let Some(data) = received.recv().await {
            if send.send(Frame { channel: channel::DATA, data }).await.is_err() {
                // The pod stopped reading, but its output must still be delivered.
                break;
            }
        }
        let _ = send.send(Frame { channel: channel::CLOSE, data: Bytes::from_static(&[channel::DATA]) }).await;
        std::future::pending::<()>().await;
    };

    let downstream = async {
        while let Some(frame) = receive.recv().await {
            match frame.channel {
                channel::DATA if !channels.send_on(channels.data, &frame.data).await => return Ok(()),
                channel::ERROR => return parse_final_status(&frame.data),
                _ => {}
            }
        }
        Ok(())
    };

    tokio::select! { () = upstream => Ok(()), outcome = downstream => outcome }
}
