//! The stored encoding of objects, which is spliced into responses without decoding.
//!
//! An object is stored as JSON that begins with `{"kind":...,"apiVersion":...,"metadata":{`. Its resourceVersion is not
//! stored, because it is the key's revision. A response inserts `"resourceVersion":"N",` after that brace. List items
//! omit kind and apiVersion, so they begin at `"metadata"`.

use bytes::Bytes;
use skiff_json::{Map, Value, write_string};
use skiff_store::{KeyValue, Revision};

const METADATA: &[u8] = b"\"metadata\":{";

/// An object as it is in the store.
#[derive(Clone, Debug)]
pub struct Stored {
    pub bytes: Bytes,
    /// Its resourceVersion, or 0 if it is not stored (the result of a dry run).
    pub revision: Revision,
}

impl Stored {
    pub fn of(kv: &KeyValue) -> Self {
        Stored { bytes: kv.value.clone(), revision: kv.mod_revision }
    }

    /// The value of `kv` with `revision` as its resourceVersion, for watch events.
    pub fn at(kv: &KeyValue, revision: Revision) -> Self {
        Stored { bytes: kv.value.clone(), revision }
    }

    /// Encodes an object with the given kind and apiVersion, and without its resourceVersion.
    pub fn encode(object: &Value, kind: &str, api_version: &str) -> Bytes {
        let empty = Map::new();
        let object = object.as_object().unwrap_or(&empty);
        let mut out = Vec::with_capacity(8192);
        out.extend_from_slice(b"{\"kind\":");
        write_string(&mut out, kind);
        out.extend_from_slice(b",\"apiVersion\":");
        write_string(&mut out, api_version);

        out.extend_from_slice(b",\"metadata\":{");
        let mut is_first = true;
        if let Some(metadata) = object.get("metadata").and_then(Value::as_object) {
            for (key, value) in
                metadata.iter().filter(|(key, _)| !matches!(key.as_str(), "resourceVersion" | "selfLink"))
            {
                write_field(&mut out, key, value, &mut is_first);
            }
        }
        out.push(b'}');

        is_first = false;
        for (key, value) in object.iter().filter(|(key, _)| !matches!(key.as_str(), "kind" | "apiVersion" | "metadata"))
        {
            write_field(&mut out, key, value, &mut is_first);
        }
        out.push(b'}');

        Bytes::copy_from_slice(&out)
    }

    /// The object, with its resourceVersion. Bytes that are not JSON are logged, and decode to an object with empty
    /// metadata.
    pub fn decode(&self) -> Value {
        let mut value: Value = skiff_objects::size::parse_stored(&self.bytes).unwrap_or_else(|error| {
            tracing::error!(revision = self.revision, %error, "a stored object is not valid JSON");
            skiff_json::json!({"metadata": {}})
        });
        if self.revision != 0
            && let Some(metadata) = value.get_mut("metadata").and_then(Value::as_object_mut)
        {
            metadata.set("resourceVersion", Value::from(self.revision.to_string()));
        }
        value
    }

    /// The stored apiVersion (`v1`, `apps/v1`), read from the start of the bytes.
    pub fn api_version(&self) -> Option<&str> {
        let head = std::str::from_utf8(&self.bytes[..self.metadata_offset()?]).ok()?;
        let (_, version) = head.split_once("\"apiVersion\":\"")?;
        version.split('"').next()
    }

    /// The offset of `"metadata":{`. Kind and apiVersion precede it and cannot contain these bytes unescaped.
    fn metadata_offset(&self) -> Option<usize> {
        self.bytes.windows(METADATA.len()).position(|window| window == METADATA)
    }

    /// Appends the object as JSON. Without `has_type`, kind and apiVersion are left out, as in built-in lists.
    pub fn write_to(&self, out: &mut Vec<u8>, has_type: bool) {
        let Some(metadata_start) = self.metadata_offset() else {
            out.extend_from_slice(&self.bytes);
            return;
        };
        if has_type {
            out.extend_from_slice(&self.bytes[..metadata_start]);
        } else {
            out.push(b'{');
        }

        let fields_start = metadata_start + METADATA.len();
        out.extend_from_slice(METADATA);
        if self.revision != 0 {
            out.extend_from_slice(b"\"resourceVersion\":\"");
            Value::from(self.revision).write_to(out);
            out.push(b'"');
            if self.bytes.get(fields_start) != Some(&b'}') {
                out.push(b',');
            }
        }
        out.extend_from_slice(&self.bytes[fields_start..]);
    }

    /// The object as `application/json`.
    pub fn to_json(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.bytes.len() + 40);
        self.write_to(&mut out, true);
        out
    }
}

fn write_field(out: &mut Vec<u8>, key: &str, value: &Value, is_first: &mut bool) {
    if !std::mem::take(is_first) {
        out.push(b',');
    }
    write_string(out, key);
    out.push(b':');
    value.write_to(out);
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn the_revision_is_spliced_in() {
        let object = json!({"apiVersion": "x", "metadata": {"name": "a", "resourceVersion": "9"}, "data": {"k": "v"}});
        let bytes = Stored::encode(&object, "ConfigMap", "v1");
        let plain = r#"{"kind":"ConfigMap","apiVersion":"v1","metadata":{"name":"a"},"data":{"k":"v"}}"#;

        assert_eq!(bytes, plain.as_bytes());
        let stored = Stored { bytes, revision: 17 };
        let expected =
            r#"{"kind":"ConfigMap","apiVersion":"v1","metadata":{"resourceVersion":"17","name":"a"},"data":{"k":"v"}}"#;
        assert_eq!(String::from_utf8(stored.to_json()).unwrap(), expected);

        let mut item = Vec::new();
        stored.write_to(&mut item, false);
        assert_eq!(item, br#"{"metadata":{"resourceVersion":"17","name":"a"},"data":{"k":"v"}}"#);
        assert_eq!(stored.decode()["metadata"]["resourceVersion"], "17");
        assert_eq!(stored.api_version(), Some("v1"));
    }

    #[test]
    fn empty_metadata_stays_well_formed() {
        let stored = Stored { bytes: Stored::encode(&json!({}), "K", "v1"), revision: 3 };
        assert_eq!(stored.to_json(), br#"{"kind":"K","apiVersion":"v1","metadata":{"resourceVersion":"3"}}"#);
    }
}
