//! Encodes the errors of Skiff's own HTTP routes as those of the Kubernetes API.

use axum::response::{IntoResponse as _, Response};
use http::StatusCode;
use skiff_api::status::Status;

pub fn error_response(status: &Status) -> Response {
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (code, axum::Json(status.to_value())).into_response()
}
