//! Registry error responses: a code and a message (OCI distribution specification, "Error Codes").

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use serde_json::json;

/// The body type of requests and responses.
pub type Body = UnsyncBoxBody<Bytes, Box<dyn std::error::Error + Send + Sync>>;

/// Wraps bytes in a body.
pub fn body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// The specification's error codes, and two common additions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorCode {
    BlobUnknown,
    BlobUploadInvalid,
    BlobUploadUnknown,
    /// An upload chunk at the wrong offset.
    OutOfOrder,
    DigestInvalid,
    ManifestBlobUnknown,
    ManifestInvalid,
    ManifestUnknown,
    NameInvalid,
    NameUnknown,
    /// The content exceeds a size limit.
    SizeInvalid,
    /// The requested range is outside the blob.
    NoSuchRange,
    Unauthorized,
    Denied,
    Unsupported,
    TooManyRequests,
    /// A temporary server error.
    Unavailable,
}

impl ErrorCode {
    fn as_str(self) -> &'static str {
        match self {
            ErrorCode::BlobUnknown => "BLOB_UNKNOWN",
            ErrorCode::BlobUploadInvalid | ErrorCode::OutOfOrder => "BLOB_UPLOAD_INVALID",
            ErrorCode::BlobUploadUnknown => "BLOB_UPLOAD_UNKNOWN",
            ErrorCode::DigestInvalid => "DIGEST_INVALID",
            ErrorCode::ManifestBlobUnknown => "MANIFEST_BLOB_UNKNOWN",
            ErrorCode::ManifestInvalid => "MANIFEST_INVALID",
            ErrorCode::ManifestUnknown => "MANIFEST_UNKNOWN",
            ErrorCode::NameInvalid => "NAME_INVALID",
            ErrorCode::NameUnknown => "NAME_UNKNOWN",
            ErrorCode::SizeInvalid | ErrorCode::NoSuchRange => "SIZE_INVALID",
            ErrorCode::Unauthorized => "UNAUTHORIZED",
            ErrorCode::Denied => "DENIED",
            ErrorCode::Unsupported => "UNSUPPORTED",
            ErrorCode::TooManyRequests => "TOOMANYREQUESTS",
            ErrorCode::Unavailable => "UNAVAILABLE",
        }
    }

    fn status(self) -> StatusCode {
        match self {
            ErrorCode::BlobUnknown
            | ErrorCode::BlobUploadUnknown
            | ErrorCode::ManifestBlobUnknown
            | ErrorCode::ManifestUnknown
            | ErrorCode::NameUnknown => StatusCode::NOT_FOUND,
            ErrorCode::BlobUploadInvalid
            | ErrorCode::DigestInvalid
            | ErrorCode::ManifestInvalid
            | ErrorCode::NameInvalid => StatusCode::BAD_REQUEST,
            ErrorCode::OutOfOrder | ErrorCode::NoSuchRange => StatusCode::RANGE_NOT_SATISFIABLE,
            ErrorCode::SizeInvalid => StatusCode::PAYLOAD_TOO_LARGE,
            ErrorCode::Unauthorized => StatusCode::UNAUTHORIZED,
            ErrorCode::Denied => StatusCode::FORBIDDEN,
            ErrorCode::Unsupported => StatusCode::METHOD_NOT_ALLOWED,
            ErrorCode::TooManyRequests => StatusCode::TOO_MANY_REQUESTS,
            ErrorCode::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// A registry error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryError {
    pub code: ErrorCode,
    pub message: String,
}

impl RegistryError {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> RegistryError {
        RegistryError { code, message: message.into() }
    }

    /// Builds the HTTP response.
    pub fn response(&self) -> Response<Body> {
        let text = json!({"errors": [{"code": self.code.as_str(), "message": self.message}]});
        let mut response = Response::new(body(text.to_string()));
        *response.status_mut() = self.code.status();
        response.headers_mut().insert(CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
        response
    }
}

/// Converts a store error: a client error for invalid content, otherwise a server error.
impl From<skiff_oci::Error> for RegistryError {
    fn from(error: skiff_oci::Error) -> RegistryError {
        skiff_runtime::Error::from(error).into()
    }
}

impl From<skiff_runtime::Error> for RegistryError {
    fn from(error: skiff_runtime::Error) -> RegistryError {
        let code = match &error {
            skiff_runtime::Error::Digest { .. } => ErrorCode::DigestInvalid,
            skiff_runtime::Error::Format { .. } | skiff_runtime::Error::Invalid { .. } => ErrorCode::ManifestInvalid,
            _ => ErrorCode::Unavailable,
        };
        if code == ErrorCode::Unavailable {
            tracing::warn!("registry error: {error}");
        }
        RegistryError::new(code, error.to_string())
    }
}
