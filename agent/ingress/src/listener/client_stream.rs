//! A client's socket. It holds the connection's place, also after an HTTP upgrade, and reports its progress.

use crate::listener::activity::BlockedWrite;
use crate::listener::eviction::PROGRESS_BYTES;
use crate::listener::limiter::Place;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

pub struct ClientStream {
    pub stream: TcpStream,
    pub place: Place,
    /// In both directions, since the last progress.
    transferred_bytes: usize,
    written_bytes: u64,
    is_write_blocked: bool,
}

impl ClientStream {
    pub fn new(stream: TcpStream, place: Place) -> ClientStream {
        ClientStream { stream, place, transferred_bytes: 0, written_bytes: 0, is_write_blocked: false }
    }

    fn count(&mut self, bytes: usize) {
        self.transferred_bytes += bytes;
        if self.transferred_bytes >= PROGRESS_BYTES {
            self.transferred_bytes = 0;
            self.place.activity.note_progress();
        }
    }

    fn note_write(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if self.is_write_blocked != written.is_pending() {
            self.is_write_blocked = written.is_pending();
            let blocked = BlockedWrite { socket: self.stream.as_raw_fd(), written_bytes: self.written_bytes };
            self.place.activity.set_blocked(self.is_write_blocked.then_some(blocked));
        }
        if let Poll::Ready(Ok(bytes)) = written {
            self.written_bytes += bytes as u64;
            self.count(bytes);
        }
        written
    }
}

impl Drop for ClientStream {
    fn drop(&mut self) {
        if !self.is_write_blocked {
            return;
        }
        self.place.activity.set_blocked(None);

        // The kernel would keep the unsent data, up to megabytes, for as long as the client keeps reading slowly.
        if self.place.activity.is_evicted()
            && let Err(error) = self.stream.set_zero_linger()
        {
            tracing::debug!(%error, "cannot reset a slow client's connection");
        }
    }
}

impl AsRawFd for ClientStream {
    fn as_raw_fd(&self) -> RawFd {
        self.stream.as_raw_fd()
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.count(buffer.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.note_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.note_write(written)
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
    use crate::listener::eviction::Use;
    use crate::listener::limiter::ConnectionLimiter;
    use crate::listener::limits::ClientLimits;
    use skiff_test_support::{assert_rests, count_polls};
    use std::time::Duration;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test(start_paused = true)]
    async fn a_client_that_neither_sends_nor_reads_wakes_nothing() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let place = ConnectionLimiter::new(ClientLimits::default()).acquire().await.unwrap();
        let mut client = ClientStream::new(stream, place);
        assert_rests(client.read_u8()).await;

        let polled = count_polls(Duration::from_secs(3600), client.write_all(&vec![0; 64 << 20])).await;
        assert!(polled.output.is_none() && polled.polls < 20, "{polled:?}");

        let seen = client.place.activity.observe().unwrap();
        assert_eq!(seen.usage, Use::Transfers);
        assert!(seen.delivered_bytes.unwrap() < client.written_bytes, "the kernel's queue is not delivered");
    }
}
