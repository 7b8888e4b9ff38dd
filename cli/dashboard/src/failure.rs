//! Error responses, in the form of a Kubernetes Status.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use skiff_client::ApiError;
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
        let api = error.downcast_ref::<ApiError>();
        let message = api.and_then(|api| api.status["message"].as_str());
        Failure::new(api.map_or(502, |api| api.code), message.map_or_else(|| format!("{error:#}"), String::from))
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (StatusCode::from_u16(self.code).unwrap_or(StatusCode::BAD_GATEWAY), axum::Json(self.status())).into_response()
    }
}
