//! RBAC privilege escalation prevention: users can only grant permissions that they hold.
//!
//! Source: Kubernetes documentation, "Privilege escalation prevention and bootstrapping". The verbs `escalate` (on
//! roles) and `bind` (on the bound role) bypass the check.

use super::{Admission, Operation};
use crate::components::auth::rbac::{Attributes, RoleRef, Rule, escalation_message, rules_of, uncovered};
use crate::components::auth::user::MASTERS;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_types::meta;

const GROUP: &str = "rbac.authorization.k8s.io";

pub async fn check_escalation(admission: &mut Admission<'_>, object: &Value) -> Result<(), Status> {
    let kind = admission.call.kind.clone();
    if kind.group != GROUP || !matches!(admission.operation, Operation::Create | Operation::Update) {
        return Ok(());
    }
    let user = admission.call.user.clone();
    if user.is_in(MASTERS) {
        return Ok(());
    }

    let namespace = admission.call.key_namespace().to_string();
    // Check every write, not only rule changes: a label can add the rules to an aggregated role.
    if admission.old.is_some_and(|old| changes_only_gc_fields(old, object)) {
        return Ok(());
    }

    let policy = &admission.chain.authorizer.policy;
    policy.refresh(&admission.chain.context.store).await?;
    let role = kind.kind.ends_with("Binding").then(|| bound_role(object));
    let bypass = match &role {
        Some(role) if role.kind == "ClusterRole" => role_attributes("bind", "clusterroles", &role.name, &namespace),
        Some(role) => role_attributes("bind", "roles", &role.name, &namespace),
        None => role_attributes("escalate", &kind.plural, meta::name(object), &namespace),
    };
    if policy.allows(&user, &bypass) {
        return Ok(());
    }

    let granted_rules = match &role {
        Some(role) => match policy.rules_of_role(role, &namespace) {
            Some(rules) => rules.to_vec(),
            None => return Err(Status::not_found(GROUP, &kind.plural, &role.name)),
        },
        None => rules_of(object),
    };
    let user_rules = policy.rules_for(&user, &namespace).0;
    let Ok(missing) = uncovered(&user_rules, &granted_rules) else {
        let reason = "its rules expand to too many permissions to compare with yours; use fewer verbs, groups or resources per rule";
        return Err(admission.forbidden(meta::name(object), reason));
    };
    if !missing.is_empty() {
        return Err(admission.forbidden(meta::name(object), &escalation_message(&user, &missing)));
    }

    let is_aggregated = |role: &Value| role.get("aggregationRule").is_some_and(|rule| !rule.is_null());
    if (is_aggregated(object) || admission.old.is_some_and(is_aggregated))
        && uncovered(&user_rules, &all_permissions()) != Ok(Vec::new())
    {
        let reason = "an aggregationRule can grant any permission, so only a cluster administrator may set one";
        return Err(admission.forbidden(meta::name(object), reason));
    }

    Ok(())
}

fn bound_role(binding: &Value) -> RoleRef {
    let reference = binding.get("roleRef").cloned().unwrap_or_default();
    skiff_json::from_value(reference).unwrap_or_default()
}

/// The attributes of an action on one role.
fn role_attributes(verb: &str, resource: &str, name: &str, namespace: &str) -> Attributes {
    Attributes {
        verb: verb.into(),
        group: GROUP.into(),
        version: "v1".into(),
        resource: resource.into(),
        namespace: namespace.into(),
        name: name.into(),
        ..Default::default()
    }
}

/// All permissions. An aggregated role can acquire any rule, so its author must hold them all.
fn all_permissions() -> Vec<Rule> {
    let wildcard = || vec!["*".to_string()];
    vec![
        Rule { verbs: wildcard(), api_groups: wildcard(), resources: wildcard(), ..Default::default() },
        Rule { verbs: wildcard(), non_resource_urls: wildcard(), ..Default::default() },
    ]
}

/// Whether an update changes only the fields that the garbage collector needs to change: owners and finalizers.
fn changes_only_gc_fields(old: &Value, new: &Value) -> bool {
    let without_gc_fields = |object: &Value| {
        let mut rest = object.clone();
        for key in ["ownerReferences", "finalizers", "managedFields", "resourceVersion", "generation"] {
            meta::unset(&mut rest, key);
        }
        rest
    };
    without_gc_fields(old) == without_gc_fields(new)
}
