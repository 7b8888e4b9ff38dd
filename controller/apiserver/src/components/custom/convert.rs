//! Converts custom resources between versions. Conversion webhooks are called in batches by the request that needs
//! them, so a hanging webhook does not block other requests.

use crate::components::call::metadata::new_uid;
use crate::components::metrics::Metrics;
use crate::context::Context;
use crate::outbound::dialer::Dialer;
use crate::outbound::dialer::WebhookRequest;
use crate::storage::encode::Stored;
use crate::storage::{claim_times, forms};
use bytes::Bytes;
use skiff_api::Kind;
use skiff_api::crd::conversion::{self, Conversion};
use skiff_api::status::Status;
use skiff_json::{Value, json};
use skiff_objects::size;
use skiff_types::meta;
use std::sync::Arc;
use std::time::Instant;

/// The dependencies of calls to conversion webhooks.
#[derive(Clone)]
pub struct Converter {
    pub context: Arc<Context>,
    pub dialer: Dialer,
    pub metrics: Arc<Metrics>,
}

/// The webhook timeout, as upstream.
const TIMEOUT_SECONDS: u64 = 30;
/// Maximum batch size, unless a single object is larger.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Converted objects may be larger than the originals.
const RESPONSE_BYTES_MAX: usize = 8 * BATCH_BYTES_MAX;

/// Converts stored objects to the version of `kind`, preserving their order.
pub async fn to_kind(converter: &Converter, kind: &Kind, mut objects: Vec<Stored>) -> Result<Vec<Stored>, Status> {
    let Some(conversion) = kind.rules.conversion() else {
        return Ok(objects.into_iter().map(|object| forms::as_kind(object, kind)).collect());
    };

    let target_version = kind.api_version();
    let mut to_convert = Vec::new();
    for (index, object) in objects.iter_mut().enumerate() {
        if forms::is_in_version(object, kind) {
            *object = forms::as_kind(object.clone(), kind);
        } else {
            to_convert.push(index);
        }
    }

    let decode = |object: &Stored| {
        let mut object = object.decode();
        claim_times::remove(&mut object, kind);
        forms::fill(&mut object, kind);
        object
    };
    for batch in batches(&to_convert, |index| objects[index].bytes.len()) {
        let originals: Vec<Value> = batch.iter().map(|index| decode(&objects[*index])).collect();
        let converted = call_webhook(converter, conversion, &target_version, &originals).await?;
        for (index, mut object) in batch.iter().zip(converted) {
            forms::conform_to_schema(&mut object, kind);
            objects[*index].bytes = Stored::encode(&object, &kind.kind, &target_version);
        }
    }

    Ok(objects)
}

/// Like [`to_kind`], for one object.
pub async fn object_to_kind(converter: &Converter, kind: &Kind, object: Stored) -> Result<Stored, Status> {
    if kind.rules.conversion().is_none() {
        return Ok(forms::as_kind(object, kind));
    }
    let mut converted = to_kind(converter, kind, vec![object]).await?;
    converted.pop().ok_or_else(|| Status::internal_error("the conversion returned no object"))
}

/// Converts a decoded object to the version of `kind`.
pub async fn value(converter: &Converter, kind: &Kind, object: &Value) -> Result<Value, Status> {
    if !object.is_object() || kind.is_version(meta::api_version(object)) {
        return Ok(object.clone());
    }
    let Some(conversion) = kind.rules.conversion() else { return Ok(forms::value_as(object.clone(), kind)) };
    let converted = call_webhook(converter, conversion, &kind.api_version(), std::slice::from_ref(object)).await?.pop();
    let mut converted = converted.unwrap_or_default();
    forms::conform_to_schema(&mut converted, kind);
    Ok(converted)
}

/// Encodes an object of `kind` in its CRD's storage version.
pub async fn to_store(converter: &Converter, kind: &Kind, object: &Value) -> Result<Bytes, Status> {
    let Some(storage_version) = kind.rules.stored_as().filter(|version| !kind.is_version(version)) else {
        return Ok(Stored::encode(object, &kind.kind, &kind.api_version()));
    };

    let mut converted = object.clone();
    match kind.rules.conversion() {
        Some(conversion) => {
            converted["apiVersion"] = json!(kind.api_version());
            converted["kind"] = json!(kind.kind);
            converted =
                call_webhook(converter, conversion, storage_version, &[converted]).await?.pop().unwrap_or_default();
            size::check(&converted, Some(object))?;
        }
        // Without a webhook, conversion only prunes the fields that the storage version lacks.
        None => {
            if let Some(schema) = kind.rules.schema_of(storage_version) {
                schema.fields().prune(&mut converted);
            }
        }
    }

    Ok(Stored::encode(&converted, &kind.kind, storage_version))
}

/// Calls the conversion webhook, which must return as many objects as it was sent.
async fn call_webhook(
    converter: &Converter,
    conversion: &Conversion,
    target_version: &str,
    originals: &[Value],
) -> Result<Vec<Value>, Status> {
    let started_at = Instant::now();
    let uid = new_uid(&converter.context.config.outside);
    let response = async {
        let endpoint = conversion.endpoint.as_ref().map_err(|reason| format!("failed: {reason}"))?;
        let body = conversion.build_request(&uid, target_version, originals).to_string().into();
        let request = WebhookRequest { body, timeout_seconds: TIMEOUT_SECONDS, response_bytes_max: RESPONSE_BYTES_MAX };
        converter.dialer.post(endpoint, &request).await.map_err(|error| format!("failed: {}", error.reason))
    };

    let (failure, converted) = match response.await {
        Err(reason) => ("conversion_webhook_call_failure", Err(reason)),
        Ok(body) => match conversion.parse_response(&uid, target_version, originals, &body).map_err(String::from) {
            Ok(objects) => ("", Ok(objects)),
            Err(reason) => ("conversion_webhook_malformed_response_failure", Err(reason)),
        },
    };

    converter.metrics.webhooks.converted(failure, started_at.elapsed());
    converted.map_err(|reason| Status::generic(conversion::failed(originals.first().unwrap_or(&Value::Null), &reason)))
}

/// Splits indices into consecutive batches that fit the size limit.
fn batches(indices: &[usize], size_at: impl Fn(usize) -> usize) -> Vec<Vec<usize>> {
    let mut batches: Vec<Vec<usize>> = Vec::new();
    let mut remaining_bytes = 0;
    for index in indices {
        let size = size_at(*index);
        match batches.last_mut().filter(|_| size <= remaining_bytes) {
            Some(batch) => batch.push(*index),
            None => {
                remaining_bytes = BATCH_BYTES_MAX;
                batches.push(vec![*index]);
            }
        }
        remaining_bytes = remaining_bytes.saturating_sub(size);
    }

    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_large_lists_into_batches() {
        let check = |megabytes: &[usize], expected: &[&[usize]]| {
            let indexes: Vec<usize> = (0..megabytes.len()).collect();
            assert_eq!(batches(&indexes, |index| megabytes[index] << 20), expected, "{megabytes:?}");
        };

        check(&[], &[]);
        check(&[1, 1, 2, 1], &[&[0, 1, 2], &[3]]);
        check(&[9, 1, 3, 1], &[&[0], &[1, 2], &[3]]);
    }
}
