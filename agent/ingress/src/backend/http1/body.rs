//! The body of a pod's response. Reading it to its end returns an HTTP/1 connection to the pool.

use super::connection::{Connection, IdleConnections};
use super::decoder::Decoder;
use super::response::Framing;
use crate::request::client_body::LINGER_IDLE;
use crate::request::upload::Progress;
use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::task::JoinHandle;

/// Sends the rest of a request after the pod has responded.
pub struct UploadTask {
    pub task: JoinHandle<io::Result<()>>,
    pub progress: Progress,
}

impl UploadTask {
    /// Continues after the end of the response, for as long as the pod reads. A client that sends its whole request
    /// first would otherwise never get to the response.
    fn detach(mut self) {
        tokio::spawn(async move {
            self.progress.with_idle_timeout(LINGER_IDLE, Pin::new(&mut self.task)).await;
            self.task.abort();
        });
    }
}

/// Counts a stream of an HTTP/2 connection for as long as it lives.
pub type StreamGuard = Arc<()>;

pub enum PodBody {
    /// It arrived with the head.
    Complete(Bytes),
    Http1(Box<Download>),
    Http2 {
        body: Incoming,
        _stream: StreamGuard,
    },
    /// The connection after a 101 response.
    Upgraded(Box<Connection>),
}

/// An HTTP/1 body that is still arriving.
pub struct Download {
    /// `None` once the body is complete.
    connection: Option<Box<Connection>>,
    framing: Framing,
    idle: Arc<IdleConnections>,
    upload: Option<UploadTask>,
    error: Option<io::Error>,
}

impl PodBody {
    pub fn http1(
        mut connection: Box<Connection>,
        framing: Framing,
        idle: &Arc<IdleConnections>,
        upload: Option<UploadTask>,
    ) -> PodBody {
        connection.answered_at = tokio::time::Instant::now();
        if upload.is_none() && framing.decoder == Decoder::Length(connection.input.bytes.len() as u64) {
            let data = connection.input.bytes.split().freeze();
            if framing.is_reusable {
                idle.put(connection);
            }
            return PodBody::Complete(data);
        }

        PodBody::Http1(Box::new(Download {
            connection: Some(connection),
            framing,
            idle: idle.clone(),
            upload,
            error: None,
        }))
    }

    /// Whether this is an HTTP/1 body of a known length, of which nothing has arrived.
    pub fn is_only_announced(&self) -> bool {
        let PodBody::Http1(download) = self else { return false };
        download.upload.is_none()
            && matches!(download.framing.decoder, Decoder::Length(1..))
            && download.connection.as_ref().is_some_and(|connection| connection.input.bytes.is_empty())
    }

    /// Buffers the next bytes of an HTTP/1 body. It also completes at the end of the connection.
    pub async fn read_ahead(&mut self) -> io::Result<()> {
        if let PodBody::Http1(download) = self
            && let Some(connection) = &mut download.connection
        {
            poll_fn(|cx| connection.input.poll_fill(&mut connection.stream, cx)).await?;
        }
        Ok(())
    }
}

impl Download {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Frame<Bytes>>>> {
        if let Some(Poll::Ready(outcome)) = self.upload.as_mut().map(|upload| Pin::new(&mut upload.task).poll(cx)) {
            // The write half has gone with the task.
            self.upload = None;
            self.framing.is_reusable = false;
            outcome??;
        }

        while let Some(connection) = &mut self.connection {
            let frame = self.framing.decoder.decode(&mut connection.input.bytes)?;
            if self.framing.decoder.is_done() {
                self.finish();
            } else if frame.is_none() && ready!(connection.input.poll_fill(&mut connection.stream, cx))? == 0 {
                self.framing.decoder.close()?;
            }
            if frame.is_some() {
                return Poll::Ready(Ok(frame));
            }
        }

        Poll::Ready(Ok(None))
    }

    fn finish(&mut self) {
        let Some(connection) = self.connection.take().filter(|_| self.framing.is_reusable) else { return };
        // A pod that leaves the connection open still expects the rest of the request, so that task is detached.
        match self.upload.take() {
            Some(upload) => upload.detach(),
            None => self.idle.put(connection),
        }
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        // The body of an authentication response is never read, but has usually arrived.
        if let Some(connection) = &mut self.connection {
            while let Ok(Some(_)) = self.framing.decoder.decode(&mut connection.input.bytes) {}
            if self.framing.decoder.is_done() {
                self.finish();
            }
        }
        if let Some(upload) = &self.upload {
            upload.task.abort();
        }
    }
}

impl Body for PodBody {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match &mut *self {
            PodBody::Complete(data) if !data.is_empty() => Poll::Ready(Some(Ok(Frame::data(std::mem::take(data))))),
            PodBody::Complete(_) | PodBody::Upgraded(_) => Poll::Ready(None),
            PodBody::Http2 { body, .. } => Pin::new(body).poll_frame(cx).map_err(Into::into),
            PodBody::Http1(download) => {
                if let Some(error) = download.error.take() {
                    return Poll::Ready(Some(Err(error.into())));
                }
                match ready!(download.poll_frame(cx)) {
                    Ok(frame) => Poll::Ready(frame.map(Ok)),
                    // hyper discards what it has not yet written when a body fails, so it gets a turn to write.
                    Err(error) => {
                        download.error = Some(error);
                        download.framing.is_reusable = false;
                        cx.waker().wake_by_ref();
                        Poll::Pending
                    }
                }
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            PodBody::Http2 { body, .. } => body.is_end_stream(),
            _ => self.size_hint().exact() == Some(0),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            PodBody::Complete(data) => SizeHint::with_exact(data.len() as u64),
            PodBody::Http1(download) => match download.framing.decoder {
                Decoder::Length(remaining) => SizeHint::with_exact(remaining),
                _ => SizeHint::default(),
            },
            PodBody::Http2 { body, .. } => body.size_hint(),
            PodBody::Upgraded(_) => SizeHint::with_exact(0),
        }
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use http_body_util::BodyExt as _;
    use skiff_test_support::{assert_rests, count_polls};
    use tokio::io::DuplexStream;

    /// A body of which nothing has arrived, and the pod's end of its connection.
    pub fn stalled_download() -> (PodBody, DuplexStream) {
        let (near, pod) = tokio::io::duplex(8);
        let framing = Framing { decoder: Decoder::Length(9), is_reusable: true };
        (PodBody::http1(Connection::new(Box::new(near)), framing, &Arc::default(), None), pod)
    }

    #[tokio::test(start_paused = true)]
    async fn a_download_rests_and_yields_once_before_its_error() {
        let (mut body, pod) = stalled_download();
        assert_rests(body.read_ahead()).await;
        assert_rests(body.frame()).await;

        drop(pod);
        let polled = count_polls(LINGER_IDLE, body.frame()).await;
        assert!(matches!((polled.polls, polled.output), (2, Some(Some(Err(_))))));
    }
}
