//! The `patch` verb: JSON patch, merge patch, strategic merge patch and server-side apply.

use super::create;
use super::update::{Changed, change, check_name};
use crate::components::call::decode::{self, FieldValidation};
use crate::components::call::options;
use crate::components::call::{Body, Call};
use crate::handlers::reply::Reply;
use crate::handlers::state::State;
use crate::protocol::document;
use crate::storage::read::Consistency;
use bytes::Bytes;
use skiff_api::field_error::FieldError;
use skiff_api::schema::TypeDef;
use skiff_api::status::Status;
use skiff_api::{Kind, apply, defaults, patch};
use skiff_json::Value;
use skiff_objects::size;
use skiff_types::meta;

/// Media types of patches.
pub const JSON: &str = "application/json-patch+json";
pub const MERGE: &str = "application/merge-patch+json";
pub const STRATEGIC: &str = "application/strategic-merge-patch+json";
pub const APPLY: &str = "application/apply-patch+yaml";

const ACCEPTED: &[&str] = &[JSON, MERGE, STRATEGIC, APPLY];

/// A parsed patch.
pub enum Document {
    Json(Bytes),
    Merge(Value),
    Strategic(Value),
    Apply(Value),
}

impl Document {
    /// Reads the body of a patch.
    pub fn read(call: &Call) -> Result<Self, Status> {
        let Body::Raw { bytes, media } = &call.body else {
            return Err(Status::unsupported_media_type(ACCEPTED));
        };
        let decode_error = |problem: String| Status::bad_request(format!("error decoding patch: {problem}"));
        let parse_object = |bytes: &Bytes| -> Result<Value, Status> {
            let value = document::json(bytes).map_err(decode_error)?.value;
            match value {
                Value::Null => Err(Status::bad_request("Invalid JSON Patch")),
                Value::Object(_) => Ok(value),
                other => Err(decode_error(format!(
                    "a merge patch must be a JSON object, but this is a JSON {}",
                    json_type(&other)
                ))),
            }
        };

        match media.as_str() {
            JSON => {
                let value = document::json(bytes).map_err(decode_error)?.value;
                if !value.is_array() {
                    let actual_type = json_type(&value);
                    return Err(decode_error(format!(
                        "json: cannot unmarshal {actual_type} into Go value of type []handlers.jsonPatchOp"
                    )));
                }
                Ok(Document::Json(bytes.clone()))
            }
            MERGE => Ok(Document::Merge(parse_object(bytes)?)),
            STRATEGIC => Ok(Document::Strategic(parse_object(bytes)?)),
            APPLY => {
                let document = document::yaml(bytes)
                    .map_err(|problem| Status::bad_request(format!("the apply patch is not valid YAML: {problem}")))?;
                Ok(Document::Apply(document.value))
            }
            "application/apply-patch+cbor" => {
                let status = Status::failure(415, "UnsupportedMediaType", "415: Unsupported Media Type");
                Err(status.with_details(Default::default()))
            }
            _ => Err(Status::unsupported_media_type(ACCEPTED)),
        }
    }

    /// The patched document; not for apply, which has its own rules.
    pub fn patched(&self, kind: &Kind, doc: &Value) -> Result<Value, Status> {
        match self {
            Document::Json(bytes) => patch::json_patch(doc, bytes),
            Document::Merge(value) => patch::merge_patch(doc, value),
            // Only built-in kinds have list merge strategies.
            Document::Strategic(value) => match kind.schema().filter(|_| kind.is_builtin()) {
                Some(schema) => patch::strategic(schema, doc, value),
                None => Err(Status::unsupported_media_type(&[JSON, MERGE, APPLY])),
            },
            Document::Apply(_) => Ok(doc.clone()),
        }
    }
}

fn json_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

pub async fn patch(state: &State, call: &mut Call) -> Result<Reply, Status> {
    let document = Document::read(call)?;
    options::check(call, "PatchOptions")?;

    if let Document::Apply(applied) = document {
        return apply_configuration(state, call, applied).await;
    }

    change(state, call, |call, old| {
        let kind = call.kind.clone();
        let object = apply_and_check(call, &kind, old, &document)?;
        Ok(Changed { object, tracked: false })
    })
    .await
}

/// Applies a patch, then checks and defaults the result like a request body.
pub fn apply_and_check(call: &mut Call, kind: &Kind, old: &Value, document: &Document) -> Result<Value, Status> {
    let mut patched = document.patched(kind, old)?;
    size::check(&patched, Some(old))?;

    let invalid = |reason: String| {
        let text = match document {
            Document::Strategic(value) => go_map(value),
            // Recompute the unpruned result for this rare error, rather than cloning it on every write.
            _ => document.patched(kind, old).unwrap_or_default().to_string(),
        };
        let error = FieldError::invalid("patch", text, reason);
        Status::invalid("", "", "", &[error])
    };

    if patched.get("apiVersion").is_none_or(|version| version == "") {
        check_name(call, &patched)?;
        return Err(Status::bad_request("the patch removes apiVersion"));
    }
    if !kind.is_builtin() && !meta::kind(&patched).is_empty() && meta::kind(&patched) != kind.kind {
        let error = FieldError::invalid("kind", meta::kind(&patched), format!("must be {}", kind.kind));
        return Err(Status::invalid(&kind.group, meta::kind(&patched), call.name(), &[error]));
    }
    let differs = |key: &str, expected: &str| patched.get(key).is_some_and(|actual| actual != "" && actual != expected);
    // Upstream still converts from beta versions that it no longer serves, so old patch files keep working.
    let is_beta = kind.is_builtin() && meta::api_version(&patched).contains("beta");
    if differs("kind", &kind.kind) || (differs("apiVersion", &kind.api_version()) && !is_beta) {
        let reason = format!(
            "no kind {:?} is registered for version {:?} in scheme \"pkg/api/legacyscheme/scheme.go:30\"",
            meta::kind(&patched),
            meta::api_version(&patched)
        );
        return Err(invalid(reason));
    }

    let mut problems = Vec::new();
    decode::clean(&mut patched, kind, old, &mut problems).map_err(invalid)?;
    decode::report_problems(call, &problems, |message| invalid(format!("strict decoding error: {message}")))?;

    check_name(call, &patched)?;
    create::check_namespace(call, &mut patched)?;
    defaults::apply_to_changes(kind, &mut patched, old);
    Ok(patched)
}

/// How Go prints a map of anything: `map[spec:map[bar:1]]`.
fn go_map(value: &Value) -> String {
    match value {
        Value::Object(map) => {
            let mut pairs: Vec<_> = map.iter().collect();
            pairs.sort_by_key(|(key, _)| key.as_str());
            let parts: Vec<String> = pairs.iter().map(|(key, value)| format!("{key}:{}", go_map(value))).collect();
            format!("map[{}]", parts.join(" "))
        }
        Value::Array(list) => format!("[{}]", list.iter().map(go_map).collect::<Vec<_>>().join(" ")),
        Value::String(text) => text.clone(),
        Value::Null => "<nil>".into(),
        other => other.to_string(),
    }
}

/// Server-side apply. Creates the object if it does not exist.
async fn apply_configuration(state: &State, call: &mut Call, mut applied: Value) -> Result<Reply, Status> {
    let kind = call.kind.clone();
    size::check(&applied, None)?;
    check_applied(call, &kind, &applied)?;
    let Some(schema) = kind.schema() else {
        return Err(Status::internal_error(format!("{} has no schema to apply by", kind.kind)));
    };

    if FieldValidation::of(call) != FieldValidation::Ignore
        && let Body::Raw { bytes, .. } = &call.body
    {
        let duplicates = document::yaml(bytes).map(|document| document.duplicates).unwrap_or_default();
        decode::report_problems(call, &duplicates, |_| {
            let message = document::yaml_problem(&duplicates);
            Status::bad_request(format!("error strict decoding YAML: error converting YAML to JSON: {message}"))
        })?;
    }

    let manager = call.manager();
    let force = call.query.flag("force");
    let subresource = call.info.subresource.clone();
    let existing = state.read(&kind, call.key_namespace(), call.name(), Consistency::Linearizable).await?;
    if existing.is_none() {
        if !subresource.is_empty() {
            return Err(call.not_found());
        }
        if !meta::uid(&applied).is_empty() {
            let detail = format!(
                "uid mismatch: the provided object specified uid {}, and no existing object was found",
                meta::uid(&applied)
            );
            return Err(call.conflict(call.name(), &detail));
        }

        create::authorize_create(state, call).await?;
        check_name(call, &applied)?;
        meta::unset(&mut applied, "resourceVersion");
        let mut object = apply::apply(&kind, schema, None, &applied, &manager, force, &subresource, state.now())?;
        check_values(schema, &object)?;
        create::check_namespace(call, &mut object)?;
        defaults::apply_defaults(&kind, &mut object);
        return create::insert(state, call, object, false).await;
    }

    change(state, call, |call, old| {
        let kind = call.kind.clone();
        if !meta::resource_version(&applied).is_empty()
            && meta::resource_version(&applied) != meta::resource_version(old)
        {
            return Err(call.conflict(call.name(), Status::MODIFIED));
        }

        let now = state.now();
        let mut object = apply::apply(&kind, schema, Some(old), &applied, &manager, force, &subresource, now)?;
        check_values(schema, &skiff_api::schema::changes(&object, old))?;
        meta::unset(&mut object, "resourceVersion");
        defaults::apply_to_changes(&kind, &mut object, old);
        Ok(Changed { object, tracked: true })
    })
    .await
}

/// Checks value formats, such as quantities, which the merge treats as plain strings.
fn check_values(schema: &TypeDef, object: &Value) -> Result<(), Status> {
    let invalid = |(path, reason): (String, String)| Status::bad_request(format!("error decoding {path}: {reason}"));
    schema.type_error_at(object).map_or(Ok(()), |type_error| Err(invalid(type_error)))
}

/// Validates the type, name and namespace of an apply configuration.
pub fn check_applied(call: &Call, kind: &Kind, applied: &Value) -> Result<(), Status> {
    if !applied.is_object() {
        return Err(Status::bad_request("error decoding YAML: the document is not an object"));
    }
    if meta::kind(applied) != kind.kind || meta::api_version(applied) != kind.api_version() {
        let (group, version) = skiff_objects::api_version::split_api_version(meta::api_version(applied));
        let kind = meta::kind(applied);
        return Err(Status::bad_request(format!("invalid object type: {group}/{version}, Kind={kind}")));
    }
    if !meta::list_at(applied, &["metadata", "managedFields"]).is_empty() {
        return Err(Status::bad_request("metadata.managedFields must be nil"));
    }

    if !meta::name(applied).is_empty() {
        check_name(call, applied)?;
    }
    // The namespace is checked but not added, so that exactly the client's object is applied.
    create::check_namespace(call, &mut applied.clone())
}
