//! Admission step that bounds the total size of a namespace's large pods.
//!
//! Each replica is a copy of its template, so one request with a large template could fill a server's memory, even
//! within a quota on the number of pods. Concurrent creations can exceed the bound by one burst of a controller.

use super::{Admission, Operation};
use crate::storage::keys;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_objects::size::Size;
use skiff_types::meta;

/// About what a parsed value takes beside its text.
const BYTES_PER_VALUE: usize = 32;
const LARGE_BYTES: usize = 256 << 10;
const TOTAL_BYTES_MAX: usize = 64 << 20;
/// A shorter text cannot be large, because a value and its comma take two bytes.
const TEXT_BYTES_MIN: usize = LARGE_BYTES / (1 + BYTES_PER_VALUE / 2);

pub async fn check(admission: &Admission<'_>, pod: &Value) -> Result<(), Status> {
    let is_new_pod = admission.operation == Operation::Create && admission.call.kind.is("", "Pod");
    if !is_new_pod || Size::at_most(pod).bytes < TEXT_BYTES_MIN {
        return Ok(());
    }
    let Some(bytes) = size_if_large(pod.to_string().as_bytes()) else { return Ok(()) };

    let prefix = format!("{}{}/", keys::prefix_of("", "pods"), admission.call.namespace());
    let stored = admission.chain.context.scan(&prefix).await?;
    let used: usize = stored.kvs.iter().filter_map(|pair| size_if_large(&pair.value)).sum();
    if used + bytes <= TOTAL_BYTES_MAX {
        return Ok(());
    }

    let reason = format!(
        "the pod counts as {} KiB, and a namespace's pods of more than {} KiB may have {} MiB together; move its long \
         arguments or variables to a ConfigMap, or delete other large pods",
        bytes >> 10,
        LARGE_BYTES >> 10,
        TOTAL_BYTES_MAX >> 20
    );
    Err(admission.forbidden(meta::name(pod), &reason))
}

fn size_if_large(json: &[u8]) -> Option<usize> {
    if json.len() < TEXT_BYTES_MIN {
        return None;
    }

    let bytes = json.len() + BYTES_PER_VALUE * json.iter().filter(|byte| **byte == b',').count();
    (bytes > LARGE_BYTES).then_some(bytes)
}
