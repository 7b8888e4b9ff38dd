//! Extracts the labels and fields of a stored object that label and field selectors can match.

use crate::storage::peek::peek;
use skiff_api::Kind;
use skiff_api::field_selector;
use skiff_api::field_selector::FieldSelector;
use skiff_objects::selector::LabelSelector;
use skiff_types::meta;

/// Pairs sorted by name. Empty fields are omitted, and a missing field reads as the empty string.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SelectorAttrs {
    pub labels: Vec<(String, String)>,
    pub fields: Vec<(String, String)>,
}

impl SelectorAttrs {
    /// Extracts the attributes from stored bytes in one pass. Invalid bytes have none.
    pub fn of(kind: &Kind, json: &[u8]) -> SelectorAttrs {
        let object = peek(json);
        let labels = meta::labels(&object).into_iter().flatten();
        let mut labels: Vec<_> =
            labels.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned()))).collect();
        labels.sort();

        let mut fields: Vec<_> = field_selector::of_kind(kind)
            .into_iter()
            .map(|field| (field.to_owned(), field_selector::field_of(kind, &object, field)))
            .filter(|(_, value)| !value.is_empty())
            .collect();
        fields.sort();

        SelectorAttrs { labels, fields }
    }

    pub fn matches_labels(&self, selector: &LabelSelector) -> bool {
        selector.matches_with(|name| find(&self.labels, name))
    }

    /// Whether the field selector matches. Name and namespace are ignored here and checked against the key.
    pub fn matches_fields(&self, selector: &FieldSelector) -> bool {
        let field_terms = selector.terms().iter().filter(|term| !field_selector::is_in_key(&term.field));
        field_terms
            .into_iter()
            .all(|term| (find(&self.fields, &term.field).unwrap_or_default() == term.value) != term.negated)
    }
}

/// The value of a name in sorted pairs.
pub fn find<'a, T: AsRef<str>>(pairs: &'a [(T, T)], name: &str) -> Option<&'a str> {
    let index = pairs.binary_search_by(|(key, _)| key.as_ref().cmp(name)).ok()?;
    Some(pairs[index].1.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_api::kinds;
    use skiff_json::{Value, json};

    fn attrs(group: &str, kind: &str, object: &Value) -> SelectorAttrs {
        let kind = kinds::by_kind(group, "v1", kind).expect("a kind");
        SelectorAttrs::of(&kind, object.to_string().as_bytes())
    }

    /// Attributes match selectors exactly as the objects do, for every selectable field of every kind.
    #[test]
    fn attrs_match_like_full_objects() {
        let objects = [
            (
                "",
                "Pod",
                json!({"metadata": {"labels": {"b": "2", "a": "1"}}, "spec": {"nodeName": "n1", "hostNetwork": true, "containers": [{"name": "c"}]},
                "status": {"phase": "Running", "podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}, {"ip": "::1"}]}}),
            ),
            ("", "Pod", json!({"metadata": {"labels": null}, "spec": {}})),
            (
                "",
                "Event",
                json!({"metadata": {}, "source": {"component": "a"}, "reportingComponent": "r", "involvedObject": {"name": "x", "uid": "u"}}),
            ),
            (
                "",
                "Event",
                json!({"metadata": {}, "deprecatedSource": {"component": "a"}, "reportingController": "r", "regarding": {"name": "x", "uid": "u"}}),
            ),
            ("batch", "Job", json!({"metadata": {"labels": {"a": "1"}}, "status": {"succeeded": 3}})),
            ("", "Node", json!({"metadata": {}, "spec": {"unschedulable": true}})),
            ("", "Secret", json!({"metadata": {}, "type": "Opaque", "data": {"metadata": "x", "type": "y"}})),
            ("", "ConfigMap", json!({"metadata": {"labels": {"a": ""}}, "data": {"labels": "x"}})),
        ];

        for (group, name, object) in objects {
            let kind = kinds::by_kind(group, "v1", name).expect("a kind");
            let attributes = attrs(group, name, &object);

            for field in field_selector::of_kind(&kind) {
                let value = field_selector::field_of(&kind, &object, field);
                for (text, expected) in
                    [(format!("{field}={}", value.replace(',', "\\,")), true), (format!("{field}=other"), false)]
                {
                    // Field names of the other version belong to another kind.
                    let Ok(selector) = FieldSelector::parse(&kind, &text) else { continue };
                    assert_eq!(attributes.matches_fields(&selector), expected, "{name} {text} {attributes:?}");
                    assert_eq!(selector.matches(&kind, &object), expected, "{name} {text}");
                }
            }

            for text in ["a=1", "a!=1", "a", "!a", "a in (1,2),b=2", "b notin (2)", "a="] {
                let selector = LabelSelector::parse(text).expect("a selector");
                let expected = selector.matches(object["metadata"]["labels"].as_object());
                assert_eq!(attributes.matches_labels(&selector), expected, "{name} {text} {attributes:?}");
            }
        }

        let kind = kinds::by_kind("", "v1", "ConfigMap").expect("a kind");
        let not_an_object = json!("no object").to_string();
        assert_eq!(SelectorAttrs::of(&kind, not_an_object.as_bytes()), SelectorAttrs::default());
    }
}
