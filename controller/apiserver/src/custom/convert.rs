//! Objects in the version that is asked for. Kinds whose versions differ by more than their names have a webhook that converts; it is asked here, about many objects at
//! once, by whoever needs them and by nobody else: one that hangs holds up nobody who does not.

use crate::context::Context;
use crate::metadata::new_uid;
use crate::metrics::Metrics;
use crate::reach::Question;
use crate::reach::Reach;
use crate::storage::encode::Stored;
use crate::storage::forms;
use bytes::Bytes;
use serde_json::{Value, json};
use skiff_api::custom::{Conversion, conversion_failed};
use skiff_api::status::Status;
use skiff_api::{Kind, meta, size};
use std::sync::Arc;
use std::time::Instant;

/// The dependencies of calls to conversion webhooks.
#[derive(Clone)]
pub struct Converter {
    pub context: Arc<Context>,
    pub reach: Reach,
    pub metrics: Arc<Metrics>,
}

/// How long an answer is waited for, as upstream.
const SECONDS_MAX: u64 = 30;
/// What is sent at once, unless one object has more.
const SENT_BYTES_MAX: usize = 4 << 20;
/// Another version may say more than the one that was sent.
const ANSWER_BYTES_MAX: usize = 8 * SENT_BYTES_MAX;

/// Stored objects in the form of `kind`, in their order.
pub async fn to_kind(converter: &Converter, kind: &Kind, mut objects: Vec<Stored>) -> Result<Vec<Stored>, Status> {
    let Some(conversion) = kind.rules.conversion() else {
        return Ok(objects.into_iter().map(|object| forms::as_kind(object, kind)).collect());
    };
    let wanted = kind.api_version();
    let mut others = Vec::new();
    for (index, object) in objects.iter_mut().enumerate() {
        match forms::is_in_version(object, kind) {
            true => *object = forms::as_kind(object.clone(), kind),
            false => others.push(index),
        }
    }
    let decode = |object: &Stored| {
        let mut object = object.decode();
        forms::fill(&mut object, kind);
        object
    };
    for part in parts(&others, |index| objects[index].bytes.len()) {
        let sent: Vec<Value> = part.iter().map(|index| decode(&objects[*index])).collect();
        for (index, mut object) in part.iter().zip(ask(converter, conversion, &wanted, &sent).await?) {
            forms::hold(&mut object, kind);
            objects[*index].bytes = Stored::encode(&object, &kind.kind, &wanted);
        }
    }
    Ok(objects)
}

/// As [`to_kind`], for one.
pub async fn one(converter: &Converter, kind: &Kind, object: Stored) -> Result<Stored, Status> {
    if kind.rules.conversion().is_none() {
        return Ok(forms::as_kind(object, kind));
    }
    let mut converted = to_kind(converter, kind, vec![object]).await?;
    converted.pop().ok_or_else(|| Status::internal_error("a conversion lost its object"))
}

/// An object that is in another form of its kind, or in this one.
pub async fn value(converter: &Converter, kind: &Kind, object: &Value) -> Result<Value, Status> {
    if !object.is_object() || kind.is_version(meta::api_version(object)) {
        return Ok(object.clone());
    }
    let Some(conversion) = kind.rules.conversion() else { return Ok(forms::value_as(object.clone(), kind)) };
    let converted = ask(converter, conversion, &kind.api_version(), std::slice::from_ref(object)).await?.pop();
    let mut converted = converted.unwrap_or_default();
    forms::hold(&mut converted, kind);
    Ok(converted)
}

/// An object of `kind` as it is written to the store: in the version that its definition names for that.
pub async fn to_store(converter: &Converter, kind: &Kind, object: &Value) -> Result<Bytes, Status> {
    let Some(stored_as) = kind.rules.stored_as().filter(|version| !kind.is_version(version)) else {
        return Ok(Stored::encode(object, &kind.kind, &kind.api_version()));
    };
    let mut converted = object.clone();
    match kind.rules.conversion() {
        Some(conversion) => {
            converted["apiVersion"] = json!(kind.api_version());
            converted["kind"] = json!(kind.kind);
            converted = ask(converter, conversion, stored_as, &[converted]).await?.pop().unwrap_or_default();
            size::check(&converted, Some(object))?;
        }
        // The versions have the same fields, but for those that one of them does not know.
        None => {
            if let Some(schema) = kind.rules.schema_of(stored_as) {
                schema.fields().prune(&mut converted);
            }
        }
    }
    Ok(Stored::encode(&converted, &kind.kind, stored_as))
}

/// One question; as many objects come back as were sent.
async fn ask(
    converter: &Converter,
    conversion: &Conversion,
    wanted: &str,
    sent: &[Value],
) -> Result<Vec<Value>, Status> {
    let began = Instant::now();
    let uid = new_uid(&converter.context.config.outside);
    let answered = async {
        let endpoint = conversion.endpoint.as_ref().map_err(|why| format!("failed: {why}"))?;
        let body = conversion.question(&uid, wanted, sent).to_string().into();
        let question = Question { body, seconds_max: SECONDS_MAX, answer_bytes_max: ANSWER_BYTES_MAX };
        converter.reach.post(endpoint, &question).await.map_err(|unanswered| format!("failed: {}", unanswered.why))
    };
    let (failure, converted) = match answered.await {
        Err(why) => ("conversion_webhook_call_failure", Err(why)),
        Ok(body) => match conversion.answer(&uid, wanted, sent, &body).map_err(String::from) {
            Ok(objects) => ("", Ok(objects)),
            Err(why) => ("conversion_webhook_malformed_response_failure", Err(why)),
        },
    };
    converter.metrics.webhooks.converted(failure, began.elapsed());
    converted.map_err(|why| Status::generic(conversion_failed(sent.first().unwrap_or(&Value::Null), &why)))
}

/// Some of a list after the other, each with so many bytes that they can be sent at once.
fn parts(all: &[usize], bytes: impl Fn(usize) -> usize) -> Vec<Vec<usize>> {
    let mut parts: Vec<Vec<usize>> = Vec::new();
    let mut left = 0;
    for index in all {
        let size = bytes(*index);
        match parts.last_mut().filter(|_| size <= left) {
            Some(part) => part.push(*index),
            None => {
                left = SENT_BYTES_MAX;
                parts.push(vec![*index]);
            }
        }
        left = left.saturating_sub(size);
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn much_is_sent_in_parts() {
        let check = |megabytes: &[usize], expect: &[&[usize]]| {
            let all: Vec<usize> = (0..megabytes.len()).collect();
            assert_eq!(parts(&all, |index| megabytes[index] << 20), expect, "{megabytes:?}");
        };
        check(&[], &[]);
        check(&[1, 1, 2, 1], &[&[0, 1, 2], &[3]]);
        check(&[9, 1, 3, 1], &[&[0], &[1, 2], &[3]]);
    }
}
