//! The HTTP client below `object_store`, which covers the differences between S3 services.
//!
//! It follows no redirect, which would take the session token to another host. It returns an error response as a
//! [`Rejection`], because the library hides the status.

use crate::rejection::Rejection;
use crate::timed_client::TimedClient;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, RANGE};
use http::{HeaderMap, HeaderValue, StatusCode};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use std::ops::Range;

const ERROR_BYTES_MAX: usize = 16 << 10;
/// The largest object that is read in full to get a range of it. No file of a repository is larger.
const SLICED_BYTES_MAX: u64 = skiff_restic::WHOLE_FILE.end;

/// Clones share their connections.
#[derive(Clone, Debug, Default)]
pub struct Transport(TimedClient);

impl Transport {
    async fn execute(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let range = requested_range(request.headers());
        let response = self.0.execute(request).await?;

        match (response.status(), range) {
            (StatusCode::OK, Some(range)) => slice(response, range).await,
            (status, _) if status.is_success() => Ok(response),
            _ => Err(to_error(read_rejection(response).await?)),
        }
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Transport {
    fn call<'own, 'call>(&'own self, request: HttpRequest) -> BoxFuture<'call, Result<HttpResponse, HttpError>>
    where
        'own: 'call,
        Self: 'call,
    {
        Box::pin(self.execute(request))
    }
}

fn requested_range(headers: &HeaderMap) -> Option<Range<u64>> {
    let (first, last) = headers.get(RANGE)?.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
    Some(first.parse().ok()?..last.parse::<u64>().ok()?.checked_add(1)?)
}

/// Cuts a range out of a full response. A server may ignore a range (RFC 9110, section 14.2), and some do so if it
/// covers the object.
async fn slice(response: HttpResponse, range: Range<u64>) -> Result<HttpResponse, HttpError> {
    let length = response.headers().get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    let Some(length) = length else { return Ok(response) };
    if range.start >= length {
        return Err(to_error(Rejection::new(StatusCode::RANGE_NOT_SATISFIABLE, response.headers(), "")));
    }

    let end = range.end.min(length);
    let is_whole = end - range.start == length;
    if !is_whole && length > SLICED_BYTES_MAX {
        return Ok(response);
    }

    let (mut head, mut body) = response.into_parts();
    if !is_whole {
        body = body.bytes().await?.slice(range.start as usize..end as usize).into();
    }
    let content_range = HeaderValue::try_from(format!("bytes {}-{}/{length}", range.start, end - 1));
    head.headers.insert(CONTENT_RANGE, content_range.map_err(|error| HttpError::new(HttpErrorKind::Decode, error))?);
    head.headers.insert(CONTENT_LENGTH, (end - range.start).into());
    head.status = StatusCode::PARTIAL_CONTENT;
    Ok(HttpResponse::from_parts(head, body))
}

async fn read_rejection(response: HttpResponse) -> Result<Rejection, HttpError> {
    let (head, body) = response.into_parts();
    let mut chunks = body.bytes_stream();
    let mut text = Vec::new();

    while text.len() < ERROR_BYTES_MAX
        && let Some(chunk) = chunks.next().await
    {
        text.extend_from_slice(&chunk?);
    }
    Ok(Rejection::new(head.status, &head.headers, &String::from_utf8_lossy(&text)))
}

/// The kind decides whether the library repeats the request.
fn to_error(rejection: Rejection) -> HttpError {
    let kind = if rejection.is_transient() { HttpErrorKind::Request } else { HttpErrorKind::Unknown };
    HttpError::new(kind, rejection)
}
