//! Output side of a watch stream: batches messages into body chunks, with a short queue for backpressure.
//!
//! A gRPC message is a compression flag byte, four length bytes and the payload. Chunk boundaries in the HTTP body are
//! independent of message boundaries.

use bytes::{BufMut as _, Bytes, BytesMut};
use hyper::body::{Body, Frame};
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::sync::mpsc;
use tonic::Status;

/// Target chunk size: a few HTTP/2 frames.
const CHUNK_BYTES: usize = 64 << 10;
/// Chunks queued for a client before its watches block.
const QUEUED_CHUNKS_MAX: usize = 16;
/// Size of the gRPC message prefix: a compression flag and the length.
const PREFIX_BYTES: usize = 5;

pub struct StreamWriter {
    chunks: mpsc::Sender<Result<Bytes, Status>>,
    buffer: BytesMut,
}

/// The receiving end, used as the HTTP response body.
pub struct StreamBody {
    chunks: mpsc::Receiver<Result<Bytes, Status>>,
    has_ended: bool,
}

pub fn channel() -> (StreamWriter, StreamBody) {
    let (sender, chunks) = mpsc::channel(QUEUED_CHUNKS_MAX);
    (StreamWriter { chunks: sender, buffer: BytesMut::new() }, StreamBody { chunks, has_ended: false })
}

impl StreamWriter {
    /// Adds a message that consists of these parts.
    pub fn message(&mut self, parts: &[&[u8]]) {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        self.buffer.reserve(len + PREFIX_BYTES);
        self.buffer.put_u8(0);
        self.buffer.put_u32(len as u32);
        for part in parts {
            self.buffer.put_slice(part);
        }
    }

    /// Sends the buffer once it reaches the chunk size, waiting if the client is behind. Returns false if the client
    /// has disconnected.
    pub async fn flush_if_full(&mut self) -> bool {
        self.buffer.len() < CHUNK_BYTES || self.flush().await
    }

    /// Sends the buffer. Returns false if the client has disconnected.
    pub async fn flush(&mut self) -> bool {
        if self.buffer.is_empty() {
            return true;
        }
        let chunk = self.buffer.split().freeze();
        self.buffer.reserve(CHUNK_BYTES + (CHUNK_BYTES >> 3));
        self.chunks.send(Ok(chunk)).await.is_ok()
    }

    /// Ends the stream with an error.
    pub async fn fail(mut self, status: Status) {
        if self.flush().await {
            let _ = self.chunks.send(Err(status)).await;
        }
    }

    /// A handle for detecting that the client has disconnected.
    pub fn client(&self) -> mpsc::Sender<Result<Bytes, Status>> {
        self.chunks.clone()
    }
}

impl Body for StreamBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }

        let status = match ready!(self.chunks.poll_recv(cx)) {
            Some(Ok(chunk)) => return Poll::Ready(Some(Ok(Frame::data(chunk)))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };

        self.has_ended = true;
        let mut trailers = http::HeaderMap::new();
        // This fails only for text that is invalid in a header, and ours is plain.
        let _ = status.add_header(&mut trailers);
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_test_support::assert_rests;
    use std::future::poll_fn;

    #[tokio::test(start_paused = true)]
    async fn body_rests_between_events_and_ends_with_its_writer() {
        let (mut writer, mut body) = channel();
        let mut next_frame = async || poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await;

        writer.message(&[b"event"]);
        assert!(writer.flush().await);
        assert!(next_frame().await.unwrap().unwrap().is_data());
        assert_rests(next_frame()).await;

        drop(writer);
        assert!(next_frame().await.unwrap().unwrap().is_trailers());
        assert!(next_frame().await.is_none());
    }
}
