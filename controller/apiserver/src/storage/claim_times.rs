//! Keeps the times of hostname claims ([`CLAIMED_AT`]) in the store, and out of the API.
//!
//! The times must change in the same write as the hosts, and tools such as OpenTofu fail if a write returns an
//! annotation that they did not send. The view, backups and older servers read the stored bytes, which have it.

use super::encode::Stored;
use skiff_api::Kind;
use skiff_json::Value;
use skiff_routing::ownership::CLAIMED_AT;
use skiff_types::meta;

/// Whether objects of this kind can claim hostnames.
pub fn are_kept_for(kind: &Kind) -> bool {
    kind.is("networking.k8s.io", "Ingress") || kind.group == "gateway.networking.k8s.io"
}

/// Removes the times from a decoded object.
pub fn remove(object: &mut Value, kind: &Kind) {
    if are_kept_for(kind) {
        meta::remove_annotation(object, CLAIMED_AT);
    }
}

/// The object without the times. Few objects have them, and only those are decoded.
pub fn hide(stored: Stored, kind: &Kind) -> Stored {
    if !are_kept_for(kind) || !std::str::from_utf8(&stored.bytes).is_ok_and(|text| text.contains(CLAIMED_AT)) {
        return stored;
    }

    let mut object = stored.decode();
    remove(&mut object, kind);
    Stored { bytes: Stored::encode(&object, &kind.kind, meta::api_version(&object)), revision: stored.revision }
}
