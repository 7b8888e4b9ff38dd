//! One HTTP exchange with a registry, with its URL and its time limit.

use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::header::{HeaderMap, HeaderName};
use hyper::{Method, StatusCode};
use skiff_tls::http::{Body, BoxError, Client};
use std::time::Duration;
use tokio::time::Instant;
use url::{Position, Url};

/// The URL has no query, which may contain an object store's signature. That is as sensitive as a password.
#[derive(Debug, thiserror::Error)]
#[error("error sending request for url ({url})")]
pub struct TransportError {
    url: String,
    source: BoxError,
}

pub(super) struct Request {
    pub url: Url,
    head: hyper::http::request::Builder,
    body: Body,
    deadline: Option<Instant>,
}

impl Request {
    pub fn new(method: Method, url: &Url) -> Request {
        Request {
            url: url.clone(),
            head: hyper::Request::builder().method(method),
            body: Body::default(),
            deadline: None,
        }
    }

    pub fn header(self, name: HeaderName, value: impl ToString) -> Request {
        Request { head: self.head.header(name, value.to_string()), ..self }
    }

    pub fn has_header(&self, name: HeaderName, value: &str) -> bool {
        self.head.headers_ref().and_then(|headers| headers.get(name)).is_some_and(|found| found == value)
    }

    pub fn authorize(self, value: &hyper::header::HeaderValue) -> Request {
        Request { head: self.head.header(hyper::header::AUTHORIZATION, value), ..self }
    }

    pub fn body(self, body: Body) -> Request {
        Request { body, ..self }
    }

    /// Limits the time until the end of the response.
    pub fn timeout(self, limit: Duration) -> Request {
        Request { deadline: Some(Instant::now() + limit), ..self }
    }

    pub async fn send(self, client: &Client) -> Result<Response, TransportError> {
        let Request { url, head, body, deadline } = self;
        let request = head.uri(without_login(&url, Position::AfterQuery)).body(body);

        let inner = limited(&url, deadline, async { Ok(client.send(request?).await?) }).await?;
        Ok(Response { url, inner, deadline })
    }
}

pub struct Response {
    url: Url,
    inner: hyper::Response<Incoming>,
    deadline: Option<Instant>,
}

impl Response {
    pub fn url(&self) -> &Url {
        &self.url
    }

    pub fn status(&self) -> StatusCode {
        self.inner.status()
    }

    pub fn headers(&self) -> &HeaderMap {
        self.inner.headers()
    }

    pub fn content_length(&self) -> Option<u64> {
        self.inner.body().size_hint().exact()
    }

    /// The next piece of the body, or `None` at its end.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, TransportError> {
        let frame = limited(&self.url, self.deadline, async { Ok(self.inner.frame().await.transpose()?) }).await?;
        Ok(frame.and_then(|frame| frame.into_data().ok()))
    }
}

async fn limited<T>(
    url: &Url,
    deadline: Option<Instant>,
    step: impl Future<Output = Result<T, BoxError>>,
) -> Result<T, TransportError> {
    let result = match deadline {
        Some(deadline) => tokio::time::timeout_at(deadline, step).await.unwrap_or_else(|_| Err("timed out".into())),
        None => step.await,
    };
    result.map_err(|source| TransportError { url: without_login(url, Position::AfterPath), source })
}

fn without_login(url: &Url, end: Position) -> String {
    format!("{}://{}", url.scheme(), &url[Position::BeforeHost..end])
}
