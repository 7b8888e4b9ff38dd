//! Checks that a controller's service account may perform the planned actions. A write that is always denied would look
//! like an idle controller.

use crate::account::account;
use crate::action::Action;
use skiff_json::Value;
use skiff_view::Resource;
use std::sync::LazyLock;

/// The bootstrap RBAC roles.
static ROLES: LazyLock<Value> =
    LazyLock::new(|| skiff_json::from_str(include_str!("../../../apiserver/data/bootstrap-rbac.json")).unwrap());

/// The verb and resource (with subresource) that an action requires.
fn need(action: &Action) -> Option<(&'static str, Resource)> {
    let below = |resource: &Resource, sub: &Option<&str>| {
        let plural = sub.map_or_else(|| resource.plural.clone(), |sub| format!("{}/{sub}", resource.plural));
        Resource::new(&resource.group, &resource.version, &plural)
    };
    Some(match action {
        Action::Create { resource, .. } => ("create", resource.clone()),
        Action::Update { resource, subresource, .. } => ("update", below(resource, subresource)),
        Action::Patch { resource, subresource, .. } => ("patch", below(resource, subresource)),
        Action::Delete { resource, .. } => ("delete", resource.clone()),
        Action::Change { object, .. } | Action::Sign { object, .. } => ("update", Resource::clone(&object.resource)),
        Action::Conditions { object, .. } => ("patch", below(&object.resource, &Some("status"))),
        Action::Finalize { .. } => ("update", Resource::new("", "v1", "namespaces/finalize")),
        Action::Event(_) | Action::UniqueEvent(_) => return None,
    })
}

/// Panics if the account's role lacks the permission.
pub fn require(controller: &str, action: &Action) {
    let Some((verb, resource)) = need(action) else { return };
    let account = account(controller, action);
    let role = if account.starts_with("system:") { account.to_owned() } else { format!("system:controller:{account}") };

    let allows = |rule: &Value, list: &str, name: &str| {
        let wildcard = name.split_once('/').map(|(_, sub)| format!("*/{sub}"));
        rule[list]
            .as_array()
            .into_iter()
            .flatten()
            .any(|entry| entry == "*" || *entry == name || entry.as_str() == wildcard.as_deref())
    };

    // Some roles are namespaced: `NAMESPACE/ROLE`.
    let own = |(name, _): &(&String, &Value)| name.rsplit('/').next() == Some(&role);
    let all = ["clusterRoles", "roles"].iter().filter_map(|kind| ROLES[*kind].as_object()).flatten();
    let rules = all.filter(own).filter_map(|(_, role)| role["rules"].as_array()).flatten();
    let mut fitting = rules.filter(|rule| {
        allows(rule, "verbs", verb)
            && allows(rule, "apiGroups", &resource.group)
            && allows(rule, "resources", &resource.plural)
    });

    assert!(
        fitting.next().is_some(),
        "{controller} acts as {role}, which may not {verb} {} of {:?}",
        resource.plural,
        resource.group
    );
}
