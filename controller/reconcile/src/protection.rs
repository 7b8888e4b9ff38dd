//! PVC and PV protection: removes the protection finalizer once the object is no longer in use.
//!
//! Source: Kubernetes documentation, "Persistent Volumes", "Storage Object in Use Protection".

use crate::action::{Action, Context, Plan};
use crate::{Controller, Reads};
use skiff_json::json;
use skiff_view::{Change, Identity, Key, Pod, Resource, View};
use std::sync::Arc;

pub(crate) struct Protection;

const CLAIM: &str = "kubernetes.io/pvc-protection";
const VOLUME: &str = "kubernetes.io/pv-protection";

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
        let claims = view.persistent_volume_claims.namespace(&change.key.namespace).filter(|_| change.gone);
        claims.filter(|(_, claim)| claim.metadata.deletion_timestamp.is_some()).map(|(key, _)| key.clone()).collect()
    }

    fn all(&self, view: &View) -> Vec<Key> {
        let claims = view.persistent_volume_claims.iter().map(|(key, _)| key);
        claims.chain(view.persistent_volumes.iter().map(|(key, _)| key)).cloned().collect()
    }

    fn plan(&self, c: &Context<'_>, key: &Key) -> Plan {
        let (plural, finalizer) =
            if key.namespace.is_empty() { ("persistentvolumes", VOLUME) } else { ("persistentvolumeclaims", CLAIM) };
        let mut plan = Plan::default();
        let Some(object) = c.view.identity_at(&Resource::new("", "v1", plural), key) else { return plan };
        let is_held = object.deleting && object.finalizers.iter().any(|one| one == finalizer);
        let is_used = if key.namespace.is_empty() { is_bound(c.view, key) } else { has_pod(c.view, key) };
        if is_held && !is_used {
            plan.push(release(object, finalizer));
        }
        plan
    }
}

fn is_bound(view: &View, volume: &Key) -> bool {
    let status = view.persistent_volumes.get(volume).and_then(|volume| volume.status.as_ref());
    status.and_then(|status| status.phase.as_deref()) == Some("Bound")
}

/// Unscheduled pods do not count, because no pod starts with a terminating PVC.
fn has_pod(view: &View, claim: &Key) -> bool {
    let counts = |pod: &Pod| pod.node.is_some() && !skiff_api::bug!("claims_in_use_go");
    let mut pods = view.pods.namespace(&claim.namespace).filter(|(_, pod)| counts(pod));
    pods.any(|(_, pod)| pod.claims.iter().any(|name| **name == *claim.name))
}

fn release(object: &Arc<Identity>, finalizer: &str) -> Action {
    let others: Vec<_> = object.finalizers.iter().filter(|one| *one != finalizer).collect();
    Action::Change { object: object.clone(), patch: json!({"metadata": {"finalizers": others}}) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, check, merge, object};
    use skiff_json::Value;

    fn held(kind: &str, name: &str, finalizer: &str, rest: Value) -> Value {
        let meta = json!({"metadata": {"finalizers": [finalizer, "x"], "deletionTimestamp": "1970-01-01T00:16:39Z"}});
        let mut held = object("v1", kind, name, meta);
        merge(&mut held, rest);
        held
    }

    #[test]
    fn keeps_finalizer_while_in_use() {
        let claim = || held("PersistentVolumeClaim", "c", CLAIM, json!({}));
        let pod = |node: &str| {
            let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
            object("v1", "Pod", "p", json!({"spec": {"containers": [], "nodeName": node, "volumes": volumes}}))
        };
        let claims = |what: &str, objects: Vec<Value>, expect: &[&str]| {
            check(what, &World::of(objects), &Protection, "d/c", expect);
        };
        let goes = ["update persistentvolumeclaims d/c metadata.finalizers=[\"x\"]"];
        claims("unused", vec![claim()], &goes);
        claims("a pod does", vec![claim(), pod("n")], &[]);
        claims("a pod would like to", vec![claim(), pod("")], &goes);
        claims("it is not deleted", vec![object("v1", "PersistentVolumeClaim", "c", json!({}))], &[]);
        let volume = |phase: &str| held("PersistentVolume", "v", VOLUME, json!({"status": {"phase": phase}}));
        check("a volume in use", &World::of([volume("Bound")]), &Protection, "v", &[]);
        let goes = ["update persistentvolumes v metadata.finalizers=[\"x\"]"];
        check("and one that is not", &World::of([volume("Released")]), &Protection, "v", &goes);
        let mut world = World::of([claim(), pod("n")]);
        let gone = world.remove(&pod("n"));
        assert_eq!(world.affected_keys(&Protection, &gone), "d/c");
    }
}
