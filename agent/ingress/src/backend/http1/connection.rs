//! HTTP/1 connections to a pod: their buffers, and the list of idle ones.

use bytes::BytesMut;
use parking_lot::{Mutex, MutexGuard};
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

/// The read buffer doubles from the first size to the second while reads fill it. A download to a slow client holds a
/// full one for most of its time.
const READ_BYTES_MIN: usize = 8 << 10;
const READ_BYTES_MAX: usize = 32 << 10;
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
    /// When its last response began. The pod's idle timeout cannot have started earlier, but may have started long
    /// before a slow client got the end of that response.
    pub answered_at: Instant,
}

/// The pooled connections that a request may use.
#[derive(Clone, Copy, PartialEq)]
pub enum Reuse {
    /// The request is repeated if the pod was closing the connection.
    Any,
    /// Only one that the pod has used too recently to close it for being idle.
    Recent,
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

    /// The same for a reader that may stay quiet for long. It holds no empty buffer while it waits.
    pub fn poll_fill_or_release(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        if !self.bytes.is_empty() {
            return self.poll_fill(reader, cx);
        }

        // Most of these reads find nothing or a short request, for which a full buffer would be allocated in vain.
        *self = Input::new();
        let mut space = [MaybeUninit::uninit(); READ_BYTES_MIN];
        let mut read = ReadBuf::uninit(&mut space);
        ready!(Pin::new(reader).poll_read(cx, &mut read))?;

        self.bytes.extend_from_slice(read.filled());
        Poll::Ready(Ok(self.bytes.len()))
    }
}

impl Connection {
    pub fn new(stream: Box<dyn Stream>) -> Box<Connection> {
        Box::new(Connection {
            stream,
            input: Input::new(),
            output: Vec::new(),
            is_reused: false,
            answered_at: Instant::now(),
        })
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

    /// Takes the most recently used connection that is still open, unless its last response began more than
    /// `answered_within` ago. That one is closed, so that its replacement does not make the pool grow.
    pub fn take(&self, answered_within: Option<Duration>) -> Option<Box<Connection>> {
        let mut state = self.state();
        loop {
            let (idle_since, mut connection) = state.connections.pop()?;
            if idle_since.elapsed() < IDLE_TIMEOUT && connection.is_quiet(Waker::noop()) {
                let is_recent = answered_within.is_none_or(|window| connection.answered_at.elapsed() < window);
                return is_recent.then_some(connection);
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

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_test_support::assert_rests;

    #[tokio::test(start_paused = true)]
    async fn a_quiet_reader_wakes_nothing_and_holds_no_buffer() {
        let (mut near, _far) = tokio::io::duplex(8);
        let mut input = Input::new();

        assert_rests(poll_fn(|cx| input.poll_fill_or_release(&mut near, cx))).await;

        assert_eq!(input.bytes.capacity(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_recently_answered_connection_takes_a_request_that_cannot_be_repeated() {
        let window = Duration::from_millis(500);
        // The times are those of the response's body, and of the pause after it.
        for (download_ms, idle_ms, answered_within, is_taken) in [
            (0, 499, Some(window), true),
            (0, 500, Some(window), false),
            (500, 0, Some(window), false),
            (500, 59_000, None, true),
            (0, 60_000, None, false),
        ] {
            let idle = Arc::new(IdleConnections::default());
            idle.watch();
            let (near, _pod) = tokio::io::duplex(8);
            let connection = Connection::new(Box::new(near));

            tokio::time::sleep(Duration::from_millis(download_ms)).await;
            idle.put(connection);
            tokio::time::sleep(Duration::from_millis(idle_ms)).await;

            assert_eq!(idle.take(answered_within).is_some(), is_taken, "{download_ms} ms, then {idle_ms} ms");
            assert!(idle.state().connections.is_empty());
            // The clock would stand still if the watcher spun.
            assert_rests(std::future::pending::<()>()).await;
        }
    }
}
