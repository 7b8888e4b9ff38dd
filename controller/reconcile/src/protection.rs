//! PVC and PV protection: keeps the protection finalizer until the object is deleted and no longer in use.
//!
//! Source: Kubernetes documentation, "Persistent Volumes", "Storage Object in Use Protection".

use crate::action::{Action, Context, Plan};
use crate::{Controller, Reads};
use skiff_json::json;
use skiff_view::{Change, Identity, Key, Pod, Resource, View};
use std::sync::Arc;

pub(crate) struct Protection;

const CLAIM_FINALIZER: &str = "kubernetes.io/pvc-protection";
const VOLUME_FINALIZER: &str = "kubernetes.io/pv-protection";

impl Controller for Protection {
    fn name(&self) -> &'static str {
        "protection"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("", "persistentvolumeclaims"), ("", "persistentvolumes"), ("", "pods")])
    }

    /// A key names a PVC, or a PV if it has no namespace.
    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        if change.resource.plural != "pods" {
            return vec![change.key.clone()];
        }
        if !change.gone && !view.pods.get(&change.key).is_some_and(|pod| has_shut_down(pod)) {
            return Vec::new();
        }

        let claims = view.persistent_volume_claims.namespace(&change.key.namespace);
        claims.filter(|(_, claim)| claim.metadata.deletion_timestamp.is_some()).map(|(key, _)| key.clone()).collect()
    }

    fn all(&self, view: &View) -> Vec<Key> {
        let claims = view.persistent_volume_claims.iter().map(|(key, _)| key);
        claims.chain(view.persistent_volumes.iter().map(|(key, _)| key)).cloned().collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let (plural, finalizer) = if key.namespace.is_empty() {
            ("persistentvolumes", VOLUME_FINALIZER)
        } else {
            ("persistentvolumeclaims", CLAIM_FINALIZER)
        };
        let mut plan = Plan::default();
        let Some(object) = context.view.identity_at(&Resource::new("", "v1", plural), key) else { return plan };
        let is_protected = object.finalizers.iter().any(|name| name == finalizer);
        let is_used =
            || if key.namespace.is_empty() { is_bound(context.view, key) } else { has_pod(context.view, object) };

        if object.deleting && is_protected && !is_used() {
            plan.push(release(object, finalizer));
        } else if !object.deleting && !is_protected {
            // `kubectl replace` drops the finalizer.
            let finalizers = [&object.finalizers[..], &[finalizer.to_owned()]].concat();
            plan.push(Action::Change {
                object: object.clone(),
                patch: json!({"metadata": {"finalizers": finalizers}}),
            });
        }
        plan
    }
}

fn is_bound(view: &View, volume: &Key) -> bool {
    let status = view.persistent_volumes.get(volume).and_then(|volume| volume.status.as_ref());
    status.and_then(|status| status.phase.as_deref()) == Some("Bound")
}

/// Unscheduled pods do not count, because no pod starts with a terminating PVC.
fn has_pod(view: &View, claim: &Identity) -> bool {
    let is_counted = |pod: &Pod| pod.node.is_some() && !skiff_types::bug!("claims_in_use_go");
    view.pods_with_claim(&claim.key).any(|(_, pod)| is_counted(pod) && holds(pod, claim))
}

/// A pod holds the PVC of an ephemeral volume only if it owns it, and only until it has shut down: in a foreground
/// deletion the pod then waits for the PVC.
fn holds(pod: &Pod, claim: &Identity) -> bool {
    let is_ephemeral = pod.ephemeral.iter().any(|(name, _)| **name == *claim.key.name);
    let is_owner = claim.controller().is_some_and(|owner| owner.uid == pod.identity.uid);
    !is_ephemeral || is_owner && !has_shut_down(pod)
}

/// Whether its node has finished with the pod, or it was deleted by force.
fn has_shut_down(pod: &Pod) -> bool {
    pod.is_deleting() && pod.deletion_grace_seconds == Some(0)
}

fn release(object: &Arc<Identity>, finalizer: &str) -> Action {
    let others: Vec<_> = object.finalizers.iter().filter(|name| *name != finalizer).collect();
    Action::Change { object: object.clone(), patch: json!({"metadata": {"finalizers": others}}) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, check, merge, object};
    use skiff_json::Value;

    fn terminating(kind: &str, name: &str, finalizer: &str, patch: Value) -> Value {
        let meta = json!({"metadata": {"finalizers": [finalizer, "x"], "deletionTimestamp": "1970-01-01T00:16:39Z"}});
        let mut terminating = object("v1", kind, name, meta);
        merge(&mut terminating, patch);
        terminating
    }

    #[test]
    fn keeps_finalizer_while_in_use() {
        let claim = || terminating("PersistentVolumeClaim", "c", CLAIM_FINALIZER, json!({}));
        let pod = |node: &str| {
            let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
            object("v1", "Pod", "p", json!({"spec": {"containers": [], "nodeName": node, "volumes": volumes}}))
        };

        let check_claim = |case: &str, objects: Vec<Value>, expected: &[&str]| {
            check(case, &World::of(objects), &Protection, "d/c", expected);
        };
        let released = ["update persistentvolumeclaims d/c metadata.finalizers=[\"x\"]"];

        check_claim("unused", vec![claim()], &released);
        check_claim("used by a scheduled pod", vec![claim(), pod("n")], &[]);
        check_claim("referenced by an unscheduled pod", vec![claim(), pod("")], &released);

        let live = |finalizers: &[&str]| {
            vec![object("v1", "PersistentVolumeClaim", "c", json!({"metadata": {"finalizers": finalizers}}))]
        };

        check_claim("it is not deleted", live(&[CLAIM_FINALIZER]), &[]);
        check_claim(
            "it lost the finalizer",
            live(&[]),
            &[&released[0].replace("\"x", &format!("\"{CLAIM_FINALIZER}"))],
        );

        let volume =
            |phase: &str| terminating("PersistentVolume", "v", VOLUME_FINALIZER, json!({"status": {"phase": phase}}));
        check("a volume in use", &World::of([volume("Bound")]), &Protection, "v", &[]);

        let released = ["update persistentvolumes v metadata.finalizers=[\"x\"]"];
        check("a released volume", &World::of([volume("Released")]), &Protection, "v", &released);

        let mut world = World::of([claim(), pod("n")]);
        let removal = world.remove(&pod("n"));
        assert_eq!(world.affected_keys(&Protection, &removal), "d/c");
    }

    #[test]
    fn an_ephemeral_claim_is_held_only_by_its_running_owner() {
        for (owner, grace_seconds, is_released) in [("p", 30, false), ("p", 0, true), ("other", 30, true)] {
            let metadata = json!({"uid": "p", "deletionTimestamp": "1970-01-01T00:16:39Z", "deletionGracePeriodSeconds": grace_seconds});
            let spec = json!({"nodeName": "n", "volumes": [{"name": "v", "ephemeral": {"volumeClaimTemplate": {"spec": {}}}}]});
            let owners = json!([{"apiVersion": "v1", "kind": "Pod", "name": owner, "uid": owner, "controller": true}]);
            let mut world = World::of([terminating(
                "PersistentVolumeClaim",
                "p-v",
                CLAIM_FINALIZER,
                json!({"metadata": {"ownerReferences": owners}}),
            )]);

            let change = world.put(object("v1", "Pod", "p", json!({"metadata": metadata, "spec": spec})));
            assert_eq!(world.affected_keys(&Protection, &change) == "d/p-v", grace_seconds == 0);
            assert_eq!(!world.plan(&Protection, "d/p-v").actions.is_empty(), is_released, "{owner} {grace_seconds}");
        }
    }
}
