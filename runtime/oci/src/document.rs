//! Size-limited JSON decoding of untrusted manifests, indexes and configurations. Each `{},` becomes a descriptor,
//! which takes fifty times as much memory.

use serde::de::DeserializeOwned;

/// Size limit for manifests and configurations, which are read into memory.
pub const DOCUMENT_BYTES_MAX: u64 = 8 << 20;
/// Maximum number of objects and arrays: enough for an index of 20,000 entries, each with a platform and annotations.
const CONTAINERS_MAX: usize = 60_000;
/// Maximum number of quotes and commas.
const DELIMITERS_MAX: usize = 600_000;

/// Decodes a document, using at most about 30 MB.
///
/// # Errors
/// The document is malformed or has too many elements.
pub fn decode<T: DeserializeOwned>(text: &[u8]) -> Result<T, String> {
    let count = |marks: &[u8]| text.iter().filter(|byte| marks.contains(byte)).count();
    if count(b"{[") > CONTAINERS_MAX || count(b"\",") > DELIMITERS_MAX {
        return Err(format!("it has more than {CONTAINERS_MAX} objects and lists, or too many values"));
    }
    serde_json::from_slice(text).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::Manifest;

    #[test]
    fn a_document_has_a_bounded_number_of_parts() {
        let check = |entry: &str, count: usize, expected: bool| {
            let text = format!(r#"{{"manifests":[{}]}}"#, vec![entry; count].join(","));
            assert_eq!(decode::<Manifest>(text.as_bytes()).is_ok(), expected, "{count} of {entry}");
        };

        let entry = r#"{"mediaType":"m","digest":"d","size":1,"platform":{"os":"linux","architecture":"amd64"}}"#;
        check(entry, 20_000, true);
        check("{}", 70_000, false);
        check("[]", 70_000, false);
        check(r#"{"annotations":{"a":"","b":"","c":"","d":"","e":"","f":""}}"#, 25_000, false);
    }
}
