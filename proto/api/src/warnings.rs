//! Collects the API warnings (`Warning` headers) for a create or update request from the kind's rules.

use crate::common::no_effect::PREFIX;
use crate::registry::Kind;
use skiff_json::Value;
use std::collections::HashSet;

/// Warnings for `new`. On update, omits those that `old` already had.
pub fn of(kind: &Kind, new: &Value, old: Option<&Value>) -> Vec<String> {
    if old.is_some_and(|old| kind.rules.has_same_warnings(new, old)) {
        return Vec::new();
    }
    let warnings = collect_warnings(kind, new);
    match old {
        Some(old) if !warnings.is_empty() => {
            let old_warnings: HashSet<String> = collect_warnings(kind, old).into_iter().collect();
            warnings.into_iter().filter(|text| is_always_sent(text) || !old_warnings.contains(text)).collect()
        }
        _ => warnings,
    }
}

/// Whether a warning is repeated on every write, not only the first.
fn is_always_sent(text: &str) -> bool {
    text.starts_with("v1 ")
}

/// The warning sent with every response for a kind, including reads.
pub fn of_kind(kind: &Kind) -> Option<&str> {
    kind.rules.deprecation()
}

fn collect_warnings(kind: &Kind, object: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    kind.rules.warnings(&mut warnings, object);
    warnings
}

/// Warnings for unimplemented fields in a write of `object`. `subresource` is empty for the main resource.
pub fn no_effect_warnings(kind: &Kind, subresource: &str, object: &Value) -> Vec<String> {
    let mut warnings: Vec<String> = Vec::new();
    kind.rules.no_effect_warnings(&mut warnings, subresource, object);
    warnings.into_iter().map(|text| format!("{PREFIX}{text}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds;
    use skiff_json::json;

    #[test]
    fn warns_only_about_new_problems() {
        let pods = kinds::by_resource("", "v1", "pods").expect("pods");
        let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c",
            "env": [{"name": "a", "value": "1"}, {"name": "a", "value": "2"}],
            "ports": [{"containerPort": 80, "protocol": "TCP"}, {"containerPort": 80, "protocol": "TCP"}],
            "resources": {"requests": {"memory": "1500m"}}}]}});
        let expected = [
            "spec.containers[0].resources.requests[memory]: fractional byte value \"1500m\" is invalid, must be an integer",
            "spec.containers[0].env[1]: hides previous definition of \"a\", which may be dropped when using apply",
            "spec.containers[0].ports[1]: duplicate port definition with spec.containers[0].ports[0]",
        ];

        assert_eq!(of(&pods, &pod, None), expected);
        assert!(of(&pods, &pod, Some(&pod)).is_empty(), "an update warns only about new problems");

        let plain = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c"}]}});
        assert!(of(&pods, &plain, None).is_empty());
    }

    #[test]
    fn warns_about_names_too_long_for_label() {
        let sets = kinds::by_resource("apps", "v1", "statefulsets").expect("sets");
        for (length, expected) in [(52, 0), (53, 1)] {
            let set = json!({"metadata": {"name": "a".repeat(length)}, "spec": {}});
            assert_eq!(of(&sets, &set, None).len(), expected, "{length}");
        }
    }
}
