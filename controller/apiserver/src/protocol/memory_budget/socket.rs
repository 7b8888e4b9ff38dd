//! Counts an upgraded connection, which outlives its response, until its socket closes.
//!
//! The WebSocket library collects a whole message before it returns any of it. Only the socket sees that buffer grow.

use super::account::Account;
use parking_lot::Mutex;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};

/// A received message is in the read buffer, and again once it is assembled or decoded.
const MESSAGE_COPIES: usize = 2;

/// A request's handle on its connection.
#[derive(Clone, Default)]
pub struct Connection {
    /// Closes the connection, unless it was upgraded.
    pub close: CancellationToken,
    /// The user of an upgraded connection has lost access, and has a moment to be told before it is severed.
    pub revoked: CancellationToken,
    /// Fails all further reads and writes, which also ends an upgraded connection.
    pub severed: CancellationToken,
    upgraded: Arc<Mutex<Upgraded>>,
}

#[derive(Default)]
struct Upgraded {
    account: Option<Account>,
    guard: Option<DropGuard>,
    /// `None` for protocols that pass input on as it arrives.
    buffered_bytes: Option<usize>,
}

impl Connection {
    pub(super) fn upgrade(&self, account: Account) {
        self.upgraded.lock().account = Some(account);
    }

    /// Drops the guard when the upgraded connection closes.
    pub fn keep_while_open(&self, guard: DropGuard) {
        self.upgraded.lock().guard = Some(guard);
    }

    /// Reports how much input the protocol still buffers. All further input counts on top of that.
    pub fn set_buffered(&self, bytes: usize) {
        self.upgraded.lock().buffered_bytes = Some(bytes);
    }

    fn count_input(&self, bytes: usize) -> io::Result<()> {
        let mut upgraded = self.upgraded.lock();
        let Upgraded { account: Some(account), buffered_bytes: Some(buffered), .. } = &mut *upgraded else {
            return Ok(());
        };

        *buffered += bytes;
        account.hold_message(*buffered * MESSAGE_COPIES).map_err(|status| {
            tracing::debug!("closing a WebSocket: {}", status.message);
            io::Error::other(status.message)
        })
    }
}

/// A client's socket. Reading fails when buffered input exceeds the user's share.
pub struct MeteredSocket<S> {
    stream: S,
    connection: Connection,
    /// Wakes a waiting reader.
    severed: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl<S> MeteredSocket<S> {
    pub fn new(stream: S, connection: Connection) -> MeteredSocket<S> {
        MeteredSocket { stream, severed: Box::pin(connection.severed.clone().cancelled_owned()), connection }
    }

    fn check_open(&self) -> io::Result<()> {
        if self.connection.severed.is_cancelled() { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MeteredSocket<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.severed.as_mut().poll(cx).is_ready() {
            self.check_open()?;
        }

        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;

        let counted = self.connection.count_input(buffer.filled().len() - before);
        Poll::Ready(counted.inspect_err(|_| buffer.set_filled(before)))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MeteredSocket<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check_open()?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_open()?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_test_support::assert_rests;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test(start_paused = true)]
    async fn rests_while_the_peer_neither_sends_nor_reads() {
        let (stream, mut peer) = tokio::io::duplex(8);
        let mut stream = MeteredSocket::new(stream, Connection::default());
        peer.write_all(b"PRI").await.unwrap();

        assert_rests(stream.read_exact(&mut [0; 64])).await;
        assert_rests(stream.write_all(&[0; 64])).await;
        assert_rests(stream.write_vectored(&[io::IoSlice::new(&[0])])).await;
    }
}
