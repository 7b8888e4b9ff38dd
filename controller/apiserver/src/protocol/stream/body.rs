//! Sends a log or a watch as WebSocket messages, for browsers that cannot read a streaming response.
//!
//! Source: binary.k8s.io and base64.binary.k8s.io for logs, where a message is a raw or base64 chunk. A watch has no
//! subprotocol, and each event is a text message.

use super::PING_INTERVAL;
use super::upgrade::Upgrade;
use super::websocket::WebSocket;
use crate::protocol::http::protobuf;
use crate::protocol::memory_budget::Account;
use axum::body::Body;
use axum::extract::ws::{CloseFrame, Message, close_code};
use axum::response::Response;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::{Bytes, BytesMut};
use futures_util::{SinkExt as _, StreamExt as _};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use skiff_api::status::Status;
use tokio::time::Instant;

const LOG: &[&str] = &["binary.k8s.io", "base64.binary.k8s.io", ""];
const WATCH: &[&str] = &["binary.k8s.io", "base64.binary.k8s.io", ""];
/// An event is in the buffer that splits chunks, in its message and in the socket's buffer.
const EVENT_COPIES: usize = 3;

/// The encoding of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Bytes,
    Base64,
    Text,
}

/// How the body is split into messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Framing {
    Anywhere,
    /// An event in JSON is a line.
    Line,
    /// A protobuf event has a length prefix, which is stripped because messages have their own.
    Sized,
}

impl Framing {
    /// Removes the first complete message from the buffer.
    fn take(self, pending: &mut BytesMut) -> Option<Bytes> {
        match self {
            Framing::Anywhere => None,
            Framing::Line => {
                let end = pending.iter().position(|byte| *byte == b'\n')? + 1;
                Some(pending.split_to(end).freeze())
            }
            Framing::Sized => {
                let len = u32::from_be_bytes(*pending.first_chunk()?);
                let end = usize::try_from(len).ok()?.checked_add(size_of::<u32>())?;
                (pending.len() >= end).then(|| pending.split_to(end).freeze().slice(size_of::<u32>()..))
            }
        }
    }
}

impl Encoding {
    fn message(self, data: Bytes) -> Message {
        match self {
            Encoding::Bytes => Message::Binary(data),
            Encoding::Base64 => Message::Text(BASE64_STANDARD.encode(&data).into()),
            Encoding::Text => Message::Text(String::from_utf8_lossy(&data).into_owned().into()),
        }
    }
}

/// Whether the client requests a WebSocket.
pub fn is_websocket(parts: &Parts) -> bool {
    super::upgrade::requests_upgrade(parts, "websocket")
}

/// Sends a successful response's body as messages. Other responses are returned unchanged.
pub async fn send_as_messages(parts: &mut Parts, response: Response, is_watch: bool) -> Result<Response, Status> {
    if !response.status().is_success() {
        return Ok(response);
    }
    let protocols = if is_watch { WATCH } else { LOG };
    let Upgrade::WebSocket(upgrade, protocol) = Upgrade::take(parts, protocols, &[]).await? else {
        return Ok(response);
    };

    let is_protobuf = response.headers().get(CONTENT_TYPE).is_some_and(|media| media == protobuf::WATCH_MEDIA);
    let framing = match is_watch {
        true if is_protobuf => Framing::Sized,
        true => Framing::Line,
        false => Framing::Anywhere,
    };
    let encoding = match protocol {
        "base64.binary.k8s.io" => Encoding::Base64,
        _ if framing == Framing::Line => Encoding::Text,
        _ => Encoding::Bytes,
    };

    let account = Account::of(&parts.extensions)?;
    Ok(upgrade.on_upgrade(move |socket| send(socket, response.into_body(), encoding, framing, account)))
}

async fn send(socket: WebSocket, body: Body, encoding: Encoding, framing: Framing, account: Account) {
    let (mut sink, mut source) = socket.split();
    let listening = async {
        // Client messages are ignored; reading only detects a disconnect.
        while let Some(Ok(message)) = source.next().await {
            if matches!(message, Message::Close(_)) {
                return;
            }
        }
    };

    let sending = async {
        let mut chunks = body.into_data_stream();
        let mut pending = BytesMut::new();
        let mut pings = tokio::time::interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
        let code = loop {
            let chunk = tokio::select! {
                chunk = chunks.next() => chunk,
                _ = pings.tick() => {
                    if sink.send(Message::Ping(Bytes::new())).await.is_err() {
                        return;
                    }
                    continue;
                }
            };
            let Some(Ok(chunk)) = chunk else { break close_code::NORMAL };
            // A log's chunks are small, and the stream's cost covers them.
            if framing != Framing::Anywhere && account.hold_message(chunk.len() * EVENT_COPIES).is_err() {
                break close_code::AGAIN;
            }
            for message in messages(&mut pending, chunk, framing) {
                if sink.send(encoding.message(message)).await.is_err() {
                    return;
                }
            }
        };
        let close = CloseFrame { code, reason: "".into() };
        let _ = sink.send(Message::Close(Some(close))).await;
    };

    tokio::select! { () = listening => {}, () = sending => {} }
}

/// The messages that a chunk completes. A watch's chunks end on event boundaries, so at most one is buffered.
fn messages(pending: &mut BytesMut, chunk: Bytes, framing: Framing) -> Vec<Bytes> {
    if framing == Framing::Anywhere {
        return vec![chunk];
    }
    pending.extend_from_slice(&chunk);
    std::iter::from_fn(|| framing.take(pending)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_a_message() {
        let mut pending = BytesMut::new();
        let mut check = |chunk: &'static str, framing: Framing, expected: &[&'static str]| {
            let expected: Vec<Bytes> = expected.iter().map(|text| Bytes::from_static(text.as_bytes())).collect();
            assert_eq!(messages(&mut pending, Bytes::from_static(chunk.as_bytes()), framing), expected, "{chunk:?}");
        };

        check("a\nb", Framing::Anywhere, &["a\nb"]);
        check("a\nb\nc", Framing::Line, &["a\n", "b\n"]);
        check("d\n", Framing::Line, &["cd\n"]);
        check("\0\0\0\x02ab\0\0", Framing::Sized, &["ab"]);
        check("\0\x01c", Framing::Sized, &["c"]);
        assert_eq!(Encoding::Base64.message(Bytes::from_static(b"hi")), Message::Text("aGk=".into()));
    }
}
