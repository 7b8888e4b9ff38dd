//! Counts a connection's in-flight requests, to close idle connections. hyper has an idle timeout for HTTP/1 only; an
//! HTTP/2 client could otherwise hold its slot forever by responding to pings.

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use hyper::body::{Body as _, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::watch;

/// The number of in-flight requests on one connection. Clones share the count.
#[derive(Clone, Debug, Default)]
pub struct InFlight(watch::Sender<usize>);

/// Counts a request as in flight until dropped.
#[derive(Debug)]
pub struct InFlightGuard(watch::Sender<usize>);

impl InFlight {
    pub fn begin(&self) -> InFlightGuard {
        self.0.send_modify(|count| *count += 1);
        InFlightGuard(self.0.clone())
    }

    /// Returns once no request has been in flight for `timeout`.
    pub async fn idle(&self, timeout: Duration) {
        let mut counts = self.0.subscribe();
        loop {
            if counts.wait_for(|count| *count == 0).await.is_err() {
                return;
            }
            if tokio::time::timeout(timeout, counts.changed()).await.is_err() {
                return;
            }
        }
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count = count.saturating_sub(1));
    }
}

impl InFlightGuard {
    /// Counts the request as in flight while its response streams: a watch, a log or a large list. A buffered response
    /// completes immediately, so the idle timeout applies to a client that does not read it.
    pub fn attach_to(self, response: Response) -> Response {
        hold_while_streaming(response, self)
    }
}

/// Attaches `guard` to a streaming response, and drops it with the stream.
pub fn hold_while_streaming<T: Send + Unpin + 'static>(response: Response, guard: T) -> Response {
    response.map(|body| match body.size_hint().exact() {
        Some(_) => body,
        None => Body::new(GuardedBody { body, _guard: guard }),
    })
}

struct GuardedBody<T> {
    body: Body,
    _guard: T,
}

impl<T: Unpin> hyper::body::Body for GuardedBody<T> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream;
    use http_body_util::BodyExt as _;
    use skiff_test_support::assert_rests;

    /// Whether the connection stays idle for a period that is long relative to the test's own work.
    async fn is_idle(in_flight: &InFlight) -> bool {
        let moment = Duration::from_millis(20);
        tokio::time::timeout(10 * moment, in_flight.idle(moment)).await.is_ok()
    }

    /// The clock is paused, so machine load does not affect the result.
    #[tokio::test(start_paused = true)]
    async fn request_is_in_flight_while_response_streams() {
        let in_flight = InFlight::default();
        assert!(is_idle(&in_flight).await);

        let first = in_flight.begin();
        let second = in_flight.begin();
        assert!(!is_idle(&in_flight).await);

        let buffered = first.attach_to(Response::new(Body::from("all of it")));
        assert!(!is_idle(&in_flight).await, "the second request is still in flight");

        let endless_body = Body::from_stream(stream::pending::<Result<Bytes, std::convert::Infallible>>());
        let mut streaming = second.attach_to(Response::new(endless_body));
        assert_rests(streaming.frame()).await;
        assert!(!is_idle(&in_flight).await);

        drop(streaming);
        assert!(is_idle(&in_flight).await);
        drop(buffered);

        // A series of short requests is not idle.
        let client = in_flight.clone();
        let requests = tokio::spawn(async move {
            loop {
                drop(client.begin());
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        });

        assert!(!is_idle(&in_flight).await);
        requests.abort();
    }
}
