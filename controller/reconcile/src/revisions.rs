//! ControllerRevision history of StatefulSets and DaemonSets. Revisions identify a pod's template and support `kubectl
//! rollout undo`.
//!
//! Revision numbers order templates by last use, so rolling back gives the old template the highest number.

use crate::action::{Action, Plan, value};
use crate::owned::{self, matches};
use crate::parent::Parent;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use sha2::{Digest as _, Sha256};
use skiff_json::{Value, json};
use skiff_objects::rollback::Rollback;
use skiff_objects::selector::LabelSelector;
use skiff_types::read::Decode as _;
use skiff_view::{Key, Resource, View};
use std::collections::BTreeSet;

/// One revision of the pod template.
#[derive(Clone, Debug)]
pub struct Revision {
    /// `PARENT-HASH`.
    pub name: String,
    pub number: i64,
    template: Value,
}

/// All revisions of one parent, the newest last.
pub struct Revisions<'a> {
    parent: Parent<'a>,
    revisions: Vec<Revision>,
}

fn resource() -> Resource {
    Resource::new("apps", "v1", "controllerrevisions")
}

impl Revision {
    /// The template hash in the name.
    pub fn hash(&self) -> &str {
        self.name.rsplit('-').next().unwrap_or_default()
    }

    /// The template, or an empty one if the stored data is invalid.
    pub fn template(&self) -> PodTemplateSpec {
        PodTemplateSpec::decode_exact(self.template.to_string().as_bytes()).unwrap_or_default()
    }
}

impl<'a> Revisions<'a> {
    /// Reads the parent's revisions. A parent with none adopts the orphans of an earlier object with its name.
    pub fn read(view: &View, parent: Parent<'a>, selector: &LabelSelector, plan: &mut Plan) -> Revisions<'a> {
        let read_revision = |key: &Key| {
            let revision = view.controller_revisions.get(key)?.read();
            let mut template = json!(revision.data?.0.pointer("/spec/template")?);
            template.as_object_mut()?.shift_remove("$patch");
            Some(Revision { name: key.name.clone(), number: revision.revision, template })
        };

        let controlled = view
            .dependents(parent.uid())
            .filter(|identity| identity.controller().is_some_and(|owner| owner.uid == parent.uid()));
        let mut revisions: Vec<_> = controlled.filter_map(|identity| read_revision(&identity.key)).collect();

        if revisions.is_empty() && !parent.is_deleting() {
            let prefix = format!("{}-", parent.name());
            let orphans = view.controller_revisions.namespace(parent.namespace()).filter(|(key, revision)| {
                let is_free = revision.identity.controller().is_none() && !revision.identity.deleting;
                is_free && key.name.starts_with(&prefix) && matches(selector, Some(&revision.labels))
            });
            for (key, revision) in orphans {
                plan.push(owned::adopt(&revision.identity, &parent.reference()));
                revisions.extend(read_revision(key));
            }
        }

        revisions.sort_by(|a, b| (a.number, &a.name).cmp(&(b.number, &b.name)));
        Revisions { parent, revisions }
    }

    pub fn named(&self, name: &str) -> Option<&Revision> {
        self.revisions.iter().find(|revision| revision.name == name)
    }

    /// The revision that the pods run, given that of the parent's template, and the rollback that decides so.
    pub fn after_rollback(&self, of_template: Revision) -> (Revision, Option<Rollback>) {
        let rollback = Rollback::in_metadata(self.parent.meta).filter(|found| found.applies_to(&of_template.name));
        match rollback.as_ref().and_then(|rollback| self.named(&rollback.target)) {
            Some(target) => (target.clone(), rollback),
            None => (of_template, None),
        }
    }

    /// Returns the revision of the current template, creating it or making it the newest. `label` is the label key for
    /// its hash.
    pub fn ensure_current(
        &mut self,
        view: &View,
        template: &PodTemplateSpec,
        label: &str,
        plan: &mut Plan,
    ) -> Revision {
        let template_json = value(template);
        let newest = self.revisions.last().map_or(0, |revision| revision.number);
        if let Some(index) = self.revisions.iter().rposition(|revision| revision.template == template_json) {
            let mut existing = self.revisions.remove(index);
            if index < self.revisions.len() {
                existing.number = newest.saturating_add(1);
                let patch = json!({"revision": existing.number});
                let key = Key::new(self.parent.namespace(), &existing.name);
                plan.push(Action::Patch { resource: resource(), key, subresource: None, patch });
            }
            self.revisions.push(existing.clone());
            return existing;
        }

        let name = |hash: &str| format!("{}-{hash}", self.parent.name());
        let is_free =
            |hash: &String| view.controller_revisions.get(&Key::new(self.parent.namespace(), name(hash))).is_none();
        let hash =
            (0..=i32::MAX).map(|collisions| template_hash(template, collisions)).find(is_free).unwrap_or_default();
        let new = Revision { name: name(&hash), number: newest.saturating_add(1), template: template_json };
        plan.push(Action::Create { resource: resource(), object: self.object(&new, template, label), announce: None });
        self.revisions.push(new.clone());
        new
    }

    fn object(&self, new: &Revision, template: &PodTemplateSpec, label: &str) -> Value {
        let mut labels = template.metadata.as_ref().and_then(|metadata| metadata.labels.clone()).unwrap_or_default();
        labels.insert(label.into(), new.hash().into());
        let mut annotations = self.parent.meta.annotations.clone().unwrap_or_default();
        annotations.remove("kubectl.kubernetes.io/last-applied-configuration");

        let mut data = json!({"$patch": "replace"});
        if let (Some(data), Some(template)) = (data.as_object_mut(), new.template.as_object()) {
            data.extend(template.clone());
        }

        let mut object = json!({
            "apiVersion": "apps/v1",
            "kind": "ControllerRevision",
            "metadata": {
                "name": new.name,
                "namespace": self.parent.namespace(),
                "labels": labels,
                "ownerReferences": [self.parent.reference()],
            },
            "data": {"spec": {"template": data}},
            "revision": new.number,
        });
        if !annotations.is_empty() {
            object["metadata"]["annotations"] = json!(annotations);
        }
        object
    }

    /// Deletes unused revisions beyond `history_limit`, oldest first.
    pub fn prune(&self, view: &View, in_use: &BTreeSet<&str>, history_limit: Option<i32>, plan: &mut Plan) {
        let unused: Vec<_> = self.revisions.iter().filter(|revision| !in_use.contains(&*revision.name)).collect();
        let excess = unused.len().saturating_sub(history_limit.unwrap_or(10).max(0) as usize);
        for revision in unused.into_iter().take(excess) {
            let key = Key::new(self.parent.namespace(), &revision.name);
            let Some(existing) = view.controller_revisions.get(&key) else { continue };
            plan.push(Action::Delete {
                resource: resource(),
                key,
                uid: existing.identity.uid.clone(),
                resource_version: None,
                propagation: None,
                grace_seconds: None,
            });
        }
    }
}

/// A ten-character hash of a template. Increment `collisions` if the name is taken.
pub fn template_hash(template: &PodTemplateSpec, collisions: i32) -> String {
    // Characters that cannot spell words.
    const SAFE: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
    let mut hasher = Sha256::new();
    hasher.update(value(template).to_string());
    hasher.update(collisions.to_be_bytes());
    hasher.finalize().iter().take(10).map(|byte| SAFE[*byte as usize % SAFE.len()] as char).collect()
}
