//! The errors of a request, by what a caller can do about them.

use skiff_json::Value;
use skiff_objects::messages::Denial;
use skiff_types::meta;
use std::fmt;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug)]
pub enum Error {
    /// 400.
    BadRequest(Status),
    /// 401: the server does not accept the credentials.
    Unauthorized(Status),
    /// 403: from RBAC, a quota or admission.
    Forbidden(Status),
    /// 404.
    NotFound(Status),
    /// 405.
    MethodNotAllowed(Status),
    /// 409 with the reason `AlreadyExists`.
    AlreadyExists(Status),
    /// Any other 409.
    Conflict(Status),
    /// 410.
    Gone(Status),
    /// 422.
    Invalid(Status),
    /// 429.
    TooManyRequests(Status),
    /// Any other code below 500.
    Rejected(Status),
    /// 500 and above.
    Server(Status),
    /// The server has rejected one of Skiff's own routes, and its release or capabilities are the reason.
    Unsupported(anyhow::Error),
    /// No complete response arrived. The server may have acted on the request.
    Unreachable(anyhow::Error),
    /// The request cannot be encoded, or the response cannot be decoded.
    Malformed(anyhow::Error),
}

/// A failure response.
#[derive(Clone, Debug, PartialEq)]
pub struct Status {
    pub code: u16,
    pub reason: Option<String>,
    /// The whole body as JSON, unless `has_message` is set.
    pub message: String,
    /// False if the body is not a Kubernetes Status, as from a proxy.
    pub has_message: bool,
    /// `details.kind`: the resource that it is about, or empty.
    pub resource: String,
    pub causes: Vec<Cause>,
}

/// An item of a Status's `details.causes`. Absent fields are empty.
#[derive(Clone, Debug, PartialEq)]
pub struct Cause {
    pub reason: String,
    pub message: String,
    pub field: String,
}

impl Status {
    pub fn new(code: u16, body: &Value) -> Status {
        let message = body["message"].as_str();
        let causes = meta::list_at(body, &["details", "causes"]).iter().map(|cause| Cause {
            reason: meta::str_at(cause, &["reason"]).into(),
            message: meta::str_at(cause, &["message"]).into(),
            field: meta::str_at(cause, &["field"]).into(),
        });

        Status {
            code,
            reason: body["reason"].as_str().map(String::from),
            message: message.map_or_else(|| body.to_string(), String::from),
            has_message: message.is_some(),
            resource: meta::str_at(body, &["details", "kind"]).into(),
            causes: causes.collect(),
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.has_message {
            return write!(f, "from the server: {} {}", self.code, self.message);
        }
        write!(f, "from the server ({}): {}", self.reason.as_deref().unwrap_or("Error"), self.message)
    }
}

impl Error {
    /// The server's failure response, if it sent one.
    pub fn status(&self) -> Option<&Status> {
        self.content().ok()
    }

    /// Why the API has rejected a write, if that is one of the known reasons.
    pub fn denial(&self) -> Option<Denial<'_>> {
        self.status().and_then(|status| Denial::of(status.code, &status.message))
    }

    /// Whether the same request may succeed later, as after a leader change.
    pub fn is_transient(&self) -> bool {
        matches!(self, Error::Unreachable(_) | Error::Server(_) | Error::TooManyRequests(_) | Error::Conflict(_))
    }

    fn content(&self) -> Result<&Status, &anyhow::Error> {
        match self {
            Error::BadRequest(status)
            | Error::Unauthorized(status)
            | Error::Forbidden(status)
            | Error::NotFound(status)
            | Error::MethodNotAllowed(status)
            | Error::AlreadyExists(status)
            | Error::Conflict(status)
            | Error::Gone(status)
            | Error::Invalid(status)
            | Error::TooManyRequests(status)
            | Error::Rejected(status)
            | Error::Server(status) => Ok(status),
            Error::Unsupported(cause) | Error::Unreachable(cause) | Error::Malformed(cause) => Err(cause),
        }
    }
}

impl fmt::Display for Error {
    /// As with `anyhow`, `{:#}` includes the causes.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.content() {
            Ok(status) if status.code == 401 => {
                write!(
                    f,
                    "{status}; the credential has expired, was revoked or is for another cluster, so get a new one"
                )
            }
            Ok(status) => status.fmt(f),
            Err(cause) => cause.fmt(f),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.content().err()?.source()
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Error {
        match status.code {
            400 => Error::BadRequest(status),
            401 => Error::Unauthorized(status),
            403 => Error::Forbidden(status),
            404 => Error::NotFound(status),
            405 => Error::MethodNotAllowed(status),
            409 if status.reason.as_deref() == Some("AlreadyExists") => Error::AlreadyExists(status),
            409 => Error::Conflict(status),
            410 => Error::Gone(status),
            422 => Error::Invalid(status),
            429 => Error::TooManyRequests(status),
            500.. => Error::Server(status),
            _ => Error::Rejected(status),
        }
    }
}

impl From<hyper::Error> for Error {
    fn from(error: hyper::Error) -> Error {
        Error::Unreachable(error.into())
    }
}

impl From<http::Error> for Error {
    fn from(error: http::Error) -> Error {
        Error::Malformed(error.into())
    }
}

impl From<skiff_json::Error> for Error {
    fn from(error: skiff_json::Error) -> Error {
        Error::Malformed(error.into())
    }
}

/// Turns an expected error into `None`.
pub trait ResultExt<T> {
    /// `None` for [`Error::NotFound`].
    fn if_found(self) -> Result<Option<T>>;

    /// `None` for [`Error::Forbidden`].
    fn if_permitted(self) -> Result<Option<T>>;

    /// `None` for [`Error::Unsupported`].
    fn if_supported(self) -> Result<Option<T>>;
}

impl<T> ResultExt<T> for Result<T> {
    fn if_found(self) -> Result<Option<T>> {
        match self {
            Err(Error::NotFound(_)) => Ok(None),
            result => result.map(Some),
        }
    }

    fn if_permitted(self) -> Result<Option<T>> {
        match self {
            Err(Error::Forbidden(_)) => Ok(None),
            result => result.map(Some),
        }
    }

    fn if_supported(self) -> Result<Option<T>> {
        match self {
            Err(Error::Unsupported(_)) => Ok(None),
            result => result.map(Some),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn a_response_has_a_variant_and_a_message() {
        for (code, body, variant, message) in [
            (409, json!({"reason": "AlreadyExists", "message": "m"}), "AlreadyExists", " (AlreadyExists): m"),
            (409, json!({"message": "m"}), "Conflict", " (Error): m"),
            (
                401,
                json!({"message": "m"}),
                "Unauthorized",
                " (Error): m; the credential has expired, was revoked or is for another cluster, so get a new one",
            ),
            (413, json!({}), "Rejected", ": 413 {}"),
            (502, json!("Bad Gateway"), "Server", ": 502 \"Bad Gateway\""),
        ] {
            let error = Error::from(Status::new(code, &body));

            assert!(format!("{error:?}").starts_with(variant), "{error:?}");
            assert_eq!(error.to_string(), format!("from the server{message}"));
        }
    }

    #[test]
    fn each_cause_is_printed_once() {
        let error = Error::Unreachable(anyhow::anyhow!("refused").context("connecting"));

        assert_eq!(format!("{error:#}"), "connecting: refused");
        assert_eq!(format!("{:#}", anyhow::Error::from(error).context("listing")), "listing: connecting: refused");
    }
}
