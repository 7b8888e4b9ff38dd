//! Encodes replies as HTTP responses: JSON, YAML or protobuf, as full objects, metadata or tables.

use super::list::List;
use super::media::{Format, ResponseFormat, Shape, meta_version};
use super::protobuf;
use super::shapes::{Include, list_metadata, partial, row, scale_table, table_of};
use crate::protocol::memory_budget;
use crate::storage::encode::Stored;
use crate::storage::raw::RawItems;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use skiff_api::Kind;
use skiff_api::status::Status;
use skiff_json::{Value, json};
use skiff_types::meta;

/// Encodes a value that is never stored, such as a Scale or a review.
pub fn unstored(code: u16, value: &Value, output: ResponseFormat, include: &str) -> Result<Response, Status> {
    let body = match output.shape {
        Shape::Table { beta } if meta::kind(value) == "Scale" => {
            to_bytes(&scale_table(value, beta, Include::parse(include)?))
        }
        _ => to_bytes(value),
    };
    Ok(document(code, body, output))
}

pub fn object(
    code: u16,
    kind: &Kind,
    object: &Stored,
    output: ResponseFormat,
    include: &str,
) -> Result<Response, Status> {
    let body = match (output.shape, output.format) {
        (Shape::Partial { list: true, .. }, _) => return Err(not_a_list(kind, false)),
        (shape, Format::Protobuf) => {
            return Ok(response(code, protobuf::MEDIA, protobuf::object(kind, object, shape)?));
        }
        (Shape::Plain | Shape::Discovery { .. }, _) => object.to_json(),
        (Shape::Partial { beta, .. }, _) => to_bytes(&partial(object, beta)),
        (Shape::Table { beta }, _) => {
            let rows = vec![row(kind, object, Include::parse(include)?, beta)];
            to_bytes(&table_of(kind, rows, json!({"resourceVersion": object.revision.to_string()}), beta, true))
        }
    };
    Ok(document(code, body, output))
}

pub fn list(list: &List, output: ResponseFormat, include: &str) -> Result<Response, Status> {
    let body = match (output.shape, output.format) {
        (Shape::Partial { list: false, .. }, _) => return Err(not_a_list(&list.kind, true)),
        (shape, Format::Protobuf) => {
            return Ok(response(200, protobuf::MEDIA, protobuf::list(list, &list_metadata(list), shape)?));
        }
        (Shape::Plain | Shape::Discovery { .. }, _) => plain_list(list),
        (Shape::Partial { beta, .. }, _) => partial_list(list, beta),
        (Shape::Table { beta }, _) => {
            let include = Include::parse(include)?;
            let rows = list.converted().map(|item| row(&list.kind, &item, include, beta)).collect();
            to_bytes(&table_of(&list.kind, rows, list_metadata(list), beta, true))
        }
    };
    Ok(document(200, body, output))
}

/// Whether a list in this format is spliced from the stored bytes without parsing.
pub fn is_spliced(output: ResponseFormat) -> bool {
    output.format == Format::Json && !output.pretty && matches!(output.shape, Shape::Plain | Shape::Discovery { .. })
}

fn not_a_list(kind: &Kind, is_list: bool) -> Status {
    let (requested, actual, name) = if is_list {
        ("PartialObjectMetadata", "a list", format!("{}List", kind.kind))
    } else {
        ("PartialObjectMetadataList", "not a list", kind.kind.clone())
    };
    let package = if kind.group.is_empty() { "core" } else { kind.group.split('.').next().unwrap_or_default() };
    Status::failure(
        406,
        "NotAcceptable",
        format!("you requested {requested}, but the requested object is {actual} (*{package}.{name})"),
    )
}

/// A response in the negotiated format. `json` is JSON text.
pub fn document(code: u16, json: Vec<u8>, output: ResponseFormat) -> Response {
    match output.format {
        Format::Json if output.pretty => {
            let pretty = skiff_json::from_slice::<Value>(&json).and_then(|value| skiff_json::to_vec_pretty(&value));
            let mut text = pretty.unwrap_or(json);
            text.push(b'\n');
            response(code, "application/json", text)
        }
        Format::Json => {
            let mut text = json;
            text.push(b'\n');
            response(code, "application/json", text)
        }
        Format::Yaml => response(code, "application/yaml", yaml(json)),
        Format::Protobuf => match protobuf::document(&json) {
            Some(document) => response(code, protobuf::MEDIA, document),
            None => response(code, "application/json", json),
        },
    }
}

/// YAML with sorted keys, as Kubernetes writes it. A document that is too deep to parse stays JSON, which is YAML too.
fn yaml(json: Vec<u8>) -> Vec<u8> {
    let Ok(value) = skiff_json::from_slice::<Value>(&json) else { return json };
    let mut out = String::new();
    skiff_types::yaml::write(&value, &mut out);
    out.into_bytes()
}

pub fn response(code: u16, content_type: &'static str, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = http::StatusCode::from_u16(code).unwrap_or(http::StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

pub fn status(status: &Status, output: ResponseFormat) -> Response {
    let mut response = document(status.code(), to_bytes(&status.to_value()), output);
    if let Some(seconds) =
        status.details.as_ref().map(|details| details.retry_after_seconds).filter(|seconds| *seconds > 0)
    {
        response.headers_mut().insert(http::header::RETRY_AFTER, HeaderValue::from(seconds));
    }
    if status.code() == 401 {
        response.headers_mut().insert(http::header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

/// Maximum total size of one response's warnings.
const WARNINGS_BYTES_MAX: usize = 4096;

/// Puts the warnings in `Warning` headers (RFC 7234 section 5.5, code 299).
pub fn add_warnings(response: &mut Response, warnings: &[String]) {
    let name = HeaderName::from_static("warning");
    // As upstream: beyond 4 KiB in all, each is cut to 256 characters; beyond that, the rest is left out.
    let is_too_long = warnings.iter().map(String::len).sum::<usize>() > WARNINGS_BYTES_MAX;

    let mut remaining_bytes = WARNINGS_BYTES_MAX;
    for text in warnings {
        let text: String = if is_too_long { text.chars().take(256).collect() } else { text.clone() };
        let Some(rest) = remaining_bytes.checked_sub(text.len()) else { break };
        remaining_bytes = rest;
        let escaped = text.replace('\\', "\\\\").replace('"', "\\\"");
        let printable: String = escaped.chars().filter(|character| !character.is_control()).collect();
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{printable}\"").as_bytes()) {
            response.headers_mut().append(name.clone(), value);
        }
    }
}

fn plain_list(list: &List) -> Vec<u8> {
    let size: usize = list.items.iter().map(|item| item.bytes.len() + 48).sum();
    let mut out = Vec::with_capacity(size + 256);
    for part in 0..part_count(list) {
        write_part(list, part, &mut out);
    }
    out
}

/// A list's parts are its header, its items and its closing brackets.
fn part_count(list: &List) -> usize {
    list.items.len() + 2
}

/// Appends one of the parts of a plain list.
fn write_part(list: &List, part: usize, out: &mut Vec<u8>) {
    let is_builtin = list.kind.is_builtin();
    if part == 0 {
        let mut metadata = list_metadata(list);
        if !is_builtin {
            // Upstream always includes this field for custom resources.
            metadata["continue"] = json!(list.continue_token);
        }
        let head = json!({"kind": list.kind.list_kind, "apiVersion": list.kind.api_version(), "metadata": metadata});
        out.extend_from_slice(&to_bytes(&head));
        out.pop();
        out.extend_from_slice(b",\"items\":[");
    } else if let Some(item) = list.converted_at(part - 1) {
        if part > 1 {
            out.push(b',');
        }
        item.write_to(out, !is_builtin);
    } else {
        out.extend_from_slice(b"]}");
    }
}

/// Encodes a plain list lazily in chunks, so that it needs no memory beyond the objects, which are shared with the
/// store.
pub fn chunks(list: List) -> impl Iterator<Item = Bytes> {
    let mut parts = 0..part_count(&list);
    std::iter::from_fn(move || {
        let mut chunk = Vec::with_capacity(memory_budget::SMALL_BYTES + 4096);
        while chunk.len() < memory_budget::SMALL_BYTES
            && let Some(part) = parts.next()
        {
            write_part(&list, part, &mut chunk);
            if parts.is_empty() {
                chunk.push(b'\n');
            }
        }
        (!chunk.is_empty()).then(|| Bytes::from(chunk))
    })
}

/// The memory that a streaming list holds: one chunk, plus objects not shared with the store.
pub fn streaming_cost(list: &List<RawItems>) -> usize {
    memory_budget::SMALL_BYTES + list.items.bytes_max() + list.items.own_bytes()
}

fn to_bytes(value: &Value) -> Vec<u8> {
    skiff_json::to_vec(value).unwrap_or_default()
}

fn partial_list(list: &List, beta: bool) -> Vec<u8> {
    // An empty list is null here rather than [], as upstream.
    let items =
        if list.items.is_empty() { Value::Null } else { list.converted().map(|item| partial(&item, beta)).collect() };
    to_bytes(&json!({
        "kind": "PartialObjectMetadataList",
        "apiVersion": meta_version(beta),
        "metadata": list_metadata(list),
        "items": items,
    }))
}

/// Estimates the memory needed to encode a list from its stored size. Protobuf encodes one object at a time; most other
/// formats parse all of them.
pub fn encoding_cost(list: &List<RawItems>, output: ResponseFormat) -> usize {
    let size_factor =
        if output.format == Format::Protobuf || is_spliced(output) { 1 } else { memory_budget::PARSED_SIZE_FACTOR };
    let decrypted_copies = usize::from(list.items.is_sealed());
    list.items.bytes().saturating_mul(size_factor + decrypted_copies)
}
