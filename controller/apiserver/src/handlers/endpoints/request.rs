//! The request type of non-resource endpoints such as `/version`, and the responses that several of them share.

use crate::handlers::state::State;
use crate::protocol::http::media::{Offers, ResponseFormat, Shapes};
use crate::protocol::http::request::Query;
use crate::protocol::http::{media, protobuf, respond};
use axum::response::Response;
use http::HeaderMap;
use http::header::{ACCEPT, HOST};
use skiff_api::status::Status;
use skiff_json::{Value, json};

/// A request for a non-resource path.
pub struct PathRequest<'a> {
    pub path: &'a str,
    /// In lowercase.
    pub method: &'a str,
    pub query: &'a Query,
    pub headers: &'a HeaderMap,
    /// The address that the client reached us at.
    pub address: &'a str,
}

impl PathRequest<'_> {
    pub(super) fn accept(&self) -> &str {
        self.headers.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// Negotiates the response format of a document.
    pub(super) fn format(&self, shapes: Shapes, document: &Value) -> Result<ResponseFormat, Status> {
        let offers = Offers { shapes, protobuf: protobuf::has_document(document) };
        let mut format =
            media::negotiate(self.accept(), offers).ok_or_else(|| Status::not_acceptable(media::ACCEPTED))?;
        format.pretty |= self.query.flag("pretty");
        Ok(format)
    }

    pub(super) fn host(&self) -> &str {
        self.headers.get(HOST).and_then(|value| value.to_str().ok()).unwrap_or(self.address)
    }

    /// Responds with a document in the negotiated format.
    pub(super) fn json(&self, value: &Value) -> Result<Response, Status> {
        let format = self.format(Shapes::PlainOnly, value)?;
        Ok(respond::document(200, value.to_string().into_bytes(), format))
    }
}

/// The `/version` document, which reports the Kubernetes release whose API Skiff serves.
pub fn version() -> Value {
    json!({
        "major": "1",
        "minor": "36",
        "emulationMajor": "1",
        "emulationMinor": "36",
        "minCompatibilityMajor": "1",
        "minCompatibilityMinor": "35",
        "gitVersion": format!("v1.36.0+skiff-{}", env!("CARGO_PKG_VERSION")),
        "gitCommit": option_env!("SKIFF_COMMIT").unwrap_or("unknown"),
        "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "none (rust)",
        "compiler": "rustc",
        "platform": format!("{}/{}", std::env::consts::OS, go_arch()),
    })
}

pub(super) fn go_arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The response for an unknown path.
pub fn not_found_page() -> Response {
    respond::response(404, "text/plain; charset=utf-8", "404 page not found\n")
}

/// The `host:port` that is advertised to clients.
pub(super) fn advertised<'a>(state: &'a State, request: &'a PathRequest<'_>) -> &'a str {
    if state.config.advertise.is_empty() { request.host() } else { &state.config.advertise }
}
