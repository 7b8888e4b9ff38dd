//! Objects as their bytes: for whoever needs one whole, and for kinds whose objects are read seldom.

use crate::identity::Identity;
use crate::metadata::{JustMetadata, Labels, Metadata};
use crate::row::{Around, Row};
use bytes::Bytes;
use serde_json::Error;
use serde_json::value::{RawValue, to_raw_value};
use skiff_types::read::Decode;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;

/// An object that is kept as its JSON and read whenever somebody asks.
#[derive(Clone, Debug)]
pub struct Packed<T> {
    pub identity: Arc<Identity>,
    pub labels: Arc<Labels>,
    json: Bytes,
    of: PhantomData<fn() -> T>,
}

impl<T> Packed<T> {
    pub(crate) fn of(labels: Labels, Around { identity, bytes, shared }: Around<'_>) -> Self {
        let json = without(bytes, &["managedFields"]).unwrap_or_else(|_| Bytes::copy_from_slice(bytes));
        Packed { identity, labels: shared.labels.share(labels), json, of: PhantomData }
    }

    /// What [`Packed::read`] reads; whoever takes it has the same bytes.
    pub fn json(&self) -> Bytes {
        self.json.clone()
    }
}

impl<T: Decode + Default> Packed<T> {
    /// The whole object, but for who wrote which field of it.
    pub fn read(&self) -> T {
        // Its metadata was read of the same bytes: they are an object.
        T::decode(&self.json).unwrap_or_default()
    }
}

impl<T> Row for Packed<T> {
    type Json = JustMetadata;

    fn metadata(json: &mut JustMetadata) -> Metadata {
        std::mem::take(&mut json.metadata)
    }

    fn new(_: JustMetadata, rest: Metadata, around: Around<'_>) -> Self {
        Packed::of(rest.labels, around)
    }
}

type Fields<'j> = BTreeMap<String, &'j RawValue>;

/// An object's JSON without some fields of its metadata; everything else stays as it is written.
///
/// # Errors
/// It is no JSON object.
pub fn without(json: &[u8], fields: &[&str]) -> Result<Bytes, Error> {
    let mut object: Fields<'_> = serde_json::from_slice(json)?;
    let Some(metadata) = object.get("metadata") else { return Ok(Bytes::copy_from_slice(json)) };
    let mut metadata: Fields<'_> = serde_json::from_str(metadata.get())?;
    metadata.retain(|field, _| !fields.contains(&field.as_str()));
    let metadata = to_raw_value(&metadata)?;
    object.insert("metadata".into(), &metadata);
    // No byte more than needed: it is kept.
    Ok(serde_json::to_vec(&object)?.into_boxed_slice().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_else_changes() {
        let check = |json: &str, expect: Option<&str>| {
            let left = without(json.as_bytes(), &["managedFields", "x"])
                .ok()
                .map(|json| String::from_utf8(json.to_vec()).unwrap());
            assert_eq!(left.as_deref(), expect, "{json}");
        };
        check(
            r#"{"metadata":{"managedFields":[{"a":1}],"name":"n","x":null},"n":1e400}"#,
            Some(r#"{"metadata":{"name":"n"},"n":1e400}"#),
        );
        check(
            r#"{"metadata":{},"data":{"x":"\u00e9 \"managedFields\""}}"#,
            Some(r#"{"data":{"x":"\u00e9 \"managedFields\""},"metadata":{}}"#),
        );
        check(r#"{"x":1}"#, Some(r#"{"x":1}"#));
        check("[1]", None);
        check("{", None);
    }
}
