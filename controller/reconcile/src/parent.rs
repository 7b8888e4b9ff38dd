//! Helpers for workload objects that own pods: adoption, pod creation and deletion, and events.

use crate::action::{Action, EventNote, Plan, value};
use crate::owned::{self, Claim, claim, owner_reference};
use crate::pods;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use skiff_failover::fencing::runs_once;
use skiff_json::{Value, json};
use skiff_objects::keys::{Place, is_inherited};
use skiff_view::{Change, Identity, Key, Labels, Pod, Resource, View};
use std::sync::Arc;

/// Maximum pods created or deleted in one plan. The rest follow once these are observed.
pub const BURST: usize = 500;
/// Maximum total JSON size of the templates that one plan copies.
const BURST_BYTES_MAX: usize = 4 << 20;

/// How many pods one plan may create from this template: fewer than [`BURST`] if it is large, because the plan holds
/// them all.
pub fn create_burst(template: &impl serde::Serialize) -> usize {
    let bytes = skiff_json::to_vec(template).map_or(0, |json| json.len());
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

    /// The keys affected by a change: the object's current and former controllers. For an orphaned pod, the keys that
    /// `adopters` returns for its labels.
    pub fn affected_keys(&self, view: &View, change: &Change, adopters: impl Fn(&Labels) -> Vec<Key>) -> Vec<Key> {
        let owners = [&change.before, &change.after].into_iter().flatten().flat_map(|identity| identity.owners.iter());
        let controllers = owners.filter(|owner| owner.controller && owner.kind == self.kind);
        let mut keys: Vec<_> = controllers.map(|owner| Key::new(&change.key.namespace, &owner.name)).collect();

        let is_orphan =
            change.after.as_ref().is_some_and(|identity| !identity.owners.iter().any(|owner| owner.controller));
        if is_orphan
            && change.resource.plural == "pods"
            && let Some(pod) = view.pods.get(&change.key)
        {
            keys.extend(adopters(&pod.labels));
        }

        keys.dedup();
        keys
    }
}

/// A workload object that owns pods.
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

    /// A warning that is recorded once while its cause persists.
    pub fn warning_once(self, view: &View, reason: &'static str, message: String) -> Option<Action> {
        EventNote { warning: true, ..self.note(reason, message) }.once(view)
    }

    /// Returns the matching pods that it controls or adopts now, and releases those that no longer match.
    pub fn claim(self, view: &View, is_selected: impl Fn(&Pod) -> bool, plan: &mut Plan) -> Vec<Arc<Pod>> {
        let controlled = view.pods_of(self.uid()).filter(|(pod, _)| pod.namespace == self.namespace());

        let mut claimed = Vec::new();
        for (_, pod) in controlled.chain(view.orphans(self.namespace())) {
            match claim(self.uid(), self.is_deleting(), &pod.identity, is_selected(pod)) {
                Claim::Ours => claimed.push(pod.clone()),
                // A terminated pod is useless, but it may block another pod with the same name.
                Claim::Adopt if !pod.is_finished() || runs_once(self.workload.kind) => {
                    plan.push(owned::adopt(&pod.identity, &self.reference()));
                    claimed.push(pod.clone());
                }
                Claim::Release => plan.push(owned::release(&pod.identity, self.uid())),
                _ => {}
            }
        }

        claimed
    }

    /// Builds a pod from a template, with a generated name.
    pub fn pod(self, template: &PodTemplateSpec) -> Value {
        let mut meta = template.metadata.clone().unwrap_or_default();
        // Admission trusts a controller's pods, and an earlier release stored templates with any key.
        for (place, entries) in [(Place::Annotation, &mut meta.annotations), (Place::Label, &mut meta.labels)] {
            if let Some(entries) = entries {
                entries.retain(|key, _| is_inherited("Pod", place, key));
            }
        }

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

        for (field, content) in [
            ("labels", value(&meta.labels)),
            ("annotations", value(&meta.annotations)),
            ("finalizers", value(&meta.finalizers)),
        ] {
            if !content.is_null() {
                pod["metadata"][field] = content;
            }
        }
        pod
    }

    /// Creates a pod with a generated name and records an event.
    pub fn create(self, pod: Value, plan: &mut Plan) {
        let announce = Some(self.note("SuccessfulCreate", "Created pod: *".into()));
        plan.push(Action::Create { resource: pods::resource(), object: pod, announce });
    }

    /// Deletes a pod and records an event.
    pub fn delete(self, pod: &Pod, plan: &mut Plan) {
        plan.push(delete(pod));
        plan.push(self.event("SuccessfulDelete", format!("Deleted pod: {}", pod.identity.key.name)));
    }
}

/// Deletes a pod with its default grace period.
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
