//! Request body decoding for JSON, YAML and protobuf, with detection of duplicate and unknown fields.
//!
//! The request's `fieldValidation` sets the strictness: `Strict` rejects, `Warn` (the default) warns and `Ignore` does
//! neither.

use super::{Body, Call};
use crate::protocol::document::{self, Document, json, yaml, yaml_problem};
use crate::protocol::http::protobuf;
use skiff_api::defaults::TEMPLATE_GENERATION;
use skiff_api::field_error::FieldError;
use skiff_api::registry::Registry;
use skiff_api::status::Status;
use skiff_api::{Kind, schema};
use skiff_json::Value;
use skiff_objects::size;
use skiff_objects::size::Size;
use skiff_types::meta;

/// The media types that a body of an object may have.
pub const SUPPORTED_MEDIA_TYPES: &[&str] =
    &["application/json", "application/yaml", "application/vnd.kubernetes.protobuf"];

/// How unknown and duplicate fields are reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldValidation {
    Ignore,
    Warn,
    Strict,
}

impl FieldValidation {
    pub fn of(call: &Call) -> Self {
        match call.query.text("fieldValidation") {
            "Ignore" => FieldValidation::Ignore,
            "Strict" => FieldValidation::Strict,
            _ => FieldValidation::Warn,
        }
    }
}

/// Reads a body; None when it is empty.
pub fn document(body: &Body) -> Result<Option<Document>, Status> {
    match body {
        Body::Empty => Ok(None),
        Body::Value(value) => Ok(Some(Document { value: value.clone(), duplicates: Vec::new() })),
        Body::Raw { bytes, .. } if bytes.is_empty() => Ok(None),
        Body::Raw { bytes, media } => match media.as_str() {
            "application/json" | "" => json(bytes).map(Some).map_err(|problem| {
                let text = String::from_utf8_lossy(bytes);
                Status::bad_request(format!("the body is not valid JSON: {problem} ({})", truncate(&text)))
            }),
            "application/yaml" => yaml(bytes)
                .map(Some)
                .map_err(|problem| Status::bad_request(format!("error converting YAML to JSON: {problem}"))),
            protobuf::MEDIA => match protobuf::decode(bytes) {
                Ok(value) => Ok(Some(Document { value, duplicates: Vec::new() })),
                Err(protobuf::DecodeError::Unknown(_)) => Err(Status::unsupported_media_type(SUPPORTED_MEDIA_TYPES)),
                Err(problem) => Err(Status::bad_request(format!("failed to decode the protobuf body: {problem}"))),
            },
            _ => Err(Status::unsupported_media_type(SUPPORTED_MEDIA_TYPES)),
        },
    }
}

fn truncate(text: &str) -> String {
    let mut truncated: String = text.chars().take(200).collect();
    if truncated.len() < text.len() {
        truncated.push_str("...");
    }
    truncated
}

/// Decodes the body as an object of the call's kind. Only in-process requests may omit kind and apiVersion.
pub fn object(call: &mut Call) -> Result<Value, Status> {
    let kind = call.kind.clone();
    object_of(call, &kind)
}

/// Decodes the body as an object of `kind`, checks field types, and reports and prunes unknown fields.
pub fn object_of(call: &mut Call, kind: &Kind) -> Result<Value, Status> {
    successor(call, kind, &Value::Null)
}

/// Like [`object_of`], but does not check the objects that the body shares with the stored `old`.
pub fn successor(call: &mut Call, kind: &Kind, old: &Value) -> Result<Value, Status> {
    // Other kinds have no protobuf field numbers.
    if !kind.is_builtin() && matches!(&call.body, Body::Raw { media, .. } if media == protobuf::MEDIA) {
        return Err(Status::unsupported_media_type(&["application/json", "application/yaml"]));
    }
    let Some(document) = document(&call.body)? else {
        return Err(Status::bad_request(format!("the request has no body, but a {} is needed", kind.kind)));
    };
    let is_in_process = matches!(call.body, Body::Value(_));
    let mut value = document.value;

    // Before defaulting multiplies it. The other limits are checked in admission, which knows the old object.
    let is_too_large =
        [Size::at_most, Size::of].iter().all(|measure| measure(&value).list_objects > size::LIST_OBJECTS_MAX);
    if is_too_large {
        return Err(size::TooLarge::ListObjects.into());
    }
    check_type(&mut value, kind, &call.kinds, &call.body, is_in_process)?;

    let is_yaml = matches!(&call.body, Body::Raw { media, .. } if media == "application/yaml");
    let mut problems = document.duplicates;
    let duplicate_count = if is_yaml { problems.len() } else { 0 };
    clean(&mut value, kind, old, &mut problems)
        .map_err(|error| Status::bad_request(format!("{} {error}", cannot_be_handled(kind))))?;
    match &call.body {
        _ if !kind.is_builtin() => problems[duplicate_count..].sort(),
        Body::Raw { bytes, .. } if !is_yaml => problems = document::sort(bytes, problems),
        _ => {}
    }

    report_problems(call, &problems, |message| {
        let message = match duplicate_count {
            0 => message,
            count => {
                let first = yaml_problem(&problems[..count]);
                [&[first][..], &problems[count..]].concat().join(", ")
            }
        };
        Status::bad_request(format!("{} strict decoding error: {message}", cannot_be_handled(kind)))
    })?;

    call.audit_body.object(kind, &value);
    Ok(value)
}

fn cannot_be_handled(kind: &Kind) -> String {
    format!("{} in version {:?} cannot be handled as a {}:", kind.kind, kind.version, kind.kind)
}

/// Prunes unknown fields, adding them to `problems`, and checks the types of the rest. What the value shares with
/// the stored `old` is skipped.
pub fn clean(value: &mut Value, kind: &Kind, old: &Value, problems: &mut Vec<String>) -> Result<(), String> {
    let Some(schema) = kind.schema() else { return Ok(()) };

    // A CRD's schema may have changed since `old` was stored.
    let changes = if kind.is_builtin() { schema::changes(value, old) } else { value.clone() };
    if let Some(error) = schema.type_error(&changes) {
        return Err(error);
    }

    // Upstream decodes this annotation into an integer field.
    if kind.is("apps", "DaemonSet")
        && let Some(generation) = meta::annotation(value, TEMPLATE_GENERATION)
        && generation.parse::<i64>().is_err()
    {
        return Err(format!("the annotation {TEMPLATE_GENERATION} must be an integer, not {generation:?}"));
    }

    if !schema.unknown_fields(&changes).is_empty() {
        problems.extend(schema.prune(value).iter().map(ToString::to_string));
    }

    Ok(())
}

/// Warns or rejects, according to `fieldValidation`.
pub fn report_problems(call: &mut Call, problems: &[String], reject: impl Fn(String) -> Status) -> Result<(), Status> {
    if problems.is_empty() {
        return Ok(());
    }
    match FieldValidation::of(call) {
        FieldValidation::Ignore => Ok(()),
        FieldValidation::Strict => Err(reject(problems.join(", "))),
        FieldValidation::Warn => {
            for problem in problems {
                call.warn(problem.clone());
            }
            Ok(())
        }
    }
}

/// Checks that the body's kind matches the path.
fn check_type(
    value: &mut Value,
    kind: &Kind,
    kinds: &Registry,
    body: &Body,
    is_in_process: bool,
) -> Result<(), Status> {
    let body_text = || match body {
        Body::Raw { bytes, .. } => String::from_utf8_lossy(bytes).into_owned(),
        _ => String::new(),
    };
    let Some(map) = value.as_object_mut() else {
        return Err(Status::bad_request(format!(
            "couldn't get version/kind; json parse error: json: cannot unmarshal {} into Go value of type struct {{ \
             APIVersion string \"json:\\\"apiVersion,omitempty\\\"\"; Kind string \"json:\\\"kind,omitempty\\\"\" }}",
            json_type_name(value)
        )));
    };

    if is_in_process {
        map.entry("kind").or_insert_with(|| kind.kind.clone().into());
        map.entry("apiVersion").or_insert_with(|| kind.api_version().into());
    }

    let string_field = |key: &str| map.get(key).and_then(Value::as_str).unwrap_or_default().to_string();
    let body_kind = string_field("kind");
    let body_version = string_field("apiVersion");
    let is_unset_or = |key: &str, expected: &str| {
        map.get(key).is_none_or(|actual| actual.is_null() || actual == "" || actual == expected)
    };
    let is_implied = is_unset_or("kind", &kind.kind) && is_unset_or("apiVersion", &kind.api_version());
    if kind.is_builtin() && is_implied {
        // A built-in kind may omit either field, because the path implies it.
        map.insert("kind".into(), kind.kind.clone().into());
        map.insert("apiVersion".into(), kind.api_version().into());
        return Ok(());
    }

    if body_kind.is_empty() {
        let text = body_text();
        return Err(Status::bad_request(format!(
            "the object provided is unrecognized (must be of type {}): Object 'Kind' is missing in '{text}' ({})",
            kind.kind,
            truncate(&text)
        )));
    }
    if body_version != kind.api_version() && !body_version.is_empty() {
        let is_known = kinds.of_object(value).is_some();
        if !is_known || body_kind == kind.kind {
            return Err(Status::bad_request(format!(
                "the API version in the data ({body_version}) does not match the expected API version ({})",
                kind.api_version()
            )));
        }
    }
    if body_kind != kind.kind && !kind.is_builtin() {
        let error = FieldError::invalid("kind", body_kind.clone(), format!("must be {}", kind.kind));
        return Err(Status::invalid(&kind.group, &body_kind, meta::name(value), &[error]));
    }
    if body_kind != kind.kind {
        let (_, version) = skiff_objects::api_version::split_api_version(&body_version);
        return Err(Status::bad_request(format!(
            "{body_kind} in version {version:?} cannot be handled as a {}: converting ({version}.{body_kind}) to ({}.{}): \
             unknown conversion",
            kind.kind,
            internal_group(&kind.group),
            kind.kind
        )));
    }
    Ok(())
}

/// The first word of a group, as Go packages are named: `core`, `apps`, `rbac`.
fn internal_group(group: &str) -> &str {
    if group.is_empty() { "core" } else { group.split('.').next().unwrap_or(group) }
}

fn json_type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}
