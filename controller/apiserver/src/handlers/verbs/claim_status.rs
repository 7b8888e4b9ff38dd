//! Authorizes the parts of a ResourceClaim's status separately: a scheduler allocates and reserves, and a driver
//! reports on its own devices.
//!
//! Source: Kubernetes documentation, "Hardening Guide - Dynamic Resource Allocation".

use crate::components::auth::authorize;
use crate::components::auth::rbac::{Attributes, Decision};
use crate::components::auth::user::UserInfo;
use crate::components::call::Call;
use crate::handlers::state::State;
use skiff_api::field_error::FieldError;
use skiff_api::status::Status;
use skiff_json::{Value, json};
use skiff_objects::devices::users;
use skiff_types::meta::{list_at, str_at};
use std::collections::BTreeSet;

/// Returns an error for each changed part that the requester may not write.
pub async fn authorize(state: &State, call: &Call, new: &Value, old: &Value) -> Result<Vec<FieldError>, Status> {
    let request = Attributes::from(&call.info);
    let verb = &request.verb;
    let mut errors = Vec::new();

    if new["status"]["allocation"] != old["status"]["allocation"] || users(new) != users(old) {
        // Devices belong to no namespace, so the permission must be cluster-wide.
        let binding = Attributes {
            subresource: "binding".into(),
            namespace: String::new(),
            name: String::new(),
            ..request.clone()
        };
        if let Some(denial) = denial(state, &call.user, binding, std::slice::from_ref(verb)).await? {
            let needs = format!(r#"resource="resourceclaims/binding", verb="{verb}""#);
            let detail =
                format!("changing status.allocation or status.reservedFor requires {needs} permission: {denial}");
            errors.push(FieldError::forbidden("status", detail));
        }
    }

    let scopes = is_on_allocated_node(&call.user, new).then_some("associated-node").into_iter();
    let verbs: Vec<_> = scopes.chain(["arbitrary-node"]).map(|scope| format!("{scope}:{verb}")).collect();
    for driver in changed_drivers(new, old) {
        let attributes = Attributes { subresource: "driver".into(), name: driver.into(), ..request.clone() };
        if let Some(denial) = denial(state, &call.user, attributes, &verbs).await? {
            let needs = format!(r#"resource="resourceclaims/driver", verb="[{}]""#, verbs.join(" "));
            let detail = format!("changing status.devices requires {needs} permission: {denial}");
            errors.push(FieldError::forbidden("status.devices", detail));
        }
    }
    Ok(errors)
}

/// The message for the first verb, unless any of them is allowed.
async fn denial(
    state: &State,
    user: &UserInfo,
    mut attributes: Attributes,
    verbs: &[String],
) -> Result<Option<String>, Status> {
    let mut first = None;
    for verb in verbs {
        attributes.verb.clone_from(verb);
        if let Decision::Allow(_) = authorize::decide(&state.authorizer, user, &attributes).await? {
            return Ok(None);
        }
        first.get_or_insert_with(|| attributes.denial(&user.name));
    }
    Ok(first)
}

/// The drivers with an added, changed or removed entry. Entries that go with their allocation do not count.
fn changed_drivers<'a>(new: &'a Value, old: &'a Value) -> BTreeSet<&'a str> {
    let before = list_at(old, &["status", "devices"]);
    let after = list_at(new, &["status", "devices"]);
    let is_allocated = !new["status"]["allocation"].is_null();

    let added = after.iter().filter(|device| !before.contains(device));
    let removed = before.iter().filter(|device| is_allocated && !after.contains(device));
    added.chain(removed).map(|device| str_at(device, &["driver"])).collect()
}

/// Whether the user is a service account whose token names the only node that the claim is allocated on.
fn is_on_allocated_node(user: &UserInfo, claim: &Value) -> bool {
    let Some([node]) = user.extra.get("authentication.kubernetes.io/node-name").map(Vec::as_slice) else {
        return false;
    };
    let only_node = json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}]);

    user.name.starts_with("system:serviceaccount:")
        && claim["status"]["allocation"]["nodeSelector"]["nodeSelectorTerms"] == only_node
}
