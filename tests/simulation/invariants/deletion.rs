//! Deletion invariants: owners, finalizers, namespaces and taint-based eviction.

use super::accessors::{bound_to, is_active, is_namespace_terminating, origin, set_of};
use super::{CONTROLLED, DRIVEN, HELD, ORPHANS, PLAN_MS, PODS_FIRST, Violation};
use k8s_openapi::api::core::v1::Node;
use skiff_failover::fencing::Failover;
use skiff_reconcile::failover::{Policy, policy};
use skiff_view::{Change, Identity, Key, Lease, Pod, View};
use std::collections::{BTreeMap, BTreeSet};

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";
/// A client's finalizer.
pub const HOLD: &str = "example.com/hold";

#[derive(Default)]
pub struct Deletions {
    /// Clients have removed their finalizers.
    pub calm: bool,
    /// The time of each object's last owner change, by UID.
    owned_ms: BTreeMap<String, i64>,
    /// By node name: whether it evicts pods, and since when.
    evicts: BTreeMap<String, (bool, i64)>,
    lost: BTreeSet<String>,
    partitioned: bool,
    /// The last time that a pod with a priority was seen pending.
    urgent_ms: Option<i64>,
    /// Pods that clients deleted or evicted.
    pub unwanted: BTreeSet<Key>,
}

/// Ignores condition taints, which only mirror the node's liveness.
fn is_tainted(node: &Node) -> bool {
    let taints = node.spec.as_ref().and_then(|s| s.taints.as_ref());
    taints.into_iter().flatten().any(|t| t.effect == "NoExecute" && !t.key.starts_with("node.kubernetes.io/"))
}

impl Deletions {
    /// Records which nodes are considered lost.
    pub fn set_lost_nodes(&mut self, view: &View, lost: BTreeSet<String>, now_ms: i64) {
        self.partitioned = lost.len() * 2 > view.nodes.len();
        self.lost = lost;
        self.update_evictions(view, now_ms);
    }

    fn update_evictions(&mut self, view: &View, now_ms: i64) {
        for (key, node) in view.nodes.iter() {
            let evicts = is_tainted(node) || self.lost.contains(&key.name) && !self.partitioned;
            let known = self.evicts.entry(key.name.clone()).or_insert((evicts, now_ms));
            if known.0 != evicts {
                *known = (evicts, now_ms);
            }
        }
    }

    pub fn changed(&mut self, before: &View, after: &View, change: &Change, now_ms: i64) -> Result<(), Violation> {
        if let Some(new) = &change.after {
            let before = change.before.as_ref().filter(|old| old.uid == new.uid);
            if before.is_none_or(|old| old.owners != new.owners) {
                self.owned_ms.insert(new.uid.clone(), now_ms);
            }
        }

        if before.pods.values().any(|pod| pod.spec.priority > Some(0) && bound_to(pod).is_none()) {
            self.urgent_ms = Some(now_ms);
        }

        match change.resource.plural.as_str() {
            "nodes" => self.update_evictions(after, now_ms),
            "pods" => self.check_eviction(before, after, &change.key, now_ms)?,
            "configmaps" => pods_first(after, change)?,
            _ => {}
        }

        let Some(old) = &change.before else { return Ok(()) };
        self.orphaned(after, old, change, now_ms)?;
        match &change.after {
            Some(new) if new.uid == old.uid => check_not_stolen(old, new),
            _ => self.gone(before, old, now_ms),
        }
    }

    /// Every eviction has a reason.
    fn check_eviction(&self, before: &View, after: &View, key: &Key, now_ms: i64) -> Result<(), Violation> {
        // A pod that no client deleted was evicted by the control plane.
        let old =
            before.pods.get(key).filter(|p| !p.is_deleting() && p.disrupted.is_some() && !self.unwanted.contains(key));
        let Some(old) = old.filter(|_| after.pods.get(key).is_none_or(|p| p.is_deleting())) else { return Ok(()) };
        // Or it was preempted by a higher-priority pod.
        if self.urgent_ms.is_some_and(|pending_ms| now_ms - pending_ms <= PLAN_MS) && old.spec.priority <= Some(0) {
            return Ok(());
        }
        let node = bound_to(old).unwrap_or_default();
        match self.evicts.get(node) {
            Some((false, since)) if now_ms - since > PLAN_MS => {
                Err(Violation::new(DRIVEN, format!("{key} was evicted from {node} without cause")))
            }
            _ => Ok(()),
        }
    }

    /// After an orphaning deletion, no object references the owner.
    fn orphaned(&self, after: &View, old: &Identity, change: &Change, now_ms: i64) -> Result<(), Violation> {
        let has = |i: &Identity| i.finalizers.iter().any(|f| f == ORPHAN);
        if !has(old) || change.after.as_ref().is_some_and(|new| has(new)) {
            return Ok(());
        }
        let is_old = |i: &Identity| self.owned_ms.get(&i.uid).is_some_and(|since| now_ms - since > PLAN_MS);
        let names = |i: &Identity| i.owners.iter().any(|o| o.uid == old.uid);
        after.identities().find(|i| names(i) && is_old(i)).map_or(Ok(()), |left| {
            Err(Violation::new(ORPHANS, format!("{} was deleted with orphaning, but still owns {}", old.key, left.key)))
        })
    }

    /// Foreground deletion waits for blocking dependents, finalizers block deletion, and a live owner's dependents
    /// stay.
    fn gone(&self, before: &View, old: &Identity, now_ms: i64) -> Result<(), Violation> {
        let what = format!("{} {}", old.resource.plural, old.key);
        if !self.calm && old.finalizers.iter().any(|f| f == HOLD) {
            return Err(Violation::new(HELD, format!("{what} still had finalizers {:?}", old.finalizers)));
        }
        let going = is_namespace_terminating(before, &old.key.namespace);

        // Namespace deletion ignores the order among its content.
        if old.deleting && !going && old.finalizers.iter().any(|f| f == FOREGROUND) {
            // A dependent that was just created or adopted, by a plan from before the deletion, has not been observed
            // yet.
            let is_old = |i: &Identity| self.owned_ms.get(&i.uid).is_some_and(|since| now_ms - since > PLAN_MS);
            let blocks = |i: &&std::sync::Arc<Identity>| {
                i.owners.iter().any(|o| o.uid == old.uid && o.blocks_deletion) && is_old(i)
            };
            if let Some(other) = before.identities().find(blocks) {
                return Err(Violation::new(HELD, format!("{what} was deleted before {}", other.key)));
            }
        }

        // Clients never delete ConfigMaps.
        let stays = |i: &&std::sync::Arc<Identity>| !i.deleting && old.owners.iter().any(|o| o.uid == i.uid);
        if old.resource.plural == "configmaps"
            && !going
            && let Some(owner) = before.identities().find(stays)
        {
            return Err(Violation::new(HELD, format!("{what} was deleted, but its owner {} remains", owner.key)));
        }
        Ok(())
    }
}

/// No controller takes an object from another.
fn check_not_stolen(old: &Identity, new: &Identity) -> Result<(), Violation> {
    let controller_of = |i: &Identity| i.owners.iter().find(|o| o.controller).map(|o| (o.name.clone(), o.uid.clone()));
    match (controller_of(old), controller_of(new)) {
        // A StatefulSet transfers PVCs to pods that are being scaled down.
        (Some(was), Some(is)) if was.1 != is.1 && new.resource.plural != "persistentvolumeclaims" => {
            let what = format!("{} {}", new.resource.plural, new.key);
            Err(Violation::new(CONTROLLED, format!("{what} changed controller from {} to {}", was.0, is.0)))
        }
        _ => Ok(()),
    }
}

/// Objects that pods read exist until the pods are gone.
fn pods_first(view: &View, change: &Change) -> Result<(), Violation> {
    let namespace = &change.key.namespace;
    let is_shared = change.gone && change.key.name == "kube-root-ca.crt" && is_namespace_terminating(view, namespace);
    let pod = view.pods.namespace(namespace).map(|(key, _)| key).next().filter(|_| is_shared);
    pod.map_or(Ok(()), |pod| Err(Violation::new(PODS_FIRST, format!("{} was deleted before {pod}", change.key))))
}

/// Pods of a long-lost node have been replaced.
pub fn replaced(view: &View, node: &str) -> Result<(), Violation> {
    let mut on_node = view.pods.iter().filter(|(_, pod)| bound_to(pod) == Some(node));
    let has_spare = |pod: &Pod| {
        let mut others = view.pods.values().filter(|other| is_active(other) && bound_to(other) != Some(node));
        others.any(|other| origin(other) == origin(pod))
    };

    // A quota may reject the replacement, and a set that is being deleted creates none.
    let may_create = |pod: &Pod| {
        view.resource_quotas.namespace(&pod.identity.key.namespace).next().is_none()
            && set_of(view, pod).is_none_or(|set| !set.packed.identity.deleting)
    };
    let is_overdue = |pod: &Pod| match policy(view, Failover::Fence, pod) {
        Policy::Spare => may_create(pod) && !has_spare(pod),
        Policy::Fence => pod.lease == Lease::Armed,
        Policy::Wait(_) => false,
    };
    let left = on_node.find(|(_, pod)| is_active(pod) && is_overdue(pod));
    left.map_or(Ok(()), |(key, pod)| {
        let detail = format!("{key} ({}) counts though {node} is lost", pod.identity.uid);
        Err(Violation::new(super::REPLACED, detail))
    })
}
