//! CRD name conflict resolution and status conditions.
//!
//! Within a group, each name belongs to the first CRD that had it accepted. A later CRD retains its previously accepted
//! names, and its status reports the conflict.
//!
//! Source: Kubernetes API reference, `CustomResourceDefinitionStatus`.

use crate::crd::approval::Approval;
use crate::crd::definition::{
    CONDITION_ESTABLISHED, CONDITION_NAMES_ACCEPTED, CONDITION_TERMINATING, Definition, Names,
};
use crate::{kinds, webhook};
use jiff::Timestamp;
use skiff_json::{Value, json};
use skiff_types::meta;
use std::collections::HashSet;

const CONDITION_CONFORMANT: &str = "KubernetesAPIApprovalPolicyConformant";

/// The names in a group that are taken by built-in kinds or by other CRDs.
#[derive(Debug, Default)]
pub struct TakenNames {
    /// Plural, singular and short names, as used in URLs and commands.
    resources: HashSet<String>,
    /// Kinds and list kinds, as used in objects.
    kinds: HashSet<String>,
}

impl TakenNames {
    /// Collects the names in the group of `definition`, excluding its own.
    pub fn of<'a>(definition: &Definition, definitions: impl IntoIterator<Item = &'a Definition>) -> TakenNames {
        let mut taken_names = TakenNames::default();
        for builtin in kinds::builtin().served().iter().filter(|builtin| builtin.group == definition.spec.group) {
            taken_names
                .resources
                .extend([&builtin.plural, &builtin.singular].into_iter().chain(&builtin.short_names).cloned());
            taken_names.kinds.extend([&builtin.kind, &builtin.list_kind].map(String::clone));
        }

        for other in definitions {
            if other.spec.group == definition.spec.group && other.metadata.name != definition.metadata.name {
                let Names { plural, singular, short_names, kind, list_kind, .. } = &other.status.accepted_names;
                taken_names.resources.extend([plural, singular].into_iter().chain(short_names).cloned());
                taken_names.kinds.extend([kind, list_kind].map(String::clone));
            }
        }
        taken_names
    }
}

/// Whether a CRD is established with all requested names, so that other CRDs can no longer affect it. Always false in
/// protected groups, where the approval annotation still matters.
pub fn is_settled(definition: &Definition) -> bool {
    let group = &definition.spec.group;
    !group.ends_with("k8s.io")
        && !group.ends_with("kubernetes.io")
        && definition.spec.names == definition.status.accepted_names
        && definition.is(CONDITION_NAMES_ACCEPTED)
        && definition.is(CONDITION_ESTABLISHED)
}

/// The new status for a CRD, or `None` if it is up to date. `object` is the stored CRD.
pub fn desired_status(
    definition: &Definition,
    object: &Value,
    taken_names: &TakenNames,
    now: Timestamp,
) -> Option<Value> {
    let (accepted, conflict) = accept(&definition.spec.names, &definition.status.accepted_names, taken_names);
    let is_established = definition.is(CONDITION_ESTABLISHED);
    let mut status = object.get("status").cloned().unwrap_or_else(|| json!({}));
    status["acceptedNames"] = as_json(&accepted);

    let names_accepted = match &conflict {
        None => ("True", "NoConflicts", "no conflicts found".to_string()),
        Some((reason, name)) => ("False", *reason, format!("{name:?} is already in use")),
    };
    set_condition(&mut status, CONDITION_NAMES_ACCEPTED, names_accepted, now);

    // An established CRD remains served under its accepted names.
    let established = match (&conflict, is_established) {
        (_, true) => None,
        // The conversion webhook cannot be called until a CA is injected.
        (None, false) if !has_valid_ca_bundle(object) => {
            Some(("False", "Installing", "the caBundle of its conversion webhook has no certificate".to_string()))
        }
        (None, false) => Some(("True", "InitialNamesAccepted", "the initial names have been accepted".to_string())),
        (Some(_), false) => Some(("False", "NotAccepted", "some of the names are in use".to_string())),
    };
    if let Some(established) = established {
        set_condition(&mut status, CONDITION_ESTABLISHED, established, now);
    }

    if let Some(approval) = Approval::of(object) {
        let (value, reason) = approval.condition();
        set_condition(&mut status, CONDITION_CONFORMANT, (value, reason, approval.message(object)), now);
    }

    (object.get("status") != Some(&status)).then_some(status)
}

/// Whether the conversion webhook's `caBundle` is unset or contains a certificate.
fn has_valid_ca_bundle(object: &Value) -> bool {
    match meta::str_at(object, &["spec", "conversion", "webhook", "clientConfig", "caBundle"]) {
        "" => true,
        bundle => webhook::has_certificate(bundle),
    }
}

/// The status of a CRD that is being deleted, with the reason that it still exists. `None` if it is unchanged.
pub fn terminating_status(object: &Value, reason: &str, message: String, now: Timestamp) -> Option<Value> {
    let mut status = object.get("status").cloned().unwrap_or_else(|| json!({}));
    set_condition(&mut status, CONDITION_TERMINATING, ("True", reason, message), now);
    (object.get("status") != Some(&status)).then_some(status)
}

/// Accepts each requested name that is free and otherwise retains the previous one. Also returns the first conflict and
/// its reason.
fn accept(requested: &Names, previous: &Names, taken_names: &TakenNames) -> (Names, Option<(&'static str, String)>) {
    let mut conflict = None;
    let mut accept_name = |taken: &HashSet<String>, name: &str, previous: &str, reason: &'static str| {
        if !taken.contains(name) {
            return name.to_string();
        }
        conflict.get_or_insert((reason, name.to_string()));
        previous.to_string()
    };

    let mut accepted = Names {
        plural: accept_name(&taken_names.resources, &requested.plural, &previous.plural, "PluralConflict"),
        singular: accept_name(&taken_names.resources, &requested.singular, &previous.singular, "SingularConflict"),
        short_names: Vec::new(),
        kind: String::new(),
        list_kind: String::new(),
        categories: requested.categories.clone(),
    };
    let taken_short_name = requested.short_names.iter().find(|name| taken_names.resources.contains(*name));
    accepted.short_names = match taken_short_name {
        None => requested.short_names.clone(),
        Some(name) => {
            accept_name(&taken_names.resources, name, "", "ShortNamesConflict");
            previous.short_names.clone()
        }
    };
    accepted.kind = accept_name(&taken_names.kinds, &requested.kind, &previous.kind, "KindConflict");
    accepted.list_kind = accept_name(&taken_names.kinds, &requested.list_kind, &previous.list_kind, "ListKindConflict");

    (accepted, conflict)
}

fn as_json(names: &Names) -> Value {
    let mut value = json!({"plural": names.plural});
    let texts = [("singular", &names.singular), ("kind", &names.kind), ("listKind", &names.list_kind)];
    // `plural` and `kind` are always present.
    for (key, text) in texts.into_iter().filter(|(key, text)| !text.is_empty() || *key == "kind") {
        value[key] = text.clone().into();
    }
    for (key, list) in [("shortNames", &names.short_names), ("categories", &names.categories)] {
        if !list.is_empty() {
            value[key] = json!(list);
        }
    }
    value
}

/// Sets a condition. `lastTransitionTime` changes only when its status does.
fn set_condition(status: &mut Value, type_: &str, (value, reason, message): (&str, &str, String), now: Timestamp) {
    let conditions = &mut status["conditions"];
    if !conditions.is_array() {
        *conditions = json!([]);
    }

    let existing = conditions.as_array_mut().into_iter().flatten();
    let previous = existing.into_iter().find(|condition| condition["type"] == type_);
    let transition_time = previous
        .as_ref()
        .filter(|condition| condition["status"] == value)
        .map(|condition| condition["lastTransitionTime"].clone());
    let transition_time = transition_time.unwrap_or_else(|| meta::format_time(now).into());
    let condition = json!({
        "type": type_, "status": value, "lastTransitionTime": transition_time, "reason": reason, "message": message,
    });

    match previous {
        Some(previous) => *previous = condition,
        None => {
            if let Some(list) = conditions.as_array_mut() {
                list.push(condition.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition(name: &str, kind: &str, short: &str, accepted: Value) -> Value {
        let names = json!({"plural": name, "singular": kind.to_lowercase(), "kind": kind, "listKind": format!("{kind}List"), "shortNames": [short]});
        let status =
            if accepted == json!(true) { json!({"acceptedNames": names}) } else { json!({"acceptedNames": {}}) };
        json!({"metadata": {"name": format!("{name}.example.com")}, "spec": {"group": "example.com", "names": names}, "status": status})
    }

    fn read(object: &Value) -> Definition {
        Definition::read(object.to_string().as_bytes()).unwrap()
    }

    /// Checks the conditions of a new CRD next to an existing `boats` (Boat, bt).
    #[test]
    fn first_crd_wins_name_conflicts() {
        let first = read(&definition("boats", "Boat", "bt", json!(true)));
        let check = |name: &str, kind: &str, short: &str, expected: &str| {
            let object = definition(name, kind, short, json!(false));
            let crd = read(&object);
            let status = desired_status(&crd, &object, &TakenNames::of(&crd, [&first]), Timestamp::UNIX_EPOCH).unwrap();
            let conditions: Vec<String> = status["conditions"]
                .as_array()
                .unwrap()
                .iter()
                .map(|c| format!("{}={} {}", c["type"], c["status"], c["message"]).replace(['"', '\\'], ""))
                .collect();
            assert_eq!(conditions.join("; "), expected);
        };

        let no_conflict =
            "NamesAccepted=True no conflicts found; Established=True the initial names have been accepted";
        let taken = |name: &str| {
            format!("NamesAccepted=False {name} is already in use; Established=False some of the names are in use")
        };

        check("ships", "Ship", "sh", no_conflict);
        check("ships", "Boat", "sh", &taken("boat"));
        check("ships", "Ship", "bt", &taken("bt"));
        check("bt", "Ship", "sh", &taken("bt"));

        // A CRD does not conflict with itself.
        check("boats", "Boat", "bt", no_conflict);
    }

    /// Built-in kinds take precedence, regardless of the approval annotation.
    #[test]
    fn built_in_names_are_taken() {
        for (group, name, kind, expected) in [
            ("coordination.k8s.io", "leases", "Lease", false),
            ("coordination.k8s.io", "leases", "Odd", false),
            ("apps", "odds", "Deployment", false),
            ("apps", "odds", "Odd", true),
            ("example.com", "leases", "Lease", true),
        ] {
            let mut object = definition(name, kind, "zz", json!(false));
            object["spec"]["group"] = group.into();
            let crd = read(&object);
            let status = desired_status(&crd, &object, &TakenNames::of(&crd, []), Timestamp::UNIX_EPOCH).unwrap();
            assert_eq!(status["conditions"][0]["status"] == "True", expected, "{group} {name} {kind}");
        }
    }

    /// Checks the conditions of a CRD with additional fields set.
    #[test]
    fn checks_ca_bundle_and_approval() {
        let check = |pointer: &str, value: Value, expected: &str| {
            let mut object = definition("boats", "Boat", "bt", json!(false));
            object["spec"]["conversion"] = json!({"webhook": {"clientConfig": {}}});
            object["metadata"]["annotations"] = json!({});
            let (parent, key) = pointer.rsplit_once('/').unwrap();
            object.pointer_mut(parent).unwrap()[key] = value;
            let crd = read(&object);
            let status = desired_status(&crd, &object, &TakenNames::default(), Timestamp::UNIX_EPOCH).unwrap();
            let all_conditions = status["conditions"].as_array().unwrap();
            let conditions =
                all_conditions.iter().skip(1).map(|c| format!("{}={} {}", c["type"], c["status"], c["reason"]));
            assert_eq!(conditions.collect::<Vec<_>>().join("; ").replace('"', ""), expected);
        };

        let served = "Established=True InitialNamesAccepted";
        let bundle = "/spec/conversion/webhook/clientConfig/caBundle";
        check(bundle, json!(""), served);
        check(bundle, json!("Cg=="), "Established=False Installing");

        let conformant = format!("{served}; KubernetesAPIApprovalPolicyConformant=False MissingAnnotation");
        check("/spec/group", json!("x.k8s.io"), &conformant);
    }

    #[test]
    fn unchanged_status_is_not_rewritten() {
        let mut object = definition("boats", "Boat", "bt", json!(false));
        let crd = read(&object);
        object["status"] = desired_status(&crd, &object, &TakenNames::default(), Timestamp::UNIX_EPOCH).unwrap();
        let crd = read(&object);

        assert!(crd.is(CONDITION_ESTABLISHED));
        assert_eq!(desired_status(&crd, &object, &TakenNames::default(), Timestamp::MAX), None);

        // A new short name is accepted, and nothing else changes.
        object["spec"]["names"]["shortNames"] = json!(["b"]);
        let status = desired_status(&read(&object), &object, &TakenNames::default(), Timestamp::MAX).unwrap();
        assert_eq!(status["acceptedNames"]["shortNames"], json!(["b"]));
        assert_eq!(status["conditions"], object["status"]["conditions"]);
    }
}
