//! Matches requests against the resource rules and the namespace and object selectors of webhooks and policies.
//!
//! Source: Kubernetes API reference, `RuleWithOperations`, `NamedRuleWithOperations`, `MatchResources`; documentation,
//! "Dynamic Admission Control".

use crate::registry::{Kind, Registry};
use skiff_json::Value;
use skiff_objects::selector::LabelSelector;
use skiff_types::meta;
use std::sync::Arc;

/// The request attributes that rules match on.
#[derive(Clone, Debug)]
pub struct AdmissionAttributes<'a> {
    /// `CREATE`, `UPDATE`, `DELETE` or `CONNECT`.
    pub operation: &'a str,
    pub kind: &'a Arc<Kind>,
    /// Empty for the object itself.
    pub subresource: &'a str,
    /// Empty for cluster scope. For a Namespace, its own name.
    pub namespace: &'a str,
    /// Empty if the name is yet to be generated.
    pub name: &'a str,
}

impl AdmissionAttributes<'_> {
    /// Whether this writes admission configuration. Such writes bypass webhooks and policies, so that a broken one can
    /// be fixed.
    pub fn is_exempt(&self) -> bool {
        self.kind.group == "admissionregistration.k8s.io"
    }

    fn is_namespaced(&self) -> bool {
        self.kind.namespaced && !self.namespace.is_empty()
    }
}

/// The kind under which a rule matches the request, and in which the object must be presented. `None` if no rule
/// matches.
///
/// With the default match policy `Equivalent`, a rule for one version also matches the object's other versions.
pub fn matching_kind(
    rules: &[Value],
    match_policy: &str,
    attributes: &AdmissionAttributes<'_>,
    kinds: &Registry,
) -> Option<Arc<Kind>> {
    let is_covered = |kind: &Kind| rules.iter().any(|rule| covers(rule, attributes, kind));
    if is_covered(attributes.kind) {
        return Some(attributes.kind.clone());
    }
    if match_policy == "Exact" || rules.is_empty() {
        return None;
    }
    let is_equivalent =
        |kind: &&Arc<Kind>| kind.store_resource() == attributes.kind.store_resource() && is_covered(kind);
    kinds.served().iter().find(is_equivalent).cloned()
}

/// Whether a rule matches the request, treated as a request for `kind`.
fn covers(rule: &Value, attributes: &AdmissionAttributes<'_>, kind: &Kind) -> bool {
    let rule_lists =
        |list: &str, value: &str| meta::list_at(rule, &[list]).iter().any(|entry| entry == "*" || entry == value);
    let names = meta::list_at(rule, &["resourceNames"]);
    let is_in_scope = match meta::str_at(rule, &["scope"]) {
        "Namespaced" => attributes.is_namespaced(),
        "Cluster" => !attributes.is_namespaced(),
        _ => true,
    };
    let resources = meta::list_at(rule, &["resources"]).iter().filter_map(Value::as_str);
    let is_resource = |pattern: &str| {
        let (resource, subresource) = pattern.split_once('/').unwrap_or((pattern, ""));
        (resource == "*" || resource == kind.plural) && (subresource == "*" || subresource == attributes.subresource)
    };

    is_in_scope
        && rule_lists("operations", attributes.operation)
        && rule_lists("apiGroups", &kind.group)
        && rule_lists("apiVersions", &kind.version)
        && resources.into_iter().any(is_resource)
        && (names.is_empty() || names.iter().any(|name| name == attributes.name))
}

/// Whether a JSON label selector matches an object. An absent or empty selector matches everything, and an invalid one
/// nothing.
pub fn selects(selector: &Value, object: &Value) -> bool {
    if is_everything(selector) {
        return true;
    }
    LabelSelector::from_json(selector).is_ok_and(|selector| selector.matches(meta::labels(object)))
}

/// Whether the selector matches everything, so that labels need not be fetched.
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
    use skiff_json::json;

    #[test]
    fn matches_rules_to_requests() {
        let kinds = Registry::new([
            Kind::new("apps", "v1", "Deployment"),
            Kind::new("apps", "v1beta2", "Deployment"),
            Kind::new("", "v1", "Namespace").cluster(),
        ]);

        let check = |rule: Value, policy: &str, attributes: (&str, &str, &str), expected: Option<&str>| {
            let (operation, resource, namespace) = attributes;
            let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
            let (group, version) = if resource == "namespaces" { ("", "v1") } else { ("apps", "v1") };
            let kind = kinds.by_resource(group, version, resource).expect("a kind of this test");
            let attributes = AdmissionAttributes { operation, kind: &kind, subresource, namespace, name: "web" };
            let found = matching_kind(std::slice::from_ref(&rule), policy, &attributes, &kinds);
            assert_eq!(found.map(|kind| kind.api_version()).as_deref(), expected, "{rule} {attributes:?}");
        };

        let rule = |operations: &str, version: &str, resources: &str, overrides: Value| {
            let mut rule = json!({"operations": [operations], "apiGroups": ["*"], "apiVersions": [version], "resources": [resources]});
            overrides.as_object().into_iter().flatten().for_each(|(key, value)| rule[key] = value.clone());
            rule
        };

        let create = ("CREATE", "deployments", "shop");
        check(rule("*", "*", "*", json!({})), "Exact", create, Some("apps/v1"));
        check(rule("CREATE", "v1", "deployments", json!({})), "Exact", create, Some("apps/v1"));
        check(rule("UPDATE", "v1", "deployments", json!({})), "Exact", create, None);
        check(rule("CREATE", "v1", "pods", json!({})), "Equivalent", create, None);

        // The rule names another version of the resource.
        check(rule("CREATE", "v1beta2", "deployments", json!({})), "Exact", create, None);
        check(rule("CREATE", "v1beta2", "deployments", json!({})), "Equivalent", create, Some("apps/v1beta2"));
        check(rule("CREATE", "v1beta2", "deployments", json!({})), "", create, Some("apps/v1beta2"));

        // Subresources must be listed explicitly.
        let scale = ("UPDATE", "deployments/scale", "shop");
        check(rule("UPDATE", "*", "*", json!({})), "", scale, None);
        check(rule("UPDATE", "*", "*/*", json!({})), "", scale, Some("apps/v1"));
        check(rule("UPDATE", "*", "*/scale", json!({})), "", scale, Some("apps/v1"));
        check(rule("UPDATE", "*", "deployments/*", json!({})), "", scale, Some("apps/v1"));
        check(rule("UPDATE", "*", "deployments/status", json!({})), "", scale, None);
        check(rule("CREATE", "*", "deployments/*", json!({})), "", create, Some("apps/v1"));

        // Scopes. A Namespace is cluster-scoped.
        let namespace = ("CREATE", "namespaces", "shop");
        check(rule("*", "*", "*", json!({"scope": "Cluster"})), "", create, None);
        check(rule("*", "*", "*", json!({"scope": "Namespaced"})), "", create, Some("apps/v1"));
        check(rule("*", "*", "*", json!({"scope": "Cluster"})), "", namespace, Some("v1"));
        check(rule("*", "*", "*", json!({"scope": "Namespaced"})), "", namespace, None);
        check(rule("*", "*", "*", json!({"scope": "*"})), "", namespace, Some("v1"));

        // Policies can also match by resource name.
        check(rule("*", "*", "*", json!({"resourceNames": ["web"]})), "", create, Some("apps/v1"));
        check(rule("*", "*", "*", json!({"resourceNames": ["db"]})), "", create, None);
    }

    #[test]
    fn matches_selectors() {
        let object = json!({"metadata": {"labels": {"tier": "web"}}});
        for (selector, expected) in [
            (Value::Null, true),
            (json!({}), true),
            (json!({"matchLabels": {}}), true),
            (json!({"matchLabels": {"tier": "web"}}), true),
            (json!({"matchLabels": {"tier": "db"}}), false),
            (json!({"matchExpressions": [{"key": "skip", "operator": "DoesNotExist"}]}), true),
            (json!({"matchExpressions": [{"key": "tier", "operator": "Sometimes"}]}), false),
        ] {
            assert_eq!(selects(&selector, &object), expected, "{selector}");
        }
    }
}
