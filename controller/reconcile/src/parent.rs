//! The object in whose name pods are made: it owns them, and it is where its user looks for news of them.

use crate::action::{Action, EventNote, Plan, value};
use crate::owned::{self, Claim, claim, owner_reference};
use crate::pods;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use serde_json::{Value, json};
use skiff_api::fencing::{SPARE_FOR, runs_once};
use skiff_view::{Change, Identity, Key, Labels, Pod, Resource, View};
use std::sync::Arc;

/// Pods made or removed in one plan; the rest follows once these are seen.
pub const BURST: usize = 500;
/// The templates that one plan copies, as JSON.
const BURST_BYTES_MAX: usize = 4 << 20;

/// How many pods one plan may create from this template: fewer than [`BURST`] if it is large, because the plan holds them all.
pub fn create_burst(template: &impl serde::Serialize) -> usize {
    let bytes = serde_json::to_vec(template).map_or(0, |json| json.len());
    (BURST_BYTES_MAX / bytes.max(1)).clamp(1, BURST)
}

/// A kind whose objects own pods. All of them are served as `v1`.
#[derive(Debug, PartialEq, Eq)]
pub struct Workload {
    pub group: &'static str,
    pub plural: &'static str,
    pub kind: &'static str,
}

impl Workload {
    pub fn resource(&self) -> Resource {
        Resource::new(self.group, "v1", self.plural)
    }

    fn api_version(&self) -> String {
        if self.group.is_empty() { "v1".into() } else { format!("{}/v1", self.group) }
    }

    /// The objects that a change of something concerns: those that control it, or did. Of a pod that nobody controls, those that `fit` names by its labels.
    pub fn concerned(&self, view: &View, change: &Change, fit: impl Fn(&Labels) -> Vec<Key>) -> Vec<Key> {
        let owners = [&change.before, &change.after].into_iter().flatten().flat_map(|i| i.owners.iter());
        let ours = owners.filter(|o| o.controller && o.kind == self.kind);
        let mut keys: Vec<_> = ours.map(|o| Key::new(&change.key.namespace, &o.name)).collect();
        let is_orphan = change.after.as_ref().is_some_and(|i| !i.owners.iter().any(|o| o.controller));
        if is_orphan
            && change.resource.plural == "pods"
            && let Some(pod) = view.pods.get(&change.key)
        {
            keys.extend(fit(&pod.labels));
        }
        keys.dedup();
        keys
    }
}

/// See the module.
#[derive(Clone, Copy, Debug)]
pub struct Parent<'a> {
    pub workload: &'static Workload,
    pub meta: &'a ObjectMeta,
}

impl<'a> Parent<'a> {
    pub fn name(self) -> &'a str {
        self.meta.name.as_deref().unwrap_or_default()
    }

    pub fn namespace(self) -> &'a str {
        self.meta.namespace.as_deref().unwrap_or_default()
    }

    pub fn uid(self) -> &'a str {
        self.meta.uid.as_deref().unwrap_or_default()
    }

    pub fn key(self) -> Key {
        Key::new(self.namespace(), self.name())
    }

    pub fn is_deleting(self) -> bool {
        self.meta.deletion_timestamp.is_some()
    }

    pub fn reference(self) -> OwnerReference {
        owner_reference(&self.workload.api_version(), self.workload.kind, self.meta)
    }

    pub fn note(self, reason: &'static str, message: String) -> EventNote {
        EventNote {
            resource: self.workload.resource(),
            kind: self.workload.kind.into(),
            key: self.key(),
            uid: self.uid().into(),
            warning: false,
            reason,
            message,
        }
    }

    pub fn event(self, reason: &'static str, message: String) -> Action {
        Action::Event(self.note(reason, message))
    }

    pub fn warning(self, reason: &'static str, message: String) -> Action {
        Action::Event(EventNote { warning: true, ..self.note(reason, message) })
    }

    /// A warning that stands as long as it is so.
    pub fn standing(self, view: &View, reason: &'static str, message: String) -> Option<Action> {
        EventNote { warning: true, ..self.note(reason, message) }.once(view)
    }

    /// The pods that it controls and that fit, with those that it takes in now; of the others it lets go.
    pub fn claim(self, view: &View, fits: impl Fn(&Pod) -> bool, plan: &mut Plan) -> Vec<Arc<Pod>> {
        let controlled = view.pods_of(self.uid()).filter(|(pod, _)| pod.namespace == self.namespace());
        let mut ours = Vec::new();
        for (_, pod) in controlled.chain(view.orphans(self.namespace())) {
            match claim(self.uid(), self.is_deleting(), &pod.identity, fits(pod)) {
                Claim::Ours => ours.push(pod.clone()),
                // One that has ended is of no use, but it may stand in the way of another of its name.
                Claim::Adopt if !pod.is_finished() || runs_once(self.workload.kind) => {
                    plan.push(owned::adopt(&pod.identity, &self.reference()));
                    ours.push(pod.clone());
                }
                Claim::Release => plan.push(owned::release(&pod.identity, self.uid())),
                _ => {}
            }
        }
        ours
    }

    /// A pod of a template, which gets its name when it is made.
    pub fn pod(self, template: &PodTemplateSpec) -> Value {
        let mut meta = template.metadata.clone().unwrap_or_default();
        // A template that was copied from a spare must not make all its pods count as one replica.
        meta.annotations.iter_mut().for_each(|annotations| drop(annotations.remove(SPARE_FOR)));
        let mut pod = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "generateName": format!("{}-", self.name()),
                "namespace": self.namespace(),
                "ownerReferences": [self.reference()],
            },
            "spec": value(&template.spec),
        });
        for (field, present) in [
            ("labels", value(&meta.labels)),
            ("annotations", value(&meta.annotations)),
            ("finalizers", value(&meta.finalizers)),
        ] {
            if !present.is_null() {
                pod["metadata"][field] = present;
            }
        }
        pod
    }

    /// Makes a pod that is to get a name, and tells it.
    pub fn create(self, pod: Value, plan: &mut Plan) {
        let announce = Some(self.note("SuccessfulCreate", "Created pod: *".into()));
        plan.push(Action::Create { resource: pods::resource(), object: pod, announce });
    }

    /// Removes a pod, and tells it.
    pub fn delete(self, pod: &Pod, plan: &mut Plan) {
        plan.push(delete(pod));
        plan.push(self.event("SuccessfulDelete", format!("Deleted pod: {}", pod.identity.key.name)));
    }
}

/// The deletion of a pod, in the time that it has for its end.
pub fn delete(pod: &Pod) -> Action {
    let Identity { key, uid, .. } = &*pod.identity;
    Action::Delete {
        resource: pods::resource(),
        key: Key::clone(key),
        uid: uid.clone(),
        resource_version: None,
        propagation: None,
        grace_seconds: None,
    }
}
