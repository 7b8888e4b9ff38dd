//! `Packed`: an API object cached as serialized JSON, for kinds that are needed in full or read rarely.

use crate::identity::Identity;
use crate::metadata::{Labels, Metadata, MetadataOnly};
use crate::row::{Row, RowContext};
use bytes::Bytes;
use skiff_json::Error;
use skiff_json::{RawValue, Value, to_raw_value};
use skiff_types::read::Decode;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;

/// An object stored as JSON and decoded on each read.
#[derive(Clone, Debug)]
pub struct Packed<T> {
    pub identity: Arc<Identity>,
    pub labels: Arc<Labels>,
    json: Bytes,
    object_type: PhantomData<fn() -> T>,
}

impl<T> Packed<T> {
    pub(crate) fn of(labels: Labels, RowContext { identity, bytes, shared }: RowContext<'_>) -> Self {
        let json = without_metadata_fields(bytes, &["managedFields"]).unwrap_or_else(|_| Bytes::copy_from_slice(bytes));
        Packed { identity, labels: shared.labels.intern(labels), json, object_type: PhantomData }
    }

    /// The JSON that [`Packed::read`] decodes, shared without copying.
    pub fn json(&self) -> Bytes {
        self.json.clone()
    }
}

impl<T: Decode + Default> Packed<T> {
    /// The full object, without `managedFields`.
    pub fn read(&self) -> T {
        // The bytes are a JSON object, because the metadata was decoded from them.
        T::decode(&self.json).unwrap_or_default()
    }
}

impl<T> Row for Packed<T> {
    type Json = MetadataOnly;

    fn metadata(json: &mut MetadataOnly) -> Metadata {
        std::mem::take(&mut json.metadata)
    }

    fn new(_: MetadataOnly, metadata: Metadata, context: RowContext<'_>) -> Self {
        Packed::of(metadata.labels, context)
    }
}

type Fields<'j> = BTreeMap<String, &'j RawValue>;

/// Removes metadata fields from an object's JSON and leaves the rest unchanged.
///
/// # Errors
/// The input is not a JSON object.
pub fn without_metadata_fields(json: &[u8], fields: &[&str]) -> Result<Bytes, Error> {
    // Stored objects are compact. Only their first two levels are parsed.
    if let Some(Value::Object(mut object)) = skiff_json::parse_lazily(json) {
        if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
            metadata.retain(|field, _| !fields.contains(&field.as_str()));
        }
        let mut output = Vec::with_capacity(json.len());
        Value::Object(object).write_to(&mut output);
        return Ok(Bytes::copy_from_slice(&output));
    }

    let mut object: Fields<'_> = skiff_json::from_slice(json)?;
    let Some(metadata) = object.get("metadata") else { return Ok(Bytes::copy_from_slice(json)) };
    let mut metadata: Fields<'_> = skiff_json::from_str(metadata.get())?;
    metadata.retain(|field, _| !fields.contains(&field.as_str()));
    let metadata = to_raw_value(&metadata)?;
    object.insert("metadata".into(), &metadata);

    // Shrink to fit, because the bytes are cached.
    Ok(skiff_json::to_vec(&object)?.into_boxed_slice().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_the_listed_metadata_fields() {
        let check = |json: &str, expected: Option<&str>| {
            let stripped = without_metadata_fields(json.as_bytes(), &["managedFields", "x"])
                .ok()
                .map(|json| String::from_utf8(json.to_vec()).unwrap());
            assert_eq!(stripped.as_deref(), expected, "{json}");
        };

        check(
            r#"{"metadata":{"managedFields":[{"a":1}],"name":"n","x":null},"n":1e400}"#,
            Some(r#"{"metadata":{"name":"n"},"n":1e400}"#),
        );
        check(
            r#"{"metadata":{},"data":{"x":"\u00e9 \"managedFields\""}}"#,
            Some(r#"{"metadata":{},"data":{"x":"\u00e9 \"managedFields\""}}"#),
        );
        check(r#"{"x":1}"#, Some(r#"{"x":1}"#));
        check("[1]", None);
        check("{", None);
    }
}
