//! Exec and attach: connects WebSocket channels or SPDY streams to a node's stream.
//!
//! Source: the v4 and v5.channel.k8s.io protocols. A WebSocket message is a channel number and data; v5 adds channel
//! 255, which closes another channel. The exit status is a `Status` on the error channel, after all output.

use super::channels::ChannelProtocol;
use super::spdy::session::CLOSE_WAIT_MAX;
use super::spdy::{Inbox, Incoming, Session, Stream, session};
use super::upgrade::{Upgrade, switch_to_spdy};
use super::websocket::WebSocket;
use super::{PING_INTERVAL, take_chunk};
use crate::protocol::node::{Frame, NodeStream, channel};
use axum::extract::ws::{CloseFrame, Message, close_code};
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use skiff_api::status::Status;
use std::collections::HashMap;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// WebSocket subprotocols in order of preference. The last applies if the client names none.
pub const WEBSOCKET: &[&str] = &[
    "v5.channel.k8s.io",
    "v4.channel.k8s.io",
    "v4.base64.channel.k8s.io",
    "channel.k8s.io",
    "base64.channel.k8s.io",
    "",
];
/// Protocols over SPDY.
pub const SPDY: &[&str] = &["v4.channel.k8s.io"];
/// How long a client may take to open its streams.
const STREAMS_WAIT_MAX: Duration = Duration::from_secs(30);

/// Which channels the client uses.
#[derive(Clone, Copy, Debug)]
pub struct RequestedStreams {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

impl RequestedStreams {
    /// Whether the client requested this channel. Frames of other channels are dropped.
    fn receives(self, channel: u8) -> bool {
        match channel {
            channel::STDOUT => self.stdout,
            channel::STDERR => self.stderr,
            _ => true,
        }
    }

    /// The first channel that the client reads.
    fn first_output_channel(self) -> u8 {
        match self {
            RequestedStreams { stdout: true, .. } => channel::STDOUT,
            RequestedStreams { stderr: true, .. } => channel::STDERR,
            _ => channel::ERROR,
        }
    }
}

/// The command counts as failed once `revoked` is cancelled.
pub fn start(upgrade: Upgrade, node: NodeStream, requested: RequestedStreams, revoked: CancellationToken) -> Response {
    match upgrade {
        Upgrade::WebSocket(upgrade, protocol) => {
            upgrade.on_upgrade(move |socket| websocket(socket, node, requested, ChannelProtocol::of(protocol), revoked))
        }
        Upgrade::Spdy(on_upgrade, protocol) => {
            switch_to_spdy(on_upgrade, protocol, move |session| spdy(session, node, requested, revoked))
        }
    }
}

/// The node's next frame. Without an exit status kubectl reports success, so any other end becomes a failure.
async fn next_frame(node: &mut mpsc::Receiver<Frame>, revoked: &CancellationToken) -> Frame {
    let failure = match revoked.run_until_cancelled(node.recv()).await {
        Some(Some(frame)) => return frame,
        Some(None) => Status::internal_error("the stream to the node ended before the command did"),
        None => Status::forbidden("", "", "", "the command was cut off, because your access has ended"),
    };
    Frame { channel: channel::ERROR, data: Bytes::from(failure.to_value().to_string()) }
}

/// Whether to forward a client frame. `supports_close` is true if the protocol has channel 255.
fn accepts(frame: &Frame, requested: RequestedStreams, supports_close: bool) -> bool {
    match frame.channel {
        channel::STDIN => requested.stdin,
        channel::RESIZE => requested.tty,
        channel::CLOSE => supports_close && frame.data.as_ref() == [channel::STDIN],
        _ => false,
    }
}

async fn websocket(
    mut socket: WebSocket,
    node: NodeStream,
    requested: RequestedStreams,
    protocol: ChannelProtocol,
    revoked: CancellationToken,
) {
    // An empty message on the client's first channel signals that the command is connected.
    if socket.send(protocol.encode(requested.first_output_channel(), &[])).await.is_err() {
        return;
    }

    // The directions run independently, so that a command that is blocked on output cannot cause a deadlock.
    let (mut sink, mut source) = socket.split();
    let NodeStream { send, mut receive } = node;
    let output = async {
        if !to_client(&mut receive, &mut sink, requested, protocol, &revoked).await {
            // The client has left, but input that it sent before may still be unread.
            receive.close();
            std::future::pending::<()>().await;
        }
    };
    let is_complete = tokio::select! {
        () = to_node(&mut source, &send, requested, protocol) => false,
        () = output => true,
    };

    drop(send);
    if is_complete {
        // Drain first: closing with unread input sends a TCP reset, which discards output that the client has not read.
        let drain = async { while let Some(Ok(_)) = source.next().await {} };
        let _ = tokio::time::timeout(CLOSE_WAIT_MAX, drain).await;
    }
}

/// Forwards client input until the client closes.
async fn to_node(
    source: &mut SplitStream<WebSocket>,
    node: &mpsc::Sender<Frame>,
    requested: RequestedStreams,
    protocol: ChannelProtocol,
) {
    while let Some(Ok(received)) = source.next().await {
        if matches!(received, Message::Close(_)) {
            return;
        }
        let Some((channel, mut data)) = protocol.decode(received) else { continue };

        // Split into chunks, so that queue lengths bound memory. Empty messages are forwarded too.
        loop {
            let chunk = take_chunk(&mut data);
            let frame = Frame { channel, data: chunk };
            if accepts(&frame, requested, protocol.closes) {
                // If the command stopped reading, its exit status follows.
                let _ = node.send(frame).await;
            }
            if data.is_empty() {
                break;
            }
        }
    }
}

/// Forwards node output until the command exits. Returns whether the client was sent all of it.
async fn to_client(
    node: &mut mpsc::Receiver<Frame>,
    sink: &mut SplitSink<WebSocket, Message>,
    requested: RequestedStreams,
    protocol: ChannelProtocol,
    revoked: &CancellationToken,
) -> bool {
    let mut pings = tokio::time::interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
    loop {
        let frame = tokio::select! {
            frame = next_frame(node, revoked) => frame,
            _ = pings.tick() => {
                if sink.send(Message::Ping(Bytes::new())).await.is_err() {
                    return false;
                }
                continue;
            }
        };

        let is_last = frame.channel == channel::ERROR;
        let data = if is_last && !protocol.status { failure_message(&frame.data) } else { Some(frame.data) };
        if let Some(data) = data
            && requested.receives(frame.channel)
            && sink.send(protocol.encode(frame.channel, &data)).await.is_err()
        {
            return false;
        }
        if is_last {
            let close = CloseFrame { code: close_code::NORMAL, reason: "".into() };
            return sink.send(Message::Close(Some(close))).await.is_ok();
        }
    }
}

/// The exit status in the oldest protocols: a failure's message, or nothing on success.
fn failure_message(status: &[u8]) -> Option<Bytes> {
    match skiff_json::from_slice::<Status>(status) {
        Ok(status) if status.status == "Success" => None,
        Ok(status) => Some(status.message.into()),
        Err(_) => Some(Bytes::copy_from_slice(status)),
    }
}

/// The streams that a SPDY client opened, by channel.
async fn streams(session: &mut Session, requested: RequestedStreams) -> Option<HashMap<u8, Stream>> {
    let expected = [
        ("error", channel::ERROR, true),
        ("stdin", channel::STDIN, requested.stdin),
        ("stdout", channel::STDOUT, requested.stdout),
        ("stderr", channel::STDERR, requested.stderr),
        ("resize", channel::RESIZE, requested.tty),
    ];
    let count = expected.iter().filter(|(_, _, requested)| *requested).count();

    let mut accepted = HashMap::new();
    while accepted.len() < count {
        let stream = session.accept().await?;
        let row = expected.iter().find(|(name, _, requested)| *requested && *name == stream.header("streamtype"));
        if let Some((_, channel, _)) = row {
            accepted.insert(*channel, stream);
        }
    }

    Some(accepted)
}

async fn spdy(mut session: Session, mut node: NodeStream, requested: RequestedStreams, revoked: CancellationToken) {
    let Ok(Some(streams)) = tokio::time::timeout(STREAMS_WAIT_MAX, streams(&mut session, requested)).await else {
        return;
    };

    let mut outputs: HashMap<u8, session::Sender> = HashMap::new();
    for (channel, stream) in streams {
        let Stream { receive, send, .. } = stream;
        outputs.insert(channel, send);
        if matches!(channel, channel::STDIN | channel::RESIZE) {
            // Detached, so that input which was received is still passed on after the client has left.
            tokio::spawn(forward_input(channel, receive, node.send.clone()));
        }
    }

    let mut pings = tokio::time::interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
    loop {
        tokio::select! {
            // No more streams are expected; this only detects a disconnect.
            stream = session.accept() => if stream.is_none() { return },
            _ = pings.tick() => {
                if session.is_broken() {
                    return;
                }
                session.ping();
            }
            frame = next_frame(&mut node.receive, &revoked) => {
                if let Some(output) = outputs.get(&frame.channel)
                    && output.data(frame.data).await.is_err()
                {
                    return;
                }
                if frame.channel == channel::ERROR {
                    break;
                }
            }
        }
    }

    for (_, output) in outputs {
        output.finish().await;
    }
    drop(node);
    session.close().await;
}

/// Forwards one client stream, including its end.
async fn forward_input(channel: u8, mut receive: Inbox, node: mpsc::Sender<Frame>) {
    while let Some(Incoming::Data(data)) = receive.recv().await {
        if node.send(Frame { channel, data }).await.is_err() {
            return;
        }
    }
    let _ = node.send(Frame { channel: channel::CLOSE, data: Bytes::copy_from_slice(&[channel]) }).await;
}
