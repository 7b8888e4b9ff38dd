//! Label and node selector requirements in a compact, normalized form, so that equivalent selectors compare equal.

use k8s_openapi::api::core::v1::{NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use std::collections::BTreeMap;

pub type Labels = BTreeMap<String, String>;

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Requirement {
    key: String,
    test: Test,
}

/// Values are sorted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Test {
    In(Vec<String>),
    NotIn(Vec<String>),
    Exists,
    DoesNotExist,
    Gt(i64),
    Lt(i64),
    /// An unknown operator or non-numeric bound, which matches nothing.
    Never,
}

impl Requirement {
    fn new(key: &str, operator: &str, values: Option<&Vec<String>>) -> Self {
        let mut values = values.cloned().unwrap_or_default();
        values.sort();
        values.dedup();

        let bound = || values.first().and_then(|value| value.parse().ok());
        let test = match operator {
            "Gt" => bound().map_or(Test::Never, Test::Gt),
            "Lt" => bound().map_or(Test::Never, Test::Lt),
            "In" => Test::In(values),
            "NotIn" => Test::NotIn(values),
            "Exists" => Test::Exists,
            "DoesNotExist" => Test::DoesNotExist,
            _ => Test::Never,
        };
        Requirement { key: key.to_owned(), test }
    }

    fn matches_value(&self, value: Option<&str>) -> bool {
        let is_listed = |values: &[String]| value.is_some_and(|value| values.iter().any(|listed| listed == value));
        let number = || value.and_then(|value| value.parse::<i64>().ok());
        match &self.test {
            Test::In(values) => is_listed(values),
            Test::NotIn(values) => !is_listed(values),
            Test::Exists => value.is_some(),
            Test::DoesNotExist => value.is_none(),
            Test::Gt(bound) => number().is_some_and(|number| number > *bound),
            Test::Lt(bound) => number().is_some_and(|number| number < *bound),
            Test::Never => false,
        }
    }
}

/// A conjunction of requirements. An empty one matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Selector(Vec<Requirement>);

impl Selector {
    /// Builds a selector, adding the pod's own label values for the keys in `match_keys` and `mismatch_keys`.
    /// Keys that the pod lacks are skipped (Kubernetes API reference, `matchLabelKeys`, `mismatchLabelKeys`).
    pub fn of(
        selector: &LabelSelector,
        pod_labels: &Labels,
        match_keys: Option<&Vec<String>>,
        mismatch_keys: Option<&Vec<String>>,
    ) -> Self {
        let pairs = selector.match_labels.iter().flatten();
        let exact = |key: &str, operator, value: &String| Requirement::new(key, operator, Some(&vec![value.clone()]));
        let mut requirements: Vec<_> = pairs.map(|(key, value)| exact(key, "In", value)).collect();

        let expressions = selector.match_expressions.iter().flatten();
        requirements.extend(
            expressions
                .map(|expression| Requirement::new(&expression.key, &expression.operator, expression.values.as_ref())),
        );
        for (keys, operator) in [(match_keys, "In"), (mismatch_keys, "NotIn")] {
            let keys = keys.into_iter().flatten();
            requirements.extend(keys.filter_map(|key| Some(exact(key, operator, pod_labels.get(key)?))));
        }

        requirements.sort();
        requirements.dedup();
        Selector(requirements)
    }

    pub fn matches(&self, labels: &Labels) -> bool {
        self.0.iter().all(|requirement| requirement.matches_value(labels.get(&requirement.key).map(String::as_str)))
    }

    /// The label pairs that every match must have, for index lookups.
    pub fn exact_pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().filter_map(|requirement| match &requirement.test {
            Test::In(values) if values.len() == 1 => Some((requirement.key.as_str(), values[0].as_str())),
            _ => None,
        })
    }
}

/// A term of a node affinity: labels and the name. An empty one matches no node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NodeTerm {
    labels: Vec<Requirement>,
    name: Vec<Requirement>,
}

impl NodeTerm {
    pub fn of(term: &NodeSelectorTerm) -> Self {
        let read = |requirements: &Option<Vec<NodeSelectorRequirement>>| -> Vec<_> {
            requirements
                .iter()
                .flatten()
                .map(|requirement| {
                    Requirement::new(&requirement.key, &requirement.operator, requirement.values.as_ref())
                })
                .collect()
        };
        NodeTerm { labels: read(&term.match_expressions), name: read(&term.match_fields) }
    }

    pub fn matches(&self, name: &str, labels: &Labels) -> bool {
        let has_requirements = !self.labels.is_empty() || !self.name.is_empty();
        has_requirements
            && self
                .labels
                .iter()
                .all(|requirement| requirement.matches_value(labels.get(&requirement.key).map(String::as_str)))
            && self
                .name
                .iter()
                .all(|requirement| requirement.matches_value((requirement.key == "metadata.name").then_some(name)))
    }

    /// The only names that can match, if the term lists them, as DaemonSet pods do.
    pub fn names(&self) -> Option<&[String]> {
        self.name.iter().find_map(|requirement| match &requirement.test {
            Test::In(values) if requirement.key == "metadata.name" => Some(values.as_slice()),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::{Value, json};

    #[test]
    fn each_operator_matches_its_values() {
        for (operator, values, label_value, expected) in [
            ("In", json!(["a", "b"]), Some("b"), true),
            ("In", json!(["a", "b"]), None, false),
            ("NotIn", json!(["a"]), Some("a"), false),
            ("NotIn", json!(["a"]), None, true),
            ("Exists", json!([]), Some(""), true),
            ("DoesNotExist", json!([]), None, true),
            ("Gt", json!(["3"]), Some("4"), true),
            ("Gt", json!(["3"]), Some("3"), false),
            ("Lt", json!(["3"]), Some("2"), true),
            ("Lt", json!(["3"]), Some("x"), false),
            ("Gt", json!(["x"]), Some("4"), false),
            ("Like", json!(["a"]), Some("a"), false),
        ] {
            let values: Vec<String> = skiff_json::from_value(values.clone()).unwrap();
            let requirement = Requirement::new("k", operator, Some(&values));
            assert_eq!(requirement.matches_value(label_value), expected, "{label_value:?} {operator} {values:?}");
        }
    }

    #[test]
    fn selectors_honour_match_and_mismatch_label_keys() {
        let labels = |value: Value| skiff_json::from_value::<Labels>(value).unwrap();
        let own_labels = labels(json!({"app": "a", "rev": "2"}));
        let check =
            |selector: Value, match_keys: &[&str], mismatch_keys: &[&str], other_labels: Value, expected: bool| {
                let parsed: LabelSelector = skiff_json::from_value(selector.clone()).unwrap();
                let keys = |k: &[&str]| k.iter().map(|k| (*k).to_owned()).collect::<Vec<_>>();
                let combined = Selector::of(&parsed, &own_labels, Some(&keys(match_keys)), Some(&keys(mismatch_keys)));
                assert_eq!(
                    combined.matches(&labels(other_labels.clone())),
                    expected,
                    "{selector} {match_keys:?} {mismatch_keys:?} {other_labels}"
                );
            };

        check(json!({}), &[], &[], json!({"x": "y"}), true);
        check(json!({"matchLabels": {"app": "a"}}), &[], &[], json!({"app": "a"}), true);
        check(json!({"matchLabels": {"app": "a"}}), &["rev"], &[], json!({"app": "a", "rev": "1"}), false);
        check(json!({"matchLabels": {"app": "a"}}), &["rev"], &[], json!({"app": "a", "rev": "2"}), true);
        check(json!({"matchLabels": {"app": "a"}}), &["absent"], &[], json!({"app": "a"}), true);
        check(json!({"matchLabels": {"app": "a"}}), &[], &["rev"], json!({"app": "a", "rev": "2"}), false);
        check(
            json!({"matchExpressions": [{"key": "app", "operator": "Exists"}]}),
            &[],
            &["rev"],
            json!({"app": "b"}),
            true,
        );
    }
}
