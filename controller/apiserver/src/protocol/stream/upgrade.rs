//! Upgrades an HTTP request to WebSocket (RFC 6455) or SPDY/3.1.

use super::spdy::Session;
use super::websocket::{Handshake, WebSocket};
use crate::protocol::memory_budget::{Account, cost};
use axum::body::Body;
use axum::extract::FromRequestParts as _;
use axum::extract::ws::{Message, WebSocketUpgrade};
use axum::response::Response;
use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use http::header::{CONNECTION, HeaderName, UPGRADE};
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use skiff_api::status::Status;
use std::io;
use tokio_util::io::{CopyToBytes, SinkWriter, StreamReader};

const STREAM_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");

/// A requested upgrade, with the negotiated subprotocol.
pub enum Upgrade {
    WebSocket(Box<Handshake>, &'static str),
    Spdy(OnUpgrade, &'static str),
}

impl Upgrade {
    /// Negotiates the subprotocol, and reserves its buffers. Each list is in order of preference.
    pub async fn take(parts: &mut Parts, websocket: &[&'static str], spdy: &[&'static str]) -> Result<Self, Status> {
        let upgrade = Upgrade::negotiate(parts, websocket, spdy).await?;
        let is_spdy = match &upgrade {
            Upgrade::WebSocket(_, protocol) => protocol.starts_with("SPDY/"),
            Upgrade::Spdy(..) => true,
        };
        if is_spdy {
            let account = Account::of(&parts.extensions)?;
            account.hold(cost::SPDY).await?;
        }
        Ok(upgrade)
    }

    async fn negotiate(parts: &mut Parts, websocket: &[&'static str], spdy: &[&'static str]) -> Result<Self, Status> {
        if requests_upgrade(parts, "websocket") {
            let upgrade = WebSocketUpgrade::from_request_parts(parts, &()).await;
            let upgrade =
                upgrade.map_err(|error| Status::bad_request(format!("the WebSocket cannot be opened: {error}")))?;
            let requested: Vec<&str> = upgrade.requested_protocols().filter_map(|value| value.to_str().ok()).collect();
            let requested = if requested.is_empty() { vec![""] } else { requested };
            let protocol = choose(&requested, websocket)?;
            let upgrade = if protocol.is_empty() { upgrade } else { upgrade.protocols([protocol]) };
            let connection = parts.extensions.get().cloned().unwrap_or_default();
            return Ok(Upgrade::WebSocket(Box::new(Handshake { upgrade, connection }), protocol));
        }

        if requests_upgrade(parts, "SPDY/3.1") {
            let values = parts.headers.get_all(STREAM_PROTOCOL).iter().filter_map(|value| value.to_str().ok());
            let requested: Vec<&str> = values.flat_map(|value| value.split(',')).map(str::trim).collect();
            let protocol = choose(&requested, spdy)?;
            let on_upgrade = parts.extensions.remove::<OnUpgrade>();
            let on_upgrade = on_upgrade.ok_or_else(|| Status::bad_request("this connection cannot be upgraded"))?;
            return Ok(Upgrade::Spdy(on_upgrade, protocol));
        }

        Err(Status::bad_request("Upgrade request required"))
    }
}

/// Whether the client requests an upgrade to this protocol.
pub fn requests_upgrade(parts: &Parts, protocol: &str) -> bool {
    let values = parts.headers.get_all(UPGRADE).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|token| token.trim().eq_ignore_ascii_case(protocol))
}

fn choose(requested: &[&str], supported: &[&'static str]) -> Result<&'static str, Status> {
    let chosen = supported.iter().find(|protocol| requested.contains(protocol));
    chosen.copied().ok_or_else(|| {
        let message =
            format!("unable to negotiate protocol: client supports {requested:?}, server supports {supported:?}");
        Status::failure(403, "Forbidden", message)
    })
}

/// The 101 response to a SPDY upgrade. `run` receives the connection.
pub fn switch_to_spdy<F>(
    on_upgrade: OnUpgrade,
    protocol: &'static str,
    run: impl FnOnce(Session) -> F + Send + 'static,
) -> Response
where
    F: Future<Output = ()> + Send,
{
    tokio::spawn(async move {
        match on_upgrade.await {
            Ok(upgraded) => {
                let (reader, writer) = tokio::io::split(TokioIo::new(upgraded));
                run(Session::start(reader, writer)).await;
            }
            Err(error) => tracing::debug!(%error, "an upgrade to SPDY failed"),
        }
    });

    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("SPDY/3.1"));
    headers.insert(STREAM_PROTOCOL, HeaderValue::from_static(protocol));
    response
}

/// SPDY inside the binary messages of a WebSocket.
pub fn tunnel(socket: WebSocket) -> Session {
    let (sink, stream) = socket.split();
    let chunks = stream.filter_map(|message| async {
        match message {
            Ok(Message::Binary(bytes)) => Some(Ok(bytes)),
            Ok(_) => None,
            Err(error) => Some(Err(io::Error::other(error))),
        }
    });
    let sink =
        sink.sink_map_err(io::Error::other).with(|bytes: Bytes| async { Ok::<_, io::Error>(Message::Binary(bytes)) });

    Session::start(StreamReader::new(Box::pin(chunks)), SinkWriter::new(CopyToBytes::new(Box::pin(sink))))
}
