//! Opens WebSockets with small buffers, whose incomplete messages count against the memory budget.

use crate::protocol::memory_budget::Connection;
use axum::extract::ws::{self, Message, WebSocketUpgrade};
use axum::response::Response;
use futures_util::StreamExt as _;
use futures_util::stream::Inspect;

/// The largest message that a client may send. kubectl's are 32 KiB, and Ansible's 1 MiB and a byte; the Python
/// client sends whatever it is given as one message.
const MESSAGE_BYTES_MAX: usize = 16 << 20;
const BUFFER_BYTES: usize = 16 << 10;
const PONG_HEADER_BYTES: usize = 2;

type Observer = Box<dyn FnMut(&Result<Message, axum::Error>) + Send>;
pub type WebSocket = Inspect<ws::WebSocket, Observer>;

/// A negotiated upgrade to WebSocket.
pub struct Handshake {
    pub upgrade: WebSocketUpgrade,
    pub connection: Connection,
}

impl Handshake {
    /// The 101 response. `run` receives the connection.
    pub fn on_upgrade<F>(self, run: impl FnOnce(WebSocket) -> F + Send + 'static) -> Response
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let Handshake { upgrade, connection } = self;
        let upgrade =
            upgrade.max_message_size(MESSAGE_BYTES_MAX).read_buffer_size(BUFFER_BYTES).write_buffer_size(BUFFER_BYTES);
        upgrade.on_upgrade(move |socket| run(socket.inspect(observer(connection))))
    }
}

fn observer(connection: Connection) -> Observer {
    connection.set_buffered(0);

    // The library queues a pong for each ping, and does not report whether the client has read them.
    let mut pong_bytes = 0;
    Box::new(move |message| match message {
        Ok(Message::Ping(payload)) => pong_bytes += PONG_HEADER_BYTES + payload.len(),
        Ok(Message::Binary(_) | Message::Text(_)) => connection.set_buffered(pong_bytes),
        _ => {}
    })
}
