//! The claims of a StatefulSet's pods: each number has its own, which stay when the pod goes, unless the set says otherwise.
//!
//! What a claim is owned by says when it goes: with the set, or with a pod that is no longer wanted.

use super::{Crew, STATEFUL};
use crate::action::{Action, Plan, value};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::json;
use skiff_view::{Identity, Key, Owner, Pod, Resource, View};
use std::sync::Arc;

fn resource() -> Resource {
    Resource::new("", "v1", "persistentvolumeclaims")
}

fn templates<'a>(crew: &'a Crew<'_>) -> impl Iterator<Item = (&'a str, &'a PersistentVolumeClaim)> {
    let all = crew.spec.volume_claim_templates.iter().flatten();
    all.filter_map(|template| Some((template.metadata.name.as_deref()?, template)))
}

fn name(crew: &Crew<'_>, template: &str, number: i32) -> String {
    format!("{template}-{}-{number}", crew.parent.name())
}

/// Names of the templates, and of this number's claims.
pub fn names(crew: &Crew<'_>, number: i32) -> Vec<(String, String)> {
    templates(crew).map(|(template, _)| (template.to_owned(), name(crew, template, number))).collect()
}

fn known<'v>(view: &'v View, crew: &Crew<'_>, template: &str, number: i32) -> Option<&'v Arc<Identity>> {
    view.identity_at(&resource(), &Key::new(crew.parent.namespace(), name(crew, template, number)))
}

/// Makes the claims that a number lacks. False: one is about to go, and its pod must wait for a new one.
pub fn provide(view: &View, crew: &Crew<'_>, number: i32, plan: &mut Plan) -> bool {
    let mut are_there = true;
    for (template_name, template) in templates(crew) {
        match known(view, crew, template_name, number) {
            Some(claim) => are_there &= !claim.deleting,
            None => plan.push(create(crew, template, name(crew, template_name, number))),
        }
    }
    are_there
}

fn create(crew: &Crew<'_>, template: &PersistentVolumeClaim, name: String) -> Action {
    let mut labels = template.metadata.labels.clone().unwrap_or_default();
    labels.extend(crew.spec.selector.match_labels.clone().unwrap_or_default());
    let mut meta = json!({"name": name, "namespace": crew.parent.namespace(), "labels": labels});
    if let Some(annotations) = &template.metadata.annotations {
        meta["annotations"] = json!(annotations);
    }
    let owners = owners(crew, None);
    if !owners.is_empty() {
        meta["ownerReferences"] = json!(owners);
    }
    let object =
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": meta, "spec": value(&template.spec)});
    Action::Create { resource: resource(), object, announce: None }
}

/// Who shall own a claim: a pod that is `leaving`, where its claims go with it; else the set, where they go with that; else nobody.
fn owners(crew: &Crew<'_>, leaving: Option<&Pod>) -> Vec<Owner> {
    let policy = crew.spec.persistent_volume_claim_retention_policy.as_ref();
    let goes = |when: Option<&String>| when.is_some_and(|when| when == "Delete");
    match leaving {
        Some(pod) if goes(policy.and_then(|p| p.when_scaled.as_ref())) => vec![Owner {
            api_version: "v1".into(),
            kind: "Pod".into(),
            name: pod.identity.key.name.clone(),
            uid: pod.identity.uid.clone(),
            controller: true,
            blocks_deletion: true,
        }],
        _ if goes(policy.and_then(|p| p.when_deleted.as_ref())) => vec![Owner::from(&crew.parent.reference())],
        _ => Vec::new(),
    }
}

/// Sets the owners of a pod's claims. Other owners stay, and a claim that has another controller is not adopted. True: they are as they should be.
pub fn settle(view: &View, crew: &Crew<'_>, number: i32, leaving: Option<&Pod>, plan: &mut Plan) -> bool {
    let mut settled = true;
    for (template, _) in templates(crew) {
        let Some(claim) = known(view, crew, template, number).filter(|claim| !claim.deleting) else { continue };
        let (set, pod) = (crew.parent.name(), format!("{}-{number}", crew.parent.name()));
        let is_ours = |owner: &&Owner| {
            owner.kind == "Pod" && *owner.name == *pod || owner.kind == STATEFUL.kind && *owner.name == *set
        };
        let has_other_controller = claim.owners.iter().any(|owner| owner.controller && !is_ours(&owner));
        let wanted = if has_other_controller { Vec::new() } else { owners(crew, leaving) };
        if !claim.owners.iter().filter(is_ours).eq(wanted.iter()) {
            let others = claim.owners.iter().filter(|owner| !is_ours(owner)).cloned();
            let all: Vec<_> = others.chain(wanted).collect();
            plan.push(Action::Change { object: claim.clone(), patch: json!({"metadata": {"ownerReferences": all}}) });
            settled = false;
        }
    }
    settled
}
