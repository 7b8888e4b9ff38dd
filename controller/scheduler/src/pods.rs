//! Tracks each pod's scheduling state: pending, assumed on a node (decided but not yet in the view), reserved after
//! preemption, or bound.
//!
//! An assumption holds until the view shows the pod bound, deleted, finished or terminating. A view that still shows it
//! pending is only lagging. If a binding is rejected, the caller calls [`Scheduler::forget`].

use crate::facts::{NodeFacts, Placement, PodFacts};
use crate::ids::{ClassId, NodeId, PodId};
use crate::queue::{Arrival, back_off};
use crate::{Change, Key, Scheduler, View};
use skiff_types::bug;
use skiff_view::claims::claim_of;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodState {
    /// In its class's queue.
    Waiting,
    /// In backoff until this time.
    Backoff(Duration),
    Assumed(NodeId),
    /// Capacity on this node is reserved until this time, while the victims terminate.
    Reserved {
        node: NodeId,
        until: Duration,
    },
    Bound {
        node: NodeId,
        ending: bool,
    },
}

#[derive(Debug)]
pub struct Pod {
    pub key: Arc<Key>,
    pub uid: String,
    pub created_s: i64,
    pub class: ClassId,
    pub state: PodState,
    /// The last unschedulable message reported for it.
    pub reported: Option<Arc<str>>,
    /// Consecutive rejected bindings.
    pub rejections: u32,
}

impl Scheduler {
    /// Resyncs from the entire view, at startup or after missed changes. Assumptions are retained unless the view
    /// contradicts them.
    pub fn reset(&mut self, view: &View) {
        let is_gone = |name: &String| view.namespaces.get(&Key::new("", name.as_str())).is_none();
        let namespaces: Vec<_> = self.state.namespaces.keys().filter(|name| is_gone(name)).cloned().collect();
        for name in &namespaces {
            self.state.set_namespace(name, None);
        }
        for (key, _) in view.namespaces.iter() {
            self.sync_namespace(view, key);
        }

        let nodes: Vec<_> = self.state.nodes.iter().map(|(_, node)| Key::new("", &*node.name)).collect();
        for key in nodes.iter().chain(view.nodes.iter().map(|(key, _)| key)) {
            self.sync_node(view, key);
        }

        let deleted_pods: Vec<_> = self.by_key.keys().filter(|key| view.pods.get(key).is_none()).cloned().collect();
        for key in &deleted_pods {
            self.sync_pod(key, None);
        }
        for (key, pod) in view.pods.iter() {
            self.sync_pod(key, PodFacts::of(pod, view));
        }

        self.devices.reset(view);
        self.retry_claim_users(|_| true);

        self.budgets.clear();
        for (key, _) in view.disruption_budgets.iter() {
            self.sync_budget(view, key);
        }
    }

    /// Applies changes. The view may already be ahead of them.
    pub fn update(&mut self, view: &View, changes: &[Change]) {
        let mut have_drivers_changed = false;
        for change in changes {
            match (change.resource.group.as_str(), change.resource.plural.as_str()) {
                ("", "pods") => {
                    self.sync_pod(&change.key, view.pods.get(&change.key).and_then(|pod| PodFacts::of(pod, view)))
                }
                ("", "nodes") => self.sync_node(view, &change.key),
                ("", "namespaces") => self.sync_namespace(view, &change.key),
                ("policy", "poddisruptionbudgets") => self.sync_budget(view, &change.key),
                ("", "persistentvolumeclaims") => self.sync_claim(view, &change.key),
                ("", "persistentvolumes") | ("storage.k8s.io", "storageclasses") => {
                    self.sync_storage(view, &change.key)
                }
                ("storage.k8s.io", plural @ ("csinodes" | "csidrivers" | "csistoragecapacities")) => {
                    if plural == "csinodes" {
                        self.sync_node(view, &change.key);
                    }
                    have_drivers_changed = true;
                }
                ("resource.k8s.io", "resourceclaims") => {
                    let is_freed = self.devices.sync_claim(view, &change.key);
                    for (key, pod) in view.pods_with_devices(&change.key) {
                        self.sync_pod(key, PodFacts::of(pod, view));
                    }
                    self.retry_claim_users(|claim| is_freed || *claim == change.key);
                }
                ("resource.k8s.io", "resourceslices") => {
                    self.devices.offers.set(&change.key.name, view.resource_slices.get(&change.key));
                    self.retry_claim_users(|_| true);
                }
                ("resource.k8s.io", "deviceclasses") => {
                    self.devices.classes = view.device_classes.clone();
                    self.retry_claim_users(|_| true);
                }
                _ => {}
            }
        }

        if have_drivers_changed {
            for claim in view.unbound_claims() {
                self.sync_claim(view, claim);
            }
        }
    }

    /// Retries pending pods that use a matching ResourceClaim.
    fn retry_claim_users(&mut self, is_affected: impl Fn(&Key) -> bool) {
        self.queue.retry_soon(|class| self.state.classes[class].facts.devices.iter().any(&is_affected));
    }

    /// Re-reads the pods that use a changed PVC.
    fn sync_claim(&mut self, view: &View, claim: &Key) {
        for (key, pod) in view.pods_with_claim(claim) {
            self.sync_pod(key, PodFacts::of(pod, view));
        }
    }

    /// A PV or StorageClass changed. Re-reads the bound PVC, or else all unbound ones.
    fn sync_storage(&mut self, view: &View, key: &Key) {
        match view.persistent_volumes.get(key).and_then(|volume| claim_of(volume)) {
            Some(claim) => self.sync_claim(view, &claim),
            None => {
                for claim in view.unbound_claims() {
                    self.sync_claim(view, claim);
                }
            }
        }
    }

    /// Handles a rejected binding: frees the pod's resources and requeues it with backoff. `now` is as in
    /// [`Scheduler::place`]. Does nothing if the view already shows the pod bound or gone.
    pub fn forget(&mut self, key: &Key, uid: &str, now: Duration) {
        let Some(id) = self.by_key.get(key).copied() else { return };
        let pod = &mut self.pods[id];
        if pod.uid != uid || !matches!(pod.state, PodState::Assumed(_) | PodState::Reserved { .. }) {
            return;
        }

        pod.rejections += 1;
        let retry_at = now + back_off(pod.rejections);
        let vacated_node = self.leave(id);
        self.enter(id, PodState::Backoff(retry_at));
        self.remove_node_if_unused(vacated_node);
    }

    fn sync_node(&mut self, view: &View, key: &Key) {
        let drivers = view.csi_nodes.get(key).into_iter().flat_map(|node| crate::storage::drivers(node));
        let drivers = drivers.map(|(name, volumes_max)| (name.to_owned(), volumes_max)).collect();
        let facts = view.nodes.get(key).and_then(|node| Some(NodeFacts { drivers, ..NodeFacts::of(node)? }));
        self.state.set_node(&key.name, facts);
    }

    fn sync_namespace(&mut self, view: &View, key: &Key) {
        let labels = view.namespaces.get(key).map(|namespace| namespace.metadata.labels.clone().unwrap_or_default());
        self.state.set_namespace(&key.name, labels);
    }

    pub(crate) fn sync_pod(&mut self, key: &Key, facts: Option<PodFacts>) {
        let old = self.by_key.get(key).copied();
        let same_pod = old.filter(|id| facts.as_ref().is_some_and(|facts| facts.uid == self.pods[*id].uid));
        if same_pod.is_none()
            && let Some(id) = old
        {
            self.remove(id);
        }
        let Some(facts) = facts else { return };

        let class = self.state.join(facts.class);
        let pod_state = match facts.placement {
            Placement::Waiting => None,
            Placement::On { node, ending } => {
                Some(PodState::Bound { node: self.state.nodes.find_or_insert(&node), ending })
            }
        };

        match same_pod {
            Some(id) => self.move_to(id, class, pod_state),
            None => self.insert(key, facts.uid, facts.created_s, class, pod_state.unwrap_or(PodState::Waiting)),
        }
    }

    fn insert(&mut self, key: &Key, uid: String, created_s: i64, class: ClassId, pod_state: PodState) {
        let key = Arc::new(key.clone());
        let id = self.pods.insert(Pod {
            key: key.clone(),
            uid,
            created_s,
            class,
            state: pod_state,
            reported: None,
            rejections: 0,
        });
        self.by_key.insert(key, id);
        self.enter(id, pod_state);
    }

    /// `pod_state` is None if the view shows the pod pending. It then retains its state, unless it was bound.
    fn move_to(&mut self, id: PodId, class: ClassId, pod_state: Option<PodState>) {
        let pod = &self.pods[id];
        let old_class = pod.class;
        let old = pod.state;
        let pod_state = pod_state.unwrap_or(match old {
            PodState::Bound { .. } => PodState::Waiting,
            other => other,
        });

        let is_fulfilled =
            matches!((old, pod_state), (PodState::Assumed(a), PodState::Bound { node, ending: false }) if a == node);
        if class == old_class && (pod_state == old || is_fulfilled && !bug!("assumed_pods_take_no_room")) {
            self.pods[id].state = pod_state;
        } else {
            let vacated_node = self.leave(id);
            self.pods[id].class = class;
            self.enter(id, pod_state);
            // Clean up last, because the new node may be the same one.
            self.remove_node_if_unused(vacated_node);
        }

        self.leave_class(old_class);
    }

    fn remove(&mut self, id: PodId) {
        let vacated_node = self.leave(id);
        self.remove_node_if_unused(vacated_node);
        if let Some(pod) = self.pods.remove(id) {
            self.by_key.remove(&pod.key);
            self.leave_class(pod.class);
        }
    }

    fn leave_class(&mut self, class: ClassId) {
        if self.state.leave(class) {
            self.orders.forget(class);
        }
    }

    fn arrival(&self, id: PodId) -> Arrival {
        let pod = &self.pods[id];
        Arrival { created_s: pod.created_s, key: pod.key.clone(), pod: id }
    }

    /// Puts a detached pod into a state.
    pub(crate) fn enter(&mut self, id: PodId, pod_state: PodState) {
        let class = self.pods[id].class;
        self.pods[id].state = pod_state;
        match pod_state {
            PodState::Waiting => {
                let arrival = self.arrival(id);
                self.queue.add(class, self.state.classes[class].facts.priority, arrival);
            }
            PodState::Backoff(retry_at) => self.queue.add_later(retry_at, id),
            PodState::Assumed(_) if bug!("assumed_pods_take_no_room") => {}
            PodState::Assumed(node) => self.state.add_pod(class, node, false),
            PodState::Reserved { node, .. } => {
                self.reserved.insert(id);
                self.state.add_pod(class, node, false);
            }
            PodState::Bound { node, ending } => self.state.add_pod(class, node, ending),
        }
    }

    fn remove_node_if_unused(&mut self, vacated_node: Option<NodeId>) {
        if let Some(node) = vacated_node {
            self.state.nodes.remove_if_unused(node);
        }
    }

    /// Detaches a pod from its state. Returns the node that may now be empty.
    pub(crate) fn leave(&mut self, id: PodId) -> Option<NodeId> {
        let pod = &self.pods[id];
        let class = pod.class;
        let (node, ending) = match pod.state {
            PodState::Waiting => {
                let arrival = self.arrival(id);
                self.queue.remove(class, &arrival);
                return None;
            }
            PodState::Backoff(retry_at) => {
                self.queue.remove_later(retry_at, id);
                return None;
            }
            PodState::Assumed(_) if bug!("assumed_pods_take_no_room") => return None,
            PodState::Assumed(node) => (node, false),
            PodState::Reserved { node, .. } => {
                self.reserved.remove(&id);
                (node, false)
            }
            PodState::Bound { node, ending } => (node, ending),
        };

        self.state.remove_pod(class, node, ending);
        Some(node)
    }
}
