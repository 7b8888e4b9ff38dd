//! Error responses, in the form of a Kubernetes Status.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use skiff_client::Error;
use skiff_json::{Value, json};

/// A failed request. An error of the API server keeps its status code, and any other becomes 502.
#[derive(Debug)]
pub struct Failure {
    code: u16,
    message: String,
}

impl Failure {
    pub fn new(code: u16, message: impl Into<String>) -> Failure {
        Failure { code, message: message.into() }
    }

    pub(crate) fn status(&self) -> Value {
        json!({"kind": "Status", "status": "Failure", "code": self.code, "message": self.message})
    }
}

impl<E: Into<anyhow::Error>> From<E> for Failure {
    fn from(error: E) -> Failure {
        let error = error.into();
        match error.downcast_ref().and_then(Error::status) {
            Some(status) if status.has_message => Failure::new(status.code, &status.message),
            status => Failure::new(status.map_or(502, |status| status.code), format!("{error:#}")),
        }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (StatusCode::from_u16(self.code).unwrap_or(StatusCode::BAD_GATEWAY), axum::Json(self.status())).into_response()
    }
}
