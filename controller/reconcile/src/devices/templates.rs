//! Creates a ResourceClaim for each ResourceClaimTemplate that a pod references, and records it in the pod's status.

use crate::action::{Action, Context, EventNote, Plan};
use crate::parent::create_burst;
use crate::{Controller, Reads};
use skiff_json::{Value, json};
use skiff_objects::devices::PROTECTION;
use skiff_types::meta;
use skiff_view::{Change, DeviceClaim, Key, Pod, Resource, View};

pub(crate) struct Templates;

/// Claim annotation that names the pod's `resourceClaims` entry.
const ENTRY: &str = "resource.kubernetes.io/pod-claim-name";

impl Controller for Templates {
    fn name(&self) -> &'static str {
        "claimtemplates"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[
            ("", "pods"),
            ("resource.k8s.io", "resourceclaims"),
            ("resource.k8s.io", "resourceclaimtemplates"),
        ])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        let namespace = &change.key.namespace;
        match change.resource.plural.as_str() {
            "pods" => view.pods.get(&change.key).and_then(|pod| key_if_relevant(pod)).into_iter().collect(),
            "resourceclaims" => {
                let owner = change.after.as_ref().or(change.before.as_ref()).and_then(|claim| claim.controller());
                owner.map(|owner| Key::new(namespace, &owner.name)).into_iter().collect()
            }
            _ => view.pods.namespace(namespace).filter_map(|(_, pod)| key_if_relevant(pod)).collect(),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.pods.values().filter_map(|pod| key_if_relevant(pod)).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(pod) = context.view.pods.get(key).filter(|pod| key_if_relevant(pod).is_some()) else { return plan };

        let mut statuses = Vec::new();
        let mut has_changed = false;
        for entry in &pod.devices {
            let Some(template) = &entry.template else { continue };
            if let Some(claim) = existing_claim(context.view, pod, entry) {
                has_changed |= entry.claim.as_deref() != Some(claim);
                statuses.push(json!({"name": entry.name, "resourceClaimName": claim}));
            } else if let Some(template) =
                context.view.resource_claim_templates.get(&Key::new(&key.namespace, template))
            {
                plan.push(create_claim(pod, &entry.name, &template.json["spec"]));
                // Each new claim queues the pod again.
                if plan.actions.len() >= create_burst(&template.json) {
                    return plan;
                }
            } else {
                let message =
                    format!("PodResourceClaim {}: resource claim template {template:?} not found", entry.name);
                plan.actions.extend(self.on_rejected(context, key, &message));
            }
        }

        if has_changed {
            let patch = json!({"metadata": {"uid": pod.identity.uid}, "status": {"resourceClaimStatuses": statuses}});
            plan.push(Action::Patch {
                resource: Resource::clone(&pod.identity.resource),
                key: key.clone(),
                subresource: Some("status"),
                patch,
            });
        }
        plan
    }

    fn reports_rejection(&self, rejected: &Action) -> bool {
        matches!(rejected, Action::Create { .. })
    }

    fn on_rejected(&self, context: &Context<'_>, key: &Key, cause: &str) -> Vec<Action> {
        let note = context.view.pods.get(key).map(|pod| EventNote {
            resource: Resource::clone(&pod.identity.resource),
            kind: "Pod".into(),
            key: key.clone(),
            uid: pod.identity.uid.clone(),
            warning: true,
            reason: "FailedResourceClaimCreation",
            message: cause.into(),
        });
        note.and_then(|note| note.once(context.view)).into_iter().collect()
    }
}

fn key_if_relevant(pod: &Pod) -> Option<Key> {
    let uses_templates = pod.devices.iter().any(|entry| entry.template.is_some());
    (uses_templates && !pod.is_deleting() && !pod.is_finished()).then(|| Key::clone(&pod.identity.key))
}

/// The existing claim for an entry, preferring the one named in the pod's status.
fn existing_claim<'a>(view: &'a View, pod: &'a Pod, entry: &DeviceClaim) -> Option<&'a str> {
    let own_claims = || {
        let claims =
            view.dependents(&pod.identity.uid).filter(|dependent| dependent.resource.plural == "resourceclaims");
        claims
            .filter(|dependent| dependent.key.namespace == pod.identity.key.namespace)
            .filter_map(|dependent| view.resource_claims.get(&dependent.key))
    };

    let recorded = own_claims().find(|claim| entry.claim.as_ref() == Some(&claim.identity.key.name));
    let claim =
        recorded.or_else(|| own_claims().find(|claim| meta::annotation(&claim.json, ENTRY) == Some(&entry.name)))?;
    Some(&claim.identity.key.name)
}

fn create_claim(pod: &Pod, entry: &str, template: &Value) -> Action {
    let key = &pod.identity.key;
    let template_meta = &template["metadata"];
    let owner =
        json!({"apiVersion": "v1", "kind": "Pod", "name": key.name, "uid": pod.identity.uid, "controller": true});
    let stem = format!("{:.36}-{entry:.20}", key.name).replace(".-", "-");

    let mut annotations = template_meta["annotations"].as_object().cloned().unwrap_or_default();
    annotations.insert(ENTRY.into(), entry.into());
    let metadata = json!({"generateName": stem + "-", "namespace": key.namespace, "labels": template_meta["labels"],
        "annotations": annotations, "ownerReferences": [owner], "finalizers": [PROTECTION]});
    let object = json!({"apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim", "metadata": metadata, "spec": template["spec"]});
    Action::Create { resource: Resource::new("resource.k8s.io", "v1", "resourceclaims"), object, announce: None }
}
