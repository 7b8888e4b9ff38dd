//! Write batching for HTTP/2 client connections.
//!
//! The `h2` crate flushes after each DATA frame, which costs a TLS record and a TCP segment per response. Here the
//! flush happens when the connection has nothing more to do, so responses that are ready together share one write.

use parking_lot::Mutex;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};

/// The size of a TLS record. Larger writes bypass the buffer.
const BUFFER_BYTES: usize = 16 << 10;

/// A stream that is flushed only by [`Batched::drive`] and by its shutdown.
pub struct Batched<S>(Arc<Mutex<BufWriter<S>>>);

impl<S: AsyncWrite + Unpin> Batched<S> {
    /// Returns two handles: one for the connection, and one to drive it.
    pub fn pair(stream: S) -> [Batched<S>; 2] {
        let shared = Arc::new(Mutex::new(BufWriter::with_capacity(BUFFER_BYTES, stream)));
        [Batched(shared.clone()), Batched(shared)]
    }

    fn with<T>(&self, call: impl FnOnce(Pin<&mut BufWriter<S>>) -> T) -> T {
        call(Pin::new(&mut self.0.lock()))
    }

    /// Runs the connection that writes to the other handle, and flushes whenever it waits.
    pub async fn drive(&self, mut connection: Pin<&mut impl Future<Output = hyper::Result<()>>>) -> io::Result<()> {
        std::future::poll_fn(|cx| {
            let outcome = connection.as_mut().poll(cx).map_err(io::Error::other);
            match self.with(|stream| stream.poll_flush(cx)) {
                Poll::Ready(Err(error)) if outcome.is_pending() => Poll::Ready(Err(error)),
                _ => outcome,
            }
        })
        .await
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Batched<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.with(|stream| stream.poll_read(cx, buffer))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Batched<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.with(|stream| stream.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.with(|stream| stream.poll_write_vectored(cx, parts))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with(|stream| stream.poll_shutdown(cx))
    }
}
