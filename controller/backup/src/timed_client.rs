//! Sends the requests of `object_store` within a time limit, and classifies failures for the library's retries.

use futures_util::{StreamExt as _, stream};
use http::header::CONTENT_LENGTH;
use http::{Method, Request};
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use hyper::body::Incoming;
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody};
use skiff_tls::http::{BoxError, Client};
use skiff_tls::trust::ServerTrust;
use std::error::Error;
use std::io;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for one part or pack on a slow link. A longer download continues with a new request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Debug)]
pub struct TimedClient(Client);

impl Default for TimedClient {
    fn default() -> TimedClient {
        TimedClient(Client::new(ServerTrust::system(), CONNECT_TIMEOUT, None))
    }
}

impl TimedClient {
    pub async fn execute(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let (mut head, body) = request.into_parts();
        // S3 needs the length of an empty body too.
        if matches!(head.method, Method::PUT | Method::POST) {
            head.headers.insert(CONTENT_LENGTH, body.content_length().into());
        }

        let request = Request::from_parts(head, body.map_err(BoxError::from).boxed_unsync());
        match timeout_at(deadline, self.0.send(request)).await {
            Ok(Ok(response)) => Ok(response.map(|body| with_deadline(body, deadline))),
            Ok(Err(error)) if error.is_connect() => Err(HttpError::new(HttpErrorKind::Connect, error)),
            Ok(Err(error)) => Err(HttpError::new(kind_of(&error), error)),
            Err(elapsed) => Err(HttpError::new(HttpErrorKind::Timeout, elapsed)),
        }
    }
}

fn with_deadline(body: Incoming, deadline: Instant) -> HttpResponseBody {
    let frames = stream::try_unfold(BodyStream::new(body), move |mut body| async move {
        match timeout_at(deadline, body.next()).await {
            Ok(Some(Ok(frame))) => Ok(Some((frame, body))),
            Ok(Some(Err(error))) => Err(HttpError::new(kind_of(&error), error)),
            Ok(None) => Ok(None),
            Err(elapsed) => Err(HttpError::new(HttpErrorKind::Timeout, elapsed)),
        }
    });
    HttpResponseBody::new(StreamBody::new(frames.fuse()))
}

/// The library repeats any request that was not sent in full, and an idempotent one that was interrupted.
fn kind_of(error: &(dyn Error + 'static)) -> HttpErrorKind {
    let is_unsent = |error: &hyper::Error| error.is_closed() || error.is_incomplete_message() || error.is_canceled();
    if error.downcast_ref().is_some_and(is_unsent) {
        HttpErrorKind::Request
    } else if error.is::<io::Error>() {
        HttpErrorKind::Interrupted
    } else {
        error.source().map_or(HttpErrorKind::Unknown, kind_of)
    }
}
