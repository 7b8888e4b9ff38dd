//! The Kubernetes protobuf encoding, which Go clients use. Objects are a third smaller than in JSON, and decode several
//! times faster.
//!
//! A document is a magic prefix followed by an envelope with the kind, version and object. A watch is a sequence of
//! length-prefixed events, each containing a document.
//!
//! Source: Kubernetes API concepts, "Kubernetes Protobuf encoding"; Protocol Buffers encoding.

mod read;
mod response;
#[cfg(test)]
mod round_trip;
mod table;
mod write;

pub use super::media::{PROTOBUF as MEDIA, PROTOBUF_WATCH as WATCH_MEDIA};
pub use read::{DecodeError, decode};
pub use response::{document, event, has_document, has_kind, list, object};

const MAGIC: &[u8] = b"k8s\0";
