//! Which writes a webhook or a policy is for: rules of resources, and selectors of namespaces and objects.
//!
//! Source: Kubernetes API reference, `RuleWithOperations`, `NamedRuleWithOperations`, `MatchResources`; documentation, "Dynamic Admission Control".

use crate::kinds::{Kind, Registry};
use crate::meta;
use crate::selector::LabelSelector;
use serde_json::Value;
use std::sync::Arc;

/// A request as rules see it.
#[derive(Clone, Debug)]
pub struct Asked<'a> {
    /// `CREATE`, `UPDATE`, `DELETE` or `CONNECT`.
    pub operation: &'a str,
    pub kind: &'a Arc<Kind>,
    /// Empty for the object itself.
    pub subresource: &'a str,
    /// Empty for the cluster's scope; for a Namespace its own name.
    pub namespace: &'a str,
    /// Empty where the name is still to be drawn.
    pub name: &'a str,
}

impl Asked<'_> {
    /// Whether this is a write to who judges writes: no webhook and no policy is ever asked about those, so that a wrong one can be mended.
    pub fn is_exempt(&self) -> bool {
        self.kind.group == "admissionregistration.k8s.io"
    }

    fn is_of_a_namespace(&self) -> bool {
        self.kind.namespaced && !self.namespace.is_empty()
    }
}

/// The kind by which one of the rules covers the request, in whose form the object is to be shown; None where no rule does.
///
/// With the match policy `Equivalent`, which is the default, a rule for one version covers the same object written by another.
pub fn covered(rules: &[Value], match_policy: &str, asked: &Asked<'_>, kinds: &Registry) -> Option<Arc<Kind>> {
    let is_covered = |kind: &Kind| rules.iter().any(|rule| covers(rule, asked, kind));
    if is_covered(asked.kind) {
        return Some(asked.kind.clone());
    }
    if match_policy == "Exact" || rules.is_empty() {
        return None;
    }
    let same = |kind: &&Arc<Kind>| kind.store_resource() == asked.kind.store_resource() && is_covered(kind);
    kinds.served().iter().find(same).cloned()
}

/// Whether one rule covers the request as if it were written by `kind`.
fn covers(rule: &Value, asked: &Asked<'_>, kind: &Kind) -> bool {
    let has = |list: &str, word: &str| meta::list_at(rule, &[list]).iter().any(|one| one == "*" || one == word);
    let names = meta::list_at(rule, &["resourceNames"]);
    let is_in_scope = match meta::str_at(rule, &["scope"]) {
        "Namespaced" => asked.is_of_a_namespace(),
        "Cluster" => !asked.is_of_a_namespace(),
        _ => true,
    };
    let resources = meta::list_at(rule, &["resources"]).iter().filter_map(Value::as_str);
    let is_resource = |pattern: &str| {
        let (resource, subresource) = pattern.split_once('/').unwrap_or((pattern, ""));
        (resource == "*" || resource == kind.plural) && (subresource == "*" || subresource == asked.subresource)
    };
    is_in_scope
        && has("operations", asked.operation)
        && has("apiGroups", &kind.group)
        && has("apiVersions", &kind.version)
        && resources.into_iter().any(is_resource)
        && (names.is_empty() || names.iter().any(|name| name == asked.name))
}

/// Whether a selector, as it stands in an object, selects an object by its labels; one that is absent or empty selects everything, one that cannot
/// be read nothing.
pub fn selects(selector: &Value, object: &Value) -> bool {
    if is_everything(selector) {
        return true;
    }
    LabelSelector::from_json(selector).is_ok_and(|selector| selector.matches(meta::labels(object)))
}

/// Whether the selector leaves nothing out, so that the labels need not be looked up.
pub fn is_everything(selector: &Value) -> bool {
    ["matchLabels", "matchExpressions"].iter().all(|key| match &selector[*key] {
        Value::Object(map) => map.is_empty(),
        Value::Array(list) => list.is_empty(),
        _ => true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn which_rule_covers_which_write() {
        let kinds = Registry::new([
            Kind::new("apps", "v1", "Deployment"),
            Kind::new("apps", "v1beta2", "Deployment"),
            Kind::new("", "v1", "Namespace").cluster(),
        ]);
        let check = |rule: Value, policy: &str, asked: (&str, &str, &str), expect: Option<&str>| {
            let (operation, resource, namespace) = asked;
            let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
            let (group, version) = if resource == "namespaces" { ("", "v1") } else { ("apps", "v1") };
            let kind = kinds.by_resource(group, version, resource).expect("a kind of this test");
            let asked = Asked { operation, kind: &kind, subresource, namespace, name: "web" };
            let found = covered(std::slice::from_ref(&rule), policy, &asked, &kinds);
            assert_eq!(found.map(|kind| kind.api_version()).as_deref(), expect, "{rule} {asked:?}");
        };
        let rule = |operations: &str, version: &str, resources: &str, more: Value| {
            let mut rule = json!({"operations": [operations], "apiGroups": ["*"], "apiVersions": [version], "resources": [resources]});
            more.as_object().into_iter().flatten().for_each(|(key, value)| rule[key] = value.clone());
            rule
        };
        let create = ("CREATE", "deployments", "shop");
        check(rule("*", "*", "*", json!({})), "Exact", create, Some("apps/v1"));
        check(rule("CREATE", "v1", "deployments", json!({})), "Exact", create, Some("apps/v1"));
        check(rule("UPDATE", "v1", "deployments", json!({})), "Exact", create, None);
        check(rule("CREATE", "v1", "pods", json!({})), "Equivalent", create, None);
        // By another version.
        check(rule("CREATE", "v1beta2", "deployments", json!({})), "Exact", create, None);
        check(rule("CREATE", "v1beta2", "deployments", json!({})), "Equivalent", create, Some("apps/v1beta2"));
        check(rule("CREATE", "v1beta2", "deployments", json!({})), "", create, Some("apps/v1beta2"));
        // Paths below the object are named by themselves.
        let scale = ("UPDATE", "deployments/scale", "shop");
        check(rule("UPDATE", "*", "*", json!({})), "", scale, None);
        check(rule("UPDATE", "*", "*/*", json!({})), "", scale, Some("apps/v1"));
        check(rule("UPDATE", "*", "*/scale", json!({})), "", scale, Some("apps/v1"));
        check(rule("UPDATE", "*", "deployments/*", json!({})), "", scale, Some("apps/v1"));
        check(rule("UPDATE", "*", "deployments/status", json!({})), "", scale, None);
        check(rule("CREATE", "*", "deployments/*", json!({})), "", create, Some("apps/v1"));
        // Scopes: a namespace is of the cluster's.
        let namespace = ("CREATE", "namespaces", "shop");
        check(rule("*", "*", "*", json!({"scope": "Cluster"})), "", create, None);
        check(rule("*", "*", "*", json!({"scope": "Namespaced"})), "", create, Some("apps/v1"));
        check(rule("*", "*", "*", json!({"scope": "Cluster"})), "", namespace, Some("v1"));
        check(rule("*", "*", "*", json!({"scope": "Namespaced"})), "", namespace, None);
        check(rule("*", "*", "*", json!({"scope": "*"})), "", namespace, Some("v1"));
        // Names, in policies.
        check(rule("*", "*", "*", json!({"resourceNames": ["web"]})), "", create, Some("apps/v1"));
        check(rule("*", "*", "*", json!({"resourceNames": ["db"]})), "", create, None);
    }

    #[test]
    fn what_a_selector_selects() {
        let object = json!({"metadata": {"labels": {"tier": "web"}}});
        let check = |selector: Value, expect: bool| assert_eq!(selects(&selector, &object), expect, "{selector}");
        check(Value::Null, true);
        check(json!({}), true);
        check(json!({"matchLabels": {}}), true);
        check(json!({"matchLabels": {"tier": "web"}}), true);
        check(json!({"matchLabels": {"tier": "db"}}), false);
        check(json!({"matchExpressions": [{"key": "skip", "operator": "DoesNotExist"}]}), true);
        check(json!({"matchExpressions": [{"key": "tier", "operator": "Sometimes"}]}), false);
    }
}
