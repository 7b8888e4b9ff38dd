//! Why something is not served, in the words of a condition, and the names that all parts share.

use serde::de::DeserializeOwned;
use serde_json::Value;
use skiff_routing::ownership::{CLAIMED_AT, ClaimTimes};
use skiff_view::Document;

pub const GROUP: &str = "gateway.networking.k8s.io";
pub const CONTROLLER: &str = skiff_routing::GATEWAY_CONTROLLER;
/// Messages quote what users wrote, and a status must stay small enough to be written.
const MESSAGE_CHARS_MAX: usize = 500;

#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    pub reason: &'static str,
    pub message: String,
}

pub type Verdict<T = ()> = Result<T, Fault>;

pub fn fault<T>(reason: &'static str, message: impl AsRef<str>) -> Verdict<T> {
    Err(Fault { reason, message: message.as_ref().chars().take(MESSAGE_CHARS_MAX).collect() })
}

pub fn unsupported<T>(message: impl AsRef<str>) -> Verdict<T> {
    fault("UnsupportedValue", message)
}

/// The types that are read have what is done and refuse the rest: a field of a later version is never passed over.
pub fn read<T: DeserializeOwned>(value: &Value) -> Verdict<T> {
    T::deserialize(value).or_else(|error| unsupported(format!("this is not supported: {error}")))
}

/// Whether a text has nothing but letters, digits and these marks.
pub fn is_of(text: &str, marks: &str) -> bool {
    text.chars().all(|letter| letter.is_ascii_alphanumeric() || marks.contains(letter))
}

pub fn is_path(path: &str) -> Verdict {
    match (path.is_empty() || path.starts_with('/')) && is_of(path, "-._~!$&'()*+,;=:@%/") {
        true => Ok(()),
        false => unsupported(format!("{path:?} is no path: begin with /, and write other signs with %")),
    }
}

pub fn since(object: &Document) -> i64 {
    skiff_api::meta::creation_timestamp(&object.json).map_or(0, |at| at.as_second())
}

pub fn claim_times(object: &Document) -> ClaimTimes<'_> {
    ClaimTimes::new(since(object), skiff_api::meta::annotation(&object.json, CLAIMED_AT))
}
