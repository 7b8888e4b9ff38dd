//! Protobuf responses: objects, lists and watch events, wrapped in the Kubernetes envelope.

use super::MAGIC;
use super::table::{self, Message};
use super::write::{FieldHeader, Writer};
use crate::protocol::http::list::List;
use crate::protocol::http::media::{Shape, meta_version};
use crate::storage::encode::Stored;
use crate::storage::peek::peek_text;
use bytes::Bytes;
use skiff_api::Kind;
use skiff_api::status::Status;
use skiff_json::Value;

/// The envelope's empty `contentEncoding` and `contentType` fields, which Go always writes.
const ENVELOPE_TRAILER: &[u8] = &[3 << 3 | 2, 0, 4 << 3 | 2, 0];
const PARTIAL: &str = "PartialObjectMetadata";

/// Whether the kind has a protobuf message. Built-in kinds do.
pub fn has_kind(kind: &Kind) -> bool {
    kind.is_builtin() && table::of_kind(&kind.api_version(), &kind.kind).is_some()
}

fn of_document(api_version: &str, kind: &str) -> Option<&'static Message> {
    table::of_kind(api_version, kind).or_else(|| table::common(kind))
}

/// Whether another document, such as a discovery document, has a protobuf message.
pub fn has_document(document: &Value) -> bool {
    let text = |key: &str| document[key].as_str().unwrap_or_default();
    of_document(text("apiVersion"), text("kind")).is_some()
}

/// Encodes a one-off JSON document, such as a Status. Returns `None` if it has no protobuf message.
pub fn document(json: &[u8]) -> Option<Bytes> {
    let text = |key: &str| peek_text(json, &[key]).unwrap_or_default();
    let api_version = text("apiVersion");
    let kind = text("kind");
    let descriptor = of_document(&api_version, &kind)?;
    wrap_in_envelope(&api_version, &kind, json.len(), |writer| writer.object(descriptor, json)).ok()
}

/// The apiVersion, kind name and message of an object in this shape.
fn describe_type(kind: &Kind, shape: Shape) -> Result<(String, &str, &'static Message), Status> {
    let (api_version, name, descriptor) = match shape {
        Shape::Partial { beta, .. } => (meta_version(beta).to_owned(), PARTIAL, table::common(PARTIAL)),
        _ => (kind.api_version(), kind.kind.as_str(), table::of_kind(&kind.api_version(), &kind.kind)),
    };
    let descriptor = descriptor
        .ok_or_else(|| Status::internal_error(format!("{name} has no protobuf encoding; request JSON instead")))?;
    Ok((api_version, name, descriptor))
}

/// A stored object, or its metadata.
pub fn object(kind: &Kind, object: &Stored, shape: Shape) -> Result<Bytes, Status> {
    let (api_version, name, descriptor) = describe_type(kind, shape)?;
    let mut json = Vec::with_capacity(object.bytes.len() + 40);
    object.write_to(&mut json, false);
    wrap_in_envelope(&api_version, name, json.len(), |writer| writer.object(descriptor, &json))
}

/// Encodes a list one object at a time, so it needs no memory beyond the output.
pub fn list(list: &List, metadata: &Value, shape: Shape) -> Result<Bytes, Status> {
    let (api_version, name, descriptor) = describe_type(&list.kind, shape)?;
    let name = if name == PARTIAL { format!("{PARTIAL}List") } else { list.kind.list_kind.clone() };
    let size = list.items.iter().map(|item| item.bytes.len()).sum::<usize>();

    wrap_in_envelope(&api_version, &name, size, |writer| {
        if let Some(descriptor) = table::common("ListMeta") {
            writer.field(1, descriptor, metadata.to_string().as_bytes())?;
        }
        let mut json = Vec::new();
        for item in list.converted() {
            json.clear();
            item.write_to(&mut json, false);
            writer.field(2, descriptor, &json)?;
        }
        Ok(())
    })
}

/// Appends an event of a watch, with the document of its object.
pub fn event(out: &mut Vec<u8>, kind: &str, object: &[u8]) {
    let raw = FieldHeader::of(1, object.len());
    let inner = FieldHeader::of(2, raw.as_slice().len() + object.len());
    let name = FieldHeader::of(1, kind.len());
    let parts = [name.as_slice(), kind.as_bytes(), inner.as_slice(), raw.as_slice(), object];
    let len: usize = parts.iter().map(|part| part.len()).sum();
    out.extend_from_slice(&u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes());
    for part in parts {
        out.extend_from_slice(part);
    }
}

/// Wraps the output of `write` in an envelope. `size` is a capacity hint.
fn wrap_in_envelope(
    api_version: &str,
    kind: &str,
    size: usize,
    write: impl FnOnce(&mut Writer) -> Result<(), skiff_json::Error>,
) -> Result<Bytes, Status> {
    let mut type_meta = Writer::default();
    type_meta.bytes(1, api_version.as_bytes());
    type_meta.bytes(2, kind.as_bytes());

    let build_header = |len: usize| {
        let type_meta = &type_meta.out;
        let raw = FieldHeader::of(2, len);
        [MAGIC, FieldHeader::of(1, type_meta.len()).as_slice(), type_meta, raw.as_slice()].concat()
    };

    // The header's size depends on the object's length, so reserve space and fill it in afterwards.
    let reserved = build_header(usize::MAX).len();
    let mut writer = Writer::default();
    writer.out.reserve(reserved + size + ENVELOPE_TRAILER.len());
    writer.out.resize(reserved, 0);
    write(&mut writer).map_err(|error| {
        Status::internal_error(format!("failed to encode {kind} as protobuf: {error}; request JSON instead"))
    })?;

    let mut out = writer.out;
    let header = build_header(out.len() - reserved);
    let start = reserved - header.len();
    out[start..reserved].copy_from_slice(&header);
    out.extend_from_slice(ENVELOPE_TRAILER);
    Ok(Bytes::from(out).slice(start..))
}
