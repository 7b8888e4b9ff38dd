//! Condition reasons and messages for rejected Gateway API objects (`Verdict`, `Fault`), and shared parsing functions.

use serde::de::DeserializeOwned;
use skiff_json::Value;
use skiff_routing::ownership::{CLAIMED_AT, ClaimTimes};
use skiff_view::Document;

pub const GROUP: &str = "gateway.networking.k8s.io";
pub const CONTROLLER: &str = skiff_routing::GATEWAY_CONTROLLER;
/// Messages quote user input, and a status must stay small enough to store.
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

/// Deserializes into a type that lists the supported fields and rejects the rest, so fields of later versions are never
/// silently ignored.
pub fn read<T: DeserializeOwned>(value: &Value) -> Verdict<T> {
    T::deserialize(value).or_else(|error| unsupported(format!("not supported: {error}")))
}

/// Whether `text` has only ASCII letters, digits and these symbols.
pub fn has_only(text: &str, symbols: &str) -> bool {
    text.chars().all(|character| character.is_ascii_alphanumeric() || symbols.contains(character))
}

pub fn is_path(path: &str) -> Verdict {
    if (path.is_empty() || path.starts_with('/')) && has_only(path, "-._~!$&'()*+,;=:@%/") {
        Ok(())
    } else {
        unsupported(format!("{path:?} is not a valid path: start with / and percent-encode special characters"))
    }
}

pub fn since(object: &Document) -> i64 {
    skiff_types::meta::creation_timestamp(&object.json).map_or(0, |time| time.as_second())
}

pub fn claim_times(object: &Document) -> ClaimTimes<'_> {
    ClaimTimes::new(since(object), skiff_types::meta::annotation(&object.json, CLAIMED_AT))
}
