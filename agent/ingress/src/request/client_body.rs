//! A client's request body, whose unread rest is discarded if it comes over HTTP/2.
//!
//! The stream would otherwise be reset right after an early response. RFC 9113, section 8.1 allows that, but clients
//! such as curl 7 then report an error instead of the response.

use crate::listener::activity::{Activity, AwaitedBody};
use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::timeout;

/// Input is discarded until the client pauses for the first time, and for at most the second. Both are as in nginx.
pub const LINGER_IDLE: Duration = Duration::from_secs(5);
pub const LINGER_MAX: Duration = Duration::from_secs(30);

pub struct ClientBody {
    /// `None` after its end.
    body: Option<Incoming>,
    is_http2: bool,
    activity: Arc<Activity>,
    /// Set while the reader waits for the client.
    awaited: Option<AwaitedBody>,
}

impl ClientBody {
    pub fn new(body: Incoming, is_http2: bool, activity: Arc<Activity>) -> ClientBody {
        ClientBody { body: (!body.is_end_stream()).then_some(body), is_http2, activity, awaited: None }
    }
}

impl Body for ClientBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let Poll::Ready(frame) = Pin::new(body).poll_frame(cx) else {
            if self.awaited.is_none() {
                self.awaited = Some(self.activity.await_body());
            }
            return Poll::Pending;
        };

        self.awaited = None;
        if frame.is_none() {
            self.body = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or(SizeHint::with_exact(0), Incoming::size_hint)
    }
}

impl Drop for ClientBody {
    fn drop(&mut self) {
        if let Some(body) = self.body.take_if(|body| self.is_http2 && !body.is_end_stream())
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async { timeout(LINGER_MAX, discard(body)).await });
        }
    }
}

async fn discard(mut body: Incoming) {
    while let Ok(Some(Ok(_))) = timeout(LINGER_IDLE, poll_fn(|cx| Pin::new(&mut body).poll_frame(cx))).await {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listener::eviction::Use;
    use http_body_util::BodyExt as _;
    use hyper_util::rt::TokioIo;
    use skiff_test_support::{assert_rests, count_polls};
    use tokio::io::AsyncWriteExt as _;

    #[tokio::test(start_paused = true)]
    async fn a_body_that_does_not_arrive_counts_against_its_client_and_wakes_nothing() {
        let (near, mut client) = tokio::io::duplex(256);
        let (bodies, mut received) = tokio::sync::mpsc::unbounded_channel();
        let service = hyper::service::service_fn(move |request: http::Request<Incoming>| {
            bodies.send(request.into_body()).unwrap();
            std::future::pending::<hyper::Result<http::Response<String>>>()
        });
        tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(near), service));
        client.write_all(b"POST / HTTP/1.1\r\ncontent-length: 9\r\n\r\n").await.unwrap();

        let activity = Activity::new();
        let _request = activity.begin();
        let mut body = ClientBody::new(received.recv().await.unwrap(), false, activity.clone());
        assert_rests(body.frame()).await;
        assert_eq!(activity.observe().unwrap().usage, Use::Transfers);

        client.write_all(b"part").await.unwrap();
        body.frame().await.unwrap().unwrap();
        assert_eq!(activity.observe().unwrap().usage, Use::AwaitsPod, "the pod has not taken that part");

        let polled = count_polls(LINGER_MAX, discard(body.body.take().unwrap())).await;
        assert_eq!((polled.polls, polled.output), (2, Some(())));
    }
}
