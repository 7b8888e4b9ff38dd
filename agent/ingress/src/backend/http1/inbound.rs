//! A client's HTTP/1 connection as hyper sees it: it starts with the bytes that the fast path left, passes through the
//! [`Scanner`], and closes in stages.
//!
//! Closing a socket with unread input resets the connection, and a client that is still sending then loses the
//! response. So the rest of its input is read and discarded first. Source: RFC 9112, section 9.6 ("Tear-down").

use super::connection::Input;
use super::scanner::{Position, Scanner};
use crate::request::client_body::{LINGER_IDLE, LINGER_MAX};
use bytes::Buf as _;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

pub struct Inbound<S> {
    stream: S,
    input: Input,
    /// The bytes at the start of `input` that have passed the scanner.
    scanned: usize,
    scanner: Scanner,
    /// Whether a part of a request's body has not been read yet.
    is_uploading: Arc<AtomicBool>,
    /// After the shutdown: the idle timer and the final deadline.
    linger: Option<(Pin<Box<Sleep>>, Instant)>,
}

impl<S: AsyncRead + Unpin> Inbound<S> {
    pub fn new(stream: S, input: Input, is_uploading: Arc<AtomicBool>) -> Inbound<S> {
        Inbound { stream, input, scanned: 0, scanner: Scanner::default(), is_uploading, linger: None }
    }

    fn poll_scanned(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.input.bytes.is_empty() && self.scanner.opaque_bytes() >= buffer.remaining() as u64 {
            let before = buffer.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
            self.scanner.skip(buffer.filled().len() - before);
            return Poll::Ready(Ok(()));
        }

        while self.scanned == 0 {
            self.scan_request();
            if self.scanned == 0 && ready!(self.input.poll_fill_or_release(&mut self.stream, cx))? == 0 {
                self.scanner.position = Position::Invalid;
                self.scanned = self.input.bytes.len();
                break;
            }
        }

        let length = self.scanned.min(buffer.remaining());
        buffer.put_slice(&self.input.bytes[..length]);
        self.input.bytes.advance(length);
        self.scanned -= length;
        Poll::Ready(Ok(()))
    }

    /// Scans the input up to the end of a request.
    fn scan_request(&mut self) {
        while self.scanned < self.input.bytes.len() {
            let before = self.scanner.position;
            let length = self.scanner.scan(&mut self.input.bytes, self.scanned);
            self.scanned += length;
            if length == 0 || (self.scanner.position == Position::RequestLine && before != Position::RequestLine) {
                break;
            }
        }
    }

    fn expects_input(&self) -> bool {
        match self.scanner.position {
            Position::RequestLine => !self.input.bytes.is_empty(),
            // The other direction of a tunnel still needs its input.
            Position::Upgraded => false,
            _ => true,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Inbound<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_scanned(cx, buffer))?;

        let is_in_body = matches!(self.scanner.position, Position::Data(_) | Position::ChunkSize | Position::Trailers);
        self.is_uploading.store(is_in_body || self.scanned > 0, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Inbound<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.linger.is_none() {
            ready!(Pin::new(&mut this.stream).poll_shutdown(cx))?;
            if !this.expects_input() {
                return Poll::Ready(Ok(()));
            }
            this.scanner.position = Position::Invalid;
            this.scanned = 0;
        }

        let start = || (Box::pin(tokio::time::sleep(LINGER_IDLE)), Instant::now() + LINGER_MAX);
        let (idle, deadline) = this.linger.get_or_insert_with(start);
        while Instant::now() < *deadline {
            this.input.bytes.clear();
            match this.input.poll_fill(&mut this.stream, cx)? {
                Poll::Ready(0) => break,
                Poll::Ready(_) => idle.as_mut().reset(Instant::now() + LINGER_IDLE),
                Poll::Pending => return idle.as_mut().poll(cx).map(Ok),
            }
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_test_support::{assert_rests, count_polls};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test(start_paused = true)]
    async fn a_stalled_upload_rests_and_lingers_with_one_wakeup() {
        let (near, mut client) = tokio::io::duplex(256);
        let mut inbound = Inbound::new(near, Input::new(), Arc::default());
        client.write_all(b"POST / HTTP/1.1\r\ncontent-length: 9\r\n\r\npart").await.unwrap();
        assert_rests(inbound.read_to_end(&mut Vec::new())).await;

        let started = Instant::now();
        let polled = count_polls(LINGER_MAX, inbound.shutdown()).await;

        assert_eq!((polled.polls, started.elapsed()), (2, LINGER_IDLE));
    }
}
