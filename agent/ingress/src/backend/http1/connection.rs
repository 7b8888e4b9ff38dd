//! HTTP/1 connections to a pod: their buffers, and the list of idle ones.

use bytes::BytesMut;
use parking_lot::{Mutex, MutexGuard};
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::task::coop::unconstrained;

/// The read buffer doubles from the first size to the second while reads fill it.
const READ_BYTES_MIN: usize = 8 << 10;
const READ_BYTES_MAX: usize = 256 << 10;
/// Maximum idle connections per pod and thread, and their idle timeout.
const IDLE_MAX: usize = 128;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A plaintext or TLS connection to a pod.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

pub struct Connection {
    pub stream: Box<dyn Stream>,
    pub input: Input,
    pub output: Vec<u8>,
    /// Whether it has been idle, so that the pod may be closing it.
    pub is_reused: bool,
}

/// A read buffer.
pub struct Input {
    pub bytes: BytesMut,
    read_size: usize,
}

impl Input {
    pub fn new() -> Input {
        Input { bytes: BytesMut::new(), read_size: READ_BYTES_MIN }
    }

    /// Reads more. Returns 0 once the peer has closed the connection.
    pub fn poll_fill(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        // Small frames that wait for a slow client share a buffer, or each would retain its own.
        if !self.bytes.try_reclaim(self.read_size) && self.bytes.capacity() - self.bytes.len() < self.read_size / 4 {
            self.bytes.reserve(self.read_size);
        }
        let length = ready!(pin!(reader.read_buf(&mut self.bytes)).poll(cx))?;
        if length >= self.read_size {
            self.read_size = READ_BYTES_MAX.min(2 * self.read_size);
        }
        Poll::Ready(Ok(length))
    }
}

impl Connection {
    pub fn new(stream: Box<dyn Stream>) -> Box<Connection> {
        Box::new(Connection { stream, input: Input::new(), output: Vec::new(), is_reused: false })
    }

    /// Whether the pod has neither closed the connection nor sent anything. If so, `waker` is woken when it does. This
    /// needs no system call unless epoll has reported an event.
    fn is_quiet(&mut self, waker: &Waker) -> bool {
        let read = poll_fn(|cx| Pin::new(&mut self.stream).poll_read(cx, &mut ReadBuf::new(&mut [0])));
        self.input.bytes.is_empty() && pin!(unconstrained(read)).poll(&mut Context::from_waker(waker)).is_pending()
    }
}

/// One thread's idle connections to one pod.
#[derive(Default)]
pub struct IdleConnections(Mutex<State>);

#[derive(Default)]
struct State {
    connections: Vec<(Instant, Box<Connection>)>,
    /// Wakes the task of [`IdleConnections::watch`].
    watcher: Option<Waker>,
}

impl IdleConnections {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Starts the task that drops a connection as soon as the pod closes it, unless that task is running. A pod that
    /// shuts down may wait for this.
    pub fn watch(self: &Arc<IdleConnections>) {
        let mut state = self.state();
        if state.watcher.is_some() {
            return;
        }
        state.watcher = Some(Waker::noop().clone());
        drop(state);

        let idle = Arc::downgrade(self);
        tokio::spawn(poll_fn(move |cx| {
            let Some(idle) = idle.upgrade() else { return Poll::Ready(()) };
            let mut state = idle.state();
            state.watcher = Some(cx.waker().clone());
            state.connections.retain_mut(|(_, connection)| connection.is_quiet(cx.waker()));
            Poll::Pending
        }));
    }

    /// Takes the most recently used connection that is still open.
    pub fn take(&self) -> Option<Box<Connection>> {
        let mut state = self.state();
        loop {
            let (idle_since, mut connection) = state.connections.pop()?;
            if idle_since.elapsed() < IDLE_TIMEOUT && connection.is_quiet(Waker::noop()) {
                return Some(connection);
            }
        }
    }

    /// Stores a connection whose response is complete, unless the pod sent more than that response.
    pub fn put(&self, mut connection: Box<Connection>) {
        let mut state = self.state();
        if state.connections.len() < IDLE_MAX && connection.is_quiet(state.watcher.as_ref().unwrap_or(Waker::noop())) {
            if connection.input.read_size > READ_BYTES_MIN {
                connection.input = Input { bytes: BytesMut::new(), read_size: connection.input.read_size / 2 };
            }
            connection.is_reused = true;
            state.connections.push((Instant::now(), connection));
        }
    }

    pub fn clear(&self) {
        self.state().connections.clear();
    }

    /// Closes the connections whose idle timeout has passed.
    pub fn prune(&self) {
        self.state().connections.retain(|(idle_since, _)| idle_since.elapsed() < IDLE_TIMEOUT);
    }
}

impl Drop for State {
    fn drop(&mut self) {
        if let Some(watcher) = &self.watcher {
            watcher.wake_by_ref();
        }
    }
}
