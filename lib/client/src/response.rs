//! Reads a response into its body or an error.

use crate::error::{Error, Result, Status};
use bytes::Bytes;
use http::Response;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use skiff_json::Value;

/// Turns a response without a 2xx code into an error.
pub async fn check_response(response: Response<Incoming>) -> Result<Response<Incoming>> {
    if response.status().is_success() { Ok(response) } else { Err(response_error(response).await) }
}

/// Reads the body of a successful response.
pub async fn response_bytes(response: Response<Incoming>) -> Result<Bytes> {
    Ok(check_response(response).await?.into_body().collect().await?.to_bytes())
}

/// Parses the body of a successful response. One that is not JSON becomes a string.
pub async fn response_value(response: Response<Incoming>) -> Result<Value> {
    Ok(json_or_text(&response_bytes(response).await?))
}

pub(crate) async fn response_error(response: Response<Incoming>) -> Error {
    let code = response.status().as_u16();
    match response.into_body().collect().await {
        Ok(body) => Status::new(code, &json_or_text(&body.to_bytes())).into(),
        Err(error) => error.into(),
    }
}

pub(crate) fn json_or_text(body: &[u8]) -> Value {
    skiff_json::from_slice(body).unwrap_or_else(|_| String::from_utf8_lossy(body).into_owned().into())
}
