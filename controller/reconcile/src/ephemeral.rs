//! Creates the pod-owned PVCs of generic ephemeral volumes.
//!
//! Source of the rules: Kubernetes documentation, "Ephemeral Volumes".

use crate::action::{Action, Context, EventNote, Plan};
use crate::{Controller, Reads};
use skiff_json::json;
use skiff_view::{Change, Key, Resource, View};

pub(crate) struct Ephemeral;

impl Controller for Ephemeral {
    fn name(&self) -> &'static str {
        "ephemeral"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("", "pods"), ("", "persistentvolumeclaims")])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        if change.resource.plural == "pods" {
            let has_ephemeral_volumes = view.pods.get(&change.key).is_some_and(|pod| !pod.ephemeral.is_empty());
            return has_ephemeral_volumes.then(|| change.key.clone()).into_iter().collect();
        }
        let pods = change.gone.then(|| view.pods_with_claim(&change.key)).into_iter().flatten();
        pods.filter(|(_, pod)| !pod.ephemeral.is_empty()).map(|(key, _)| key.clone()).collect()
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.pods.iter().filter(|(_, pod)| !pod.ephemeral.is_empty()).map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(pod) = context.view.pods.get(key).filter(|pod| !pod.is_deleting() && !pod.is_finished()) else {
            return plan;
        };

        let resource = Resource::new("", "v1", "persistentvolumeclaims");
        for (name, template) in &pod.ephemeral {
            match context.view.identity_at(&resource, &Key::new(&key.namespace, &**name)) {
                Some(claim) if claim.controller().is_some_and(|owner| owner.uid == pod.identity.uid) => {}
                Some(_) => {
                    let note = EventNote {
                        resource: Resource::new("", "v1", "pods"),
                        kind: "Pod".into(),
                        key: key.clone(),
                        uid: pod.identity.uid.clone(),
                        warning: true,
                        reason: "FailedBinding",
                        message: format!(
                            "PVC {}/{name} was not created for pod {key} (pod is not owner)",
                            key.namespace
                        ),
                    };
                    plan.actions.extend(note.once(context.view));
                }
                None => {
                    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": key.name, "uid": pod.identity.uid,
                        "controller": true, "blockOwnerDeletion": true});
                    let template_meta = template.metadata.clone().unwrap_or_default();
                    let metadata = json!({"name": name, "namespace": key.namespace, "labels": template_meta.labels,
                        "annotations": template_meta.annotations, "ownerReferences": [owner]});
                    let object = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": template.spec});
                    plan.push(Action::Create { resource: resource.clone(), object, announce: None });
                }
            }
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, check, object, owned_by};
    use skiff_json::Value;

    #[test]
    fn creates_claims_owned_by_the_pod() {
        let template =
            json!({"metadata": {"labels": {"a": "b"}}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {}}});
        let volumes =
            json!([{"name": "v", "ephemeral": {"volumeClaimTemplate": template}}, {"name": "e", "emptyDir": {}}]);

        let pod = |patch: Value| {
            let mut pod = object("v1", "Pod", "p", json!({"spec": {"containers": [], "volumes": volumes}}));
            crate::testing::merge(&mut pod, patch);
            pod
        };

        let claim = |owner: Value| {
            object("v1", "PersistentVolumeClaim", "p-v", json!({"metadata": {"ownerReferences": owner}}))
        };

        let check = |case: &str, objects: Vec<Value>, expected: &[&str]| {
            check(case, &World::of(objects), &Ephemeral, "d/p", expected)
        };

        check("the PVC is missing", vec![pod(json!({}))], &["create persistentvolumeclaims d/p-v"]);
        check("the PVC exists", vec![pod(json!({})), claim(owned_by("v1", "Pod", "p"))], &[]);

        let warning = "warning Pod d/p FailedBinding: PVC d/p-v was not created for pod d/p (pod is not owner)";
        check("an unrelated PVC has the name", vec![pod(json!({})), claim(json!([]))], &[warning]);
        check("the pod has terminated", vec![pod(json!({"status": {"phase": "Failed"}}))], &[]);

        let mut world = World::of([pod(json!({}))]);
        let removal = world.remove(&claim(json!([])));
        assert_eq!(world.affected_keys(&Ephemeral, &removal), "d/p");
    }
}
