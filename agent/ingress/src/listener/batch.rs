//! Write batching for HTTP/2 client connections.
//!
//! The `h2` crate flushes after each DATA frame, which costs a TLS record and a TCP segment per response. Here the
//! flush happens when the connection has nothing more to do, so responses that are ready together share one write.

use parking_lot::Mutex;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The size of a TLS record. Larger writes bypass the buffer.
const BUFFER_BYTES: usize = 16 << 10;
/// The buffer's first capacity, which fits most responses.
const BUFFER_BYTES_USUAL: usize = 4 << 10;

/// A stream that is flushed only by [`Batched::drive`] and by its shutdown.
pub struct Batched<S>(Arc<Mutex<Buffered<S>>>);

struct Buffered<S> {
    stream: S,
    /// Without capacity while it is empty, unlike a `BufWriter`.
    unwritten: Vec<u8>,
}

impl<S: AsyncWrite + Unpin> Buffered<S> {
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unwritten.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                length if length == self.unwritten.len() => self.unwritten = Vec::new(),
                length => drop(self.unwritten.drain(..length)),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }
}

impl<S: AsyncWrite + Unpin> Batched<S> {
    /// Returns two handles: one for the connection, and one to drive it.
    pub fn pair(stream: S) -> [Batched<S>; 2] {
        let shared = Arc::new(Mutex::new(Buffered { stream, unwritten: Vec::new() }));
        [Batched(shared.clone()), Batched(shared)]
    }

    /// Runs the connection that writes to the other handle, and flushes whenever it waits.
    pub async fn drive(&self, mut connection: Pin<&mut impl Future<Output = hyper::Result<()>>>) -> io::Result<()> {
        std::future::poll_fn(|cx| {
            let outcome = connection.as_mut().poll(cx).map_err(io::Error::other);
            match self.0.lock().poll_flush(cx) {
                Poll::Ready(Err(error)) if outcome.is_pending() => Poll::Ready(Err(error)),
                _ => outcome,
            }
        })
        .await
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Batched<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Batched<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut buffered = self.0.lock();
        let length: usize = parts.iter().map(|part| part.len()).sum();
        if buffered.unwritten.len() + length > BUFFER_BYTES {
            ready!(buffered.poll_drain(cx))?;
        }
        if length >= BUFFER_BYTES {
            return Pin::new(&mut buffered.stream).poll_write_vectored(cx, parts);
        }

        if buffered.unwritten.is_empty() {
            buffered.unwritten.reserve(length.max(BUFFER_BYTES_USUAL));
        }
        for part in parts {
            buffered.unwritten.extend_from_slice(part);
        }
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = self.0.lock();
        ready!(buffered.poll_drain(cx))?;
        Pin::new(&mut buffered.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_test_support::assert_rests;
    use std::pin::pin;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test(start_paused = true)]
    async fn a_batch_waits_for_a_slow_client_and_then_frees_its_buffer() {
        let (near, mut client) = tokio::io::duplex(4);
        let [mut stream, batch] = Batched::pair(near);
        let connection = pin!(async {
            stream.write_all(b"headers").await.unwrap();
            stream.write_all(b"data").await.unwrap();
            std::future::pending().await
        });
        let mut driving = pin!(batch.drive(connection));
        assert_rests(&mut driving).await;

        let mut received = [0; 11];
        tokio::select! {
            _ = &mut driving => panic!("the connection is still open"),
            read = client.read_exact(&mut received) => read.unwrap(),
        };

        assert_eq!((&received, batch.0.lock().unwritten.capacity()), (b"headersdata", 0));
    }
}
