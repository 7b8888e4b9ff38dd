//! Encodes the responses of Skiff's own HTTP routes. Errors look like those of the Kubernetes API.

use axum::body::{Body, to_bytes};
use axum::response::{IntoResponse as _, Response};
use http::StatusCode;
use http::header::CONTENT_TYPE;
use serde::Serialize;
use serde::de::DeserializeOwned;
use skiff_api::status::Status;
use std::marker::PhantomData;

/// A response to a route whose response has the type `R`.
pub struct Reply<R>(Response, PhantomData<fn() -> R>);

impl<R> Reply<R> {
    pub fn json(value: &R) -> Self
    where
        R: Serialize,
    {
        Self::encoded(axum::Json(value).into_response())
    }

    pub fn stream(content_type: &'static str, body: Body) -> Self {
        Self::encoded(([(CONTENT_TYPE, content_type)], body).into_response())
    }

    /// Wraps the response of another machine, which may have fields that this release does not know.
    pub(super) fn encoded(response: Response) -> Self {
        Reply(response, PhantomData)
    }

    pub fn status(&self) -> StatusCode {
        self.0.status()
    }

    pub fn into_response(self) -> Response {
        self.0
    }

    pub async fn decode(self, bytes_max: usize) -> anyhow::Result<R>
    where
        R: DeserializeOwned,
    {
        Ok(skiff_json::from_slice(&to_bytes(self.0.into_body(), bytes_max).await?)?)
    }
}

/// The cluster's state does not allow the request.
pub fn conflict(error: anyhow::Error) -> Status {
    Status::failure(409, "Conflict", format!("{error:#}"))
}

pub fn error_response(status: &Status) -> Response {
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (code, axum::Json(status.to_value())).into_response()
}
