//! A client's request body, whose unread rest is discarded if it comes over HTTP/2.
//!
//! The stream would otherwise be reset right after an early response. RFC 9113, section 8.1 allows that, but clients
//! such as curl 7 then report an error instead of the response.

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::timeout;

/// Input is discarded until the client pauses for the first time, and for at most the second. Both are as in nginx.
pub const LINGER_IDLE: Duration = Duration::from_secs(5);
pub const LINGER_MAX: Duration = Duration::from_secs(30);

pub struct ClientBody {
    /// `None` after its end.
    body: Option<Incoming>,
    is_http2: bool,
}

impl ClientBody {
    pub fn new(body: Incoming, is_http2: bool) -> ClientBody {
        ClientBody { body: (!body.is_end_stream()).then_some(body), is_http2 }
    }
}

impl Body for ClientBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(cx));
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
