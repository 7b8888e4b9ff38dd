//! Builds the paths and query strings of requests.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Everything except the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Percent-encodes a path segment or a query value.
pub fn encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Builds `?a=b&c=d` from the pairs whose value is not empty, or an empty string if there is none.
pub fn query(pairs: &[(&str, &str)]) -> String {
    let mut query = String::new();
    for (key, value) in pairs.iter().filter(|(_, value)| !value.is_empty()) {
        query.push(if query.is_empty() { '?' } else { '&' });
        query.push_str(&format!("{key}={}", encode(value)));
    }
    query
}

/// The path of a resource. An empty namespace stands for all, or for a cluster-scoped resource.
pub fn collection(api_version: &str, plural: &str, namespace: &str) -> String {
    let root = if api_version.contains('/') { "apis" } else { "api" };
    match namespace {
        "" => format!("/{root}/{api_version}/{plural}"),
        _ => format!("/{root}/{api_version}/namespaces/{}/{plural}", encode(namespace)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_stay_inside_their_segment_or_parameter() {
        assert_eq!(collection("v1", "nodes", ""), "/api/v1/nodes");
        assert_eq!(collection("batch/v1", "jobs", "a/b?"), "/apis/batch/v1/namespaces/a%2Fb%3F/jobs");
        assert_eq!(query(&[("a", ""), ("b", "x=1&y"), ("c", "web-1.2")]), "?b=x%3D1%26y&c=web-1.2");
        assert_eq!(query(&[("a", "")]), "");
    }
}
