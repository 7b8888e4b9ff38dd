//! ClusterRole aggregation: sets a role's rules to the union of the roles that its selectors match.

use crate::action::{Action, Context, Plan};
use crate::owned::{matches, selector};
use crate::{Controller, Reads};
use skiff_json::json;
use skiff_view::{Change, Key, Resource, View};

pub(crate) struct Roles;

impl Controller for Roles {
    fn name(&self) -> &'static str {
        "roles"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("rbac.authorization.k8s.io", "clusterroles")])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        if change.resource.plural == "clusterroles" { aggregated_roles(view) } else { Vec::new() }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        aggregated_roles(view)
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(role) = context.view.cluster_roles.get(key) else { return plan };
        let Some(selectors) = role.aggregation_rule.as_ref().and_then(|rule| rule.cluster_role_selectors.as_ref())
        else {
            return plan;
        };

        let mut rules = Vec::new();
        for role_selector in selectors.iter().map(selector) {
            for (other_key, other_role) in context.view.cluster_roles.iter() {
                if other_key == key || !matches(&role_selector, other_role.metadata.labels.as_ref()) {
                    continue;
                }
                for rule in other_role.rules.iter().flatten() {
                    if !rules.contains(rule) {
                        rules.push(rule.clone());
                    }
                }
            }
        }

        if role.rules.clone().unwrap_or_default() != rules {
            plan.push(Action::Patch {
                resource: Resource::new("rbac.authorization.k8s.io", "v1", "clusterroles"),
                key: key.clone(),
                subresource: None,
                patch: json!({"rules": rules}),
            });
        }
        plan
    }
}

fn aggregated_roles(view: &View) -> Vec<Key> {
    view.cluster_roles.iter().filter(|(_, role)| role.aggregation_rule.is_some()).map(|(key, _)| key.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, check, object};
    use skiff_json::Value;

    const V1: &str = "rbac.authorization.k8s.io/v1";

    fn role(name: &str, labels: Value, resources: &[&str]) -> Value {
        let rules: Vec<_> = resources.iter().map(|r| json!({"resources": [r], "verbs": ["get"]})).collect();
        object(V1, "ClusterRole", name, json!({"metadata": {"labels": labels}, "rules": rules}))
    }

    fn aggregate(resources: &[&str]) -> Value {
        let mut aggregate = role("sum", json!({"to": "sum"}), resources);
        let selectors = json!([{"matchLabels": {"to": "sum"}}, {"matchLabels": {"also": "sum"}}]);
        aggregate["aggregationRule"] = json!({"clusterRoleSelectors": selectors});
        aggregate
    }

    #[test]
    fn aggregates_rules_of_selected_roles() {
        let a = role("a", json!({"to": "sum"}), &["pods"]);
        let b = role("b", json!({"also": "sum"}), &["pods", "nodes"]);
        let other = role("other", json!({"to": "nobody"}), &["secrets"]);
        let rule = |resource: &str| format!(r#"{{"resources":["{resource}"],"verbs":["get"]}}"#);
        let patch_line = format!("patch clusterroles sum rules=[{},{}]", rule("pods"), rule("nodes"));
        let roles = [a.clone(), b.clone(), other.clone()];
        let world_with = |aggregate: Value| World::of(roles.iter().cloned().chain([aggregate]));

        check("no rules yet", &world_with(aggregate(&[])), &Roles, "sum", &[&patch_line]);
        check("up to date", &world_with(aggregate(&["pods", "nodes"])), &Roles, "sum", &[]);
        check("manually edited rules", &world_with(aggregate(&["secrets"])), &Roles, "sum", &[&patch_line]);
        check(
            "no selected role remains",
            &World::of([other, aggregate(&["pods"])]),
            &Roles,
            "sum",
            &["patch clusterroles sum rules=[]"],
        );
        check("not an aggregated role", &World::of(roles.clone()), &Roles, "a", &[]);
    }

    #[test]
    fn any_role_change_enqueues_aggregated_roles() {
        let mut world = World::of([aggregate(&[])]);
        let change = world.put(role("a", json!({}), &[]));
        assert_eq!(world.affected_keys(&Roles, &change), "sum");
    }
}
