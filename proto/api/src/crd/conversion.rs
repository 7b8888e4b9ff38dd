//! CRD conversion webhooks (`spec.conversion.strategy: Webhook`): building requests and validating responses.
//!
//! Source: Kubernetes API reference, `ConversionReview`; documentation, "Versions in CustomResourceDefinitions",
//! "Webhook conversion".

use super::definition::Definition;
use crate::common::check::{Errors, Path};
use crate::common::metadata;
use crate::field_error::FieldError;
use crate::webhook::{WebhookEndpoint, check_review};
use skiff_json::{Map, Value, json};
use skiff_objects::api_version::api_version;
use skiff_types::meta;

skiff_types::message_error! {
    /// A conversion webhook's response that failed or is not valid.
    InvalidConversion
}

const GROUP: &str = "apiextensions.k8s.io";

/// The conversion webhook of a CRD.
#[derive(Clone, Debug)]
pub struct Conversion {
    /// The webhook's endpoint, or the reason that it is invalid.
    pub endpoint: Result<WebhookEndpoint, String>,
    /// The `ConversionReview` version that it supports.
    review_version: &'static str,
}

impl Conversion {
    /// Returns `None` unless the strategy is `Webhook`.
    pub fn of(definition: &Definition) -> Option<Conversion> {
        let conversion = &definition.spec.conversion;
        if conversion.strategy != "Webhook" {
            return None;
        }
        let supported_version = |version: &String| ["v1", "v1beta1"].into_iter().find(|supported| version == supported);
        Some(Conversion {
            endpoint: WebhookEndpoint::read(&conversion.webhook.client_config).map_err(String::from),
            review_version: conversion
                .webhook
                .conversion_review_versions
                .iter()
                .find_map(supported_version)
                .unwrap_or("v1"),
        })
    }

    /// Builds the `ConversionReview` request for `objects`.
    pub fn build_request(&self, uid: &str, desired_version: &str, objects: &[Value]) -> Value {
        json!({
            "kind": "ConversionReview",
            "apiVersion": api_version(GROUP, self.review_version),
            "request": {"uid": uid, "desiredAPIVersion": desired_version, "objects": objects},
        })
    }

    /// Returns the converted objects from a response, in request order.
    ///
    /// # Errors
    /// Returns the reason that the response is unusable. [`failed`] adds the prefix.
    pub fn parse_response(
        &self,
        uid: &str,
        desired_version: &str,
        originals: &[Value],
        body: &[u8],
    ) -> Result<Vec<Value>, InvalidConversion> {
        let review: Value = skiff_json::from_slice(body).map_err(|reason| format!("failed: {reason}"))?;
        let converted = self.read_response(uid, review).map_err(|reason| format!("failed: {reason}"))?;
        if converted.len() != originals.len() {
            return Err(format!("returned {} objects, expected {}", converted.len(), originals.len()).into());
        }
        let checked = originals.iter().zip(converted).enumerate().map(|(index, (original, converted))| {
            let checked = check_converted(original, converted, desired_version);
            checked.map_err(|reason| format!("object {index} of its response is invalid: {reason}"))
        });
        Ok(checked.collect::<Result<_, String>>()?)
    }

    fn read_response(&self, uid: &str, mut review: Value) -> Result<Vec<Value>, String> {
        check_review(&review, &api_version(GROUP, self.review_version), "ConversionReview")?;
        let response =
            review.get_mut("response").filter(|response| response.is_object()).ok_or("no response provided")?;

        let response_uid = meta::str_at(response, &["uid"]);
        if response_uid != uid {
            return Err(format!("expected response.uid={uid:?}, got {response_uid:?}"));
        }
        match (meta::str_at(response, &["result", "status"]), meta::str_at(response, &["result", "message"])) {
            ("Success", _) => {}
            (status, "") => return Err(format!("response.result.status was '{status}', not 'Success'")),
            (_, message) => return Err(message.into()),
        }

        match response.get_mut("convertedObjects").map(Value::take) {
            Some(Value::Array(objects)) => Ok(objects),
            _ => Ok(Vec::new()),
        }
    }
}

/// The error message for a failed conversion of `object`. `reason` comes from [`Conversion::parse_response`].
pub fn failed(object: &Value, reason: &str) -> String {
    format!("conversion webhook for {}, Kind={} {reason}", meta::api_version(object), meta::kind(object))
}

/// Validates a converted object and restores the original metadata. A webhook may change only labels and annotations.
fn check_converted(original: &Value, mut converted: Value, desired_version: &str) -> Result<Value, String> {
    let api_version = meta::api_version(&converted);
    if api_version != desired_version {
        return Err(format!("invalid groupVersion (expected {desired_version}, received {api_version})"));
    }
    for (field, original_value, converted_value) in [
        ("kind", meta::kind(original), meta::kind(&converted)),
        ("name", meta::name(original), meta::name(&converted)),
        ("namespace", meta::namespace(original), meta::namespace(&converted)),
        ("UID", meta::uid(original), meta::uid(&converted)),
    ] {
        if original_value != converted_value {
            return Err(format!("must have the same {field}: {original_value} != {converted_value}"));
        }
    }

    let converted_metadata = converted.get("metadata").and_then(Value::as_object).ok_or("it has no metadata")?;
    let mut metadata = original.get("metadata").and_then(Value::as_object).cloned().unwrap_or_default();
    for key in ["labels", "annotations"] {
        match converted_metadata.get(key).filter(|map| !map.is_null()) {
            None => {
                metadata.shift_remove(key);
            }
            Some(map) => {
                let map = map.as_object().ok_or_else(|| format!("invalid metadata.{key} in converted object"))?;
                if metadata.get(key).and_then(Value::as_object) != Some(map) {
                    check_map(key, map)?;
                }
                metadata.insert(key.into(), Value::Object(map.clone()));
            }
        }
    }

    converted["metadata"] = Value::Object(metadata);
    Ok(converted)
}

fn check_map(key: &str, map: &Map) -> Result<(), String> {
    if let Some((name, _)) = map.iter().find(|(_, value)| !value.is_string()) {
        return Err(format!("metadata.{key}[{name}] is not a string"));
    }
    let mut errors = Errors::new();
    let path = Path::new("metadata").child(key);
    match key {
        "labels" => metadata::labels(&mut errors, Some(map), &path),
        _ => metadata::annotations(&mut errors, Some(map), &path),
    }
    crate::status::aggregate(errors.iter().map(FieldError::to_string)).map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conversion() -> Conversion {
        let definition = json!({"spec": {"group": "sea.io", "versions": [{"name": "v1", "storage": true}], "conversion": {"strategy": "Webhook",
            "webhook": {"clientConfig": {"url": "https://a.example/"}, "conversionReviewVersions": ["v9", "v1"]}}}});
        Conversion::of(&Definition::read(definition.to_string().as_bytes()).unwrap()).expect("a webhook converts")
    }

    fn ship(version: &str, metadata: Value) -> Value {
        json!({"apiVersion": format!("sea.io/{version}"), "kind": "Ship", "metadata": metadata})
    }

    #[test]
    fn validates_converted_objects() {
        let conversion = conversion();
        let sent = [ship("v1", json!({"name": "a", "uid": "1", "generation": 3, "labels": {"x": "y"}}))];
        let check = |converted: Value, expected: Result<Value, &str>| {
            let result = json!({"status": "Success"});
            let response = json!({"uid": "u", "result": result, "convertedObjects": converted});
            let review =
                json!({"kind": "ConversionReview", "apiVersion": "apiextensions.k8s.io/v1", "response": response});
            let found = conversion.parse_response("u", "sea.io/v2", &sent, review.to_string().as_bytes());
            let found = found.as_ref().map(|objects| &objects[0]["metadata"]).map_err(|error| error.0.as_str());
            assert_eq!(found, expected.as_ref().map_err(|reason| *reason), "{converted}");
        };

        let same_identity = json!({"name": "a", "uid": "1"});
        check(json!([ship("v2", same_identity.clone())]), Ok(json!({"name": "a", "uid": "1", "generation": 3})));
        let labelled = json!({"name": "a", "uid": "1", "generation": 9, "labels": {"k": "v"}, "finalizers": ["x/y"]});
        check(
            json!([ship("v2", labelled)]),
            Ok(json!({"name": "a", "uid": "1", "generation": 3, "labels": {"k": "v"}})),
        );

        let prefix = "object 0 of its response is invalid:";
        check(json!([]), Err("returned 0 objects, expected 1"));
        check(
            json!([ship("v1", same_identity)]),
            Err(&format!("{prefix} invalid groupVersion (expected sea.io/v2, received sea.io/v1)")),
        );
        check(
            json!([ship("v2", json!({"name": "b", "uid": "1"}))]),
            Err(&format!("{prefix} must have the same name: a != b")),
        );
        check(json!([ship("v2", json!({"name": "a"}))]), Err(&format!("{prefix} must have the same UID: 1 != ")));

        let numeric_label = json!({"name": "a", "uid": "1", "labels": {"k": 1}});
        check(json!([ship("v2", numeric_label)]), Err(&format!("{prefix} metadata.labels[k] is not a string")));
    }

    #[test]
    fn rejects_malformed_responses() {
        let conversion = conversion();
        for (response, expected) in [
            (Value::Null, "no response provided"),
            (json!({"uid": "x"}), "expected response.uid=\"u\", got \"x\""),
            (json!({"uid": "u"}), "response.result.status was '', not 'Success'"),
            (json!({"uid": "u", "result": {"status": "Failure", "message": "no way"}}), "no way"),
        ] {
            let review =
                json!({"kind": "ConversionReview", "apiVersion": "apiextensions.k8s.io/v1", "response": response});
            let found = conversion.parse_response("u", "sea.io/v2", &[], review.to_string().as_bytes());
            assert_eq!(found, Err(format!("failed: {expected}").into()), "{response}");
        }

        assert_eq!(
            failed(&ship("v1", json!({})), "failed: x"),
            "conversion webhook for sea.io/v1, Kind=Ship failed: x"
        );
    }
}
