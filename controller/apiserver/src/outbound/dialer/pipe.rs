//! Adapts a stream tunnelled through a node agent to `AsyncRead` and `AsyncWrite`.
//!
//! Dropping it drops the stream, and the agent then closes its side.

use crate::protocol::node::{Frame, NodeStream, channel};
use crate::protocol::stream;
use bytes::{Buf as _, Bytes};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio_util::sync::PollSender;

/// Maximum payload of one frame.
const FRAME_BYTES_MAX: usize = 32 << 10;

pub struct Pipe {
    send: PollSender<Frame>,
    receive: mpsc::Receiver<Frame>,
    /// Received data that has not been read yet.
    unread: Bytes,
    /// Whether the write side has been shut down.
    is_shut_down: bool,
}

impl Pipe {
    pub fn of(stream: NodeStream) -> Pipe {
        Pipe { send: PollSender::new(stream.send), receive: stream.receive, unread: Bytes::new(), is_shut_down: false }
    }

    fn poll_send(&mut self, cx: &mut Context<'_>, frame: impl FnOnce() -> Frame) -> Poll<io::Result<()>> {
        let broken_pipe = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        ready!(self.send.poll_reserve(cx)).map_err(broken_pipe)?;
        Poll::Ready(self.send.send_item(frame()).map_err(broken_pipe))
    }
}

impl AsyncRead for Pipe {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            match ready!(self.receive.poll_recv(cx)) {
                None => return Poll::Ready(Ok(())),
                Some(Frame { channel: channel::DATA, data }) => self.unread = data,
                // The agent's final status: the pod was unreachable, or the connection closed.
                Some(Frame { channel: channel::ERROR, data }) => {
                    let result = stream::parse_final_status(&data).map_err(|status| io::Error::other(status.message));
                    return Poll::Ready(result);
                }
                Some(_) => {}
            }
        }

        let length = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread[..length]);
        self.unread.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let chunk = &data[..data.len().min(FRAME_BYTES_MAX)];
        ready!(self.poll_send(cx, || Frame { channel: channel::DATA, data: Bytes::copy_from_slice(chunk) }))?;
        Poll::Ready(Ok(chunk.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Half-closes the connection. The response can still be read.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_shut_down {
            let close_frame = || Frame { channel: channel::CLOSE, data: Bytes::from_static(&[channel::DATA]) };
            // Ignore the error if the peer is already gone.
            let _ = ready!(self.poll_send(cx, close_frame));
            self.is_shut_down = true;
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;
    use skiff_test_support::assert_rests;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    fn data(bytes: &'static [u8]) -> Frame {
        Frame { channel: channel::DATA, data: Bytes::from_static(bytes) }
    }

    #[tokio::test]
    async fn response_is_readable_after_half_close() {
        let (stream, mut agent) = NodeStream::pair();
        let mut connection = Pipe::of(stream);
        connection.write_all(b"question").await.expect("the write succeeds");
        connection.shutdown().await.expect("the write half closes");

        assert_eq!(agent.receive.recv().await, Some(data(b"question")));
        assert_eq!(agent.receive.recv().await.map(|frame| frame.channel), Some(channel::CLOSE));

        for part in [&b"ans"[..], b"wer"] {
            agent.send.send(data(part)).await.expect("the pipe stays open");
        }

        drop(agent);
        let mut response = String::new();
        connection.read_to_string(&mut response).await.expect("the response, then EOF");
        assert_eq!(response, "answer");
    }

    #[tokio::test]
    async fn unreachable_pod_returns_error_with_reason() {
        let (stream, agent) = NodeStream::pair();
        let status = skiff_api::status::Status::internal_error("connection refused");
        let frame = Frame { channel: channel::ERROR, data: skiff_json::to_vec(&status).expect("a status").into() };
        agent.send.send(frame).await.expect("the pipe is open");
        let error = Pipe::of(stream).read_u8().await.expect_err("the connection fails");

        assert!(error.to_string().contains("connection refused"), "{error}");
    }

    #[tokio::test]
    async fn drop_closes_the_agent_stream() {
        let (stream, mut agent) = NodeStream::pair();
        drop(Pipe::of(stream));
        assert_eq!(agent.receive.recv().await, None);
        agent.send.closed().await;
    }

    #[tokio::test(start_paused = true)]
    async fn rests_while_the_agent_neither_sends_nor_reads() {
        let (stream, agent) = NodeStream::pair();
        let mut pipe = Pipe::of(stream);
        agent.send.send(data(b"")).await.expect("the pipe is open");
        assert_rests(pipe.read_u8()).await;

        while pipe.write_u8(0).now_or_never().is_some() {
            tokio::task::yield_now().await;
        }
        assert_rests(pipe.write_u8(0)).await;
        assert_rests(pipe.shutdown()).await;
    }
}
