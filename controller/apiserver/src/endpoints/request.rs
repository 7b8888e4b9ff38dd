//! A request to a non-resource endpoint, and the responses that several endpoints share.

use crate::http::media::{Offers, Shapes, Wanted};
use crate::http::request::Query;
use crate::http::{media, protobuf, respond};
use crate::state::State;
use axum::response::Response;
use http::HeaderMap;
use http::header::{ACCEPT, HOST};
use serde_json::{Value, json};
use skiff_api::status::Status;

/// What is asked of a path.
pub struct Asked<'a> {
    pub path: &'a str,
    /// In small letters.
    pub method: &'a str,
    pub query: &'a Query,
    pub headers: &'a HeaderMap,
    /// The address that the client reached us at.
    pub address: &'a str,
}

impl Asked<'_> {
    pub(super) fn accept(&self) -> &str {
        self.headers.get(ACCEPT).and_then(|v| v.to_str().ok()).unwrap_or_default()
    }

    /// The form in which the client wants a document, or another shape of it.
    pub(super) fn wanted(&self, shapes: Shapes, document: &Value) -> Result<Wanted, Status> {
        let offers = Offers { shapes, protobuf: protobuf::has_document(document) };
        let mut wanted =
            media::negotiate(self.accept(), offers).ok_or_else(|| Status::not_acceptable(media::ACCEPTED))?;
        wanted.pretty |= self.query.flag("pretty");
        Ok(wanted)
    }

    pub(super) fn host(&self) -> &str {
        self.headers.get(HOST).and_then(|v| v.to_str().ok()).unwrap_or(self.address)
    }

    /// A document in the format that the client wants.
    pub(super) fn json(&self, value: &Value) -> Result<Response, Status> {
        let wanted = self.wanted(Shapes::PlainOnly, value)?;
        Ok(respond::document(200, value.to_string().into_bytes(), wanted))
    }
}

/// What Skiff says of itself: compatible with the release whose API it serves.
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

/// For what nobody serves: neither a kind nor a path.
pub fn not_found_page() -> Response {
    respond::response(404, "text/plain; charset=utf-8", "404 page not found\n")
}

/// `host:port` that clients are told to use.
pub(super) fn advertised<'a>(state: &'a State, asked: &'a Asked<'_>) -> &'a str {
    if state.config.advertise.is_empty() { asked.host() } else { &state.config.advertise }
}
