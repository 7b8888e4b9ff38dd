//! The pods that concern scheduling, each with its place: waiting, assumed on a node (we said so, and the view does not show it yet), with room kept for it, or bound.
//!
//! An assumption holds until the view shows something else: the pod bound (here or elsewhere), gone, finished, or ending unbound. That it still
//! shows the pod waiting says nothing, since the view lags behind the binding. Who hears that a binding was refused calls [`Scheduler::forget`].

use crate::facts::{NodeFacts, PodFacts, Stand};
use crate::ids::{ClassId, NodeId, PodId};
use crate::queue::{Arrival, back_off};
use crate::{Change, Key, Scheduler, View};
use skiff_api::bug;
use skiff_view::claims::claim_of;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// In its class's line.
    Waiting,
    /// By itself, until then.
    Later(Duration),
    Assumed(NodeId),
    /// On none yet: it has room on this one, until then, as soon as others are gone.
    Kept {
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
    pub place: Place,
    /// What it was told last about why it waits.
    pub told: Option<Arc<str>>,
    /// Bindings in a row that were refused.
    pub refused: u32,
}

impl Scheduler {
    /// Takes in the whole view, for a first time or after news were missed. What was assumed stays so where the view does not say otherwise.
    pub fn reset(&mut self, view: &View) {
        let gone = |name: &String| view.namespaces.get(&Key::new("", name.as_str())).is_none();
        let namespaces: Vec<_> = self.state.namespaces.keys().filter(|n| gone(n)).cloned().collect();
        namespaces.iter().for_each(|name| self.state.set_namespace(name, None));
        view.namespaces.iter().for_each(|(key, _)| self.see_namespace(view, key));
        let nodes: Vec<_> = self.state.nodes.iter().map(|(_, n)| Key::new("", &*n.name)).collect();
        nodes.iter().chain(view.nodes.iter().map(|(key, _)| key)).for_each(|key| self.see_node(view, key));
        let gone: Vec<_> = self.by_key.keys().filter(|key| view.pods.get(key).is_none()).cloned().collect();
        gone.iter().for_each(|key| self.see_pod(key, None));
        view.pods.iter().for_each(|(key, pod)| self.see_pod(key, PodFacts::of(pod, view)));
        self.devices.reset(view);
        self.hasten(|_| true);
        self.budgets.clear();
        view.disruption_budgets.iter().for_each(|(key, _)| self.see_budget(view, key));
    }

    /// Takes in what changed. The view may be ahead of the news.
    pub fn update(&mut self, view: &View, changes: &[Change]) {
        let mut of_drivers = false;
        for change in changes {
            match (change.resource.group.as_str(), change.resource.plural.as_str()) {
                ("", "pods") => {
                    self.see_pod(&change.key, view.pods.get(&change.key).and_then(|p| PodFacts::of(p, view)))
                }
                ("", "nodes") => self.see_node(view, &change.key),
                ("", "namespaces") => self.see_namespace(view, &change.key),
                ("policy", "poddisruptionbudgets") => self.see_budget(view, &change.key),
                ("", "persistentvolumeclaims") => self.see_claim(view, &change.key),
                ("", "persistentvolumes") | ("storage.k8s.io", "storageclasses") => self.see_storage(view, &change.key),
                ("storage.k8s.io", plural @ ("csinodes" | "csidrivers" | "csistoragecapacities")) => {
                    if plural == "csinodes" {
                        self.see_node(view, &change.key);
                    }
                    of_drivers = true;
                }
                ("resource.k8s.io", "resourceclaims") => {
                    let is_freed = self.devices.see_claim(view, &change.key);
                    view.pods_with_devices(&change.key)
                        .for_each(|(key, pod)| self.see_pod(key, PodFacts::of(pod, view)));
                    self.hasten(|claim| is_freed || *claim == change.key);
                }
                ("resource.k8s.io", "resourceslices") => {
                    self.devices.offers.set(&change.key.name, view.resource_slices.get(&change.key));
                    self.hasten(|_| true);
                }
                ("resource.k8s.io", "deviceclasses") => {
                    self.devices.classes = view.device_classes.clone();
                    self.hasten(|_| true);
                }
                _ => {}
            }
        }
        if of_drivers {
            view.open_claims().for_each(|claim| self.see_claim(view, claim));
        }
    }

    /// Pods that wait with one of these claims of devices try again.
    fn hasten(&mut self, concerned: impl Fn(&Key) -> bool) {
        self.queue.hasten(|class| self.state.classes[class].facts.devices.iter().any(&concerned));
    }

    /// A claim says something else: so do the pods with it.
    fn see_claim(&mut self, view: &View, claim: &Key) {
        view.pods_with(claim).for_each(|(key, pod)| self.see_pod(key, PodFacts::of(pod, view)));
    }

    /// A volume or a class came, changed or went: its own claim is told anew, and those that may get one now.
    fn see_storage(&mut self, view: &View, key: &Key) {
        match view.persistent_volumes.get(key).and_then(|volume| claim_of(volume)) {
            Some(claim) => self.see_claim(view, &claim),
            None => view.open_claims().for_each(|claim| self.see_claim(view, claim)),
        }
    }

    /// A binding was refused: the pod's room is free again, and it waits a while before its next turn. `now` is as in [`Scheduler::place`].
    /// Where the view has shown meanwhile that it is bound or gone, nothing happens.
    pub fn forget(&mut self, key: &Key, uid: &str, now: Duration) {
        let Some(id) = self.by_key.get(key).copied() else { return };
        let pod = &mut self.pods[id];
        if pod.uid != uid || !matches!(pod.place, Place::Assumed(_) | Place::Kept { .. }) {
            return;
        }
        pod.refused += 1;
        let at = now + back_off(pod.refused);
        let left = self.leave(id);
        self.enter(id, Place::Later(at));
        self.tidy(left);
    }

    fn see_node(&mut self, view: &View, key: &Key) {
        let drivers = view.csi_nodes.get(key).into_iter().flat_map(|node| crate::storage::drivers(node));
        let drivers = drivers.map(|(name, volumes_max)| (name.to_owned(), volumes_max)).collect();
        self.state
            .set_node(&key.name, view.nodes.get(key).and_then(|n| Some(NodeFacts { drivers, ..NodeFacts::of(n)? })));
    }

    fn see_namespace(&mut self, view: &View, key: &Key) {
        let labels = view.namespaces.get(key).map(|n| n.metadata.labels.clone().unwrap_or_default());
        self.state.set_namespace(&key.name, labels);
    }

    fn see_pod(&mut self, key: &Key, facts: Option<PodFacts>) {
        let old = self.by_key.get(key).copied();
        let same = old.filter(|id| facts.as_ref().is_some_and(|f| f.uid == self.pods[*id].uid));
        if same.is_none()
            && let Some(id) = old
        {
            self.remove(id);
        }
        let Some(facts) = facts else { return };
        let class = self.state.join(facts.class);
        let place = match facts.stand {
            Stand::Waiting => None,
            Stand::On { node, ending } => Some(Place::Bound { node: self.state.nodes.name_or_new(&node), ending }),
        };
        match same {
            Some(id) => self.move_to(id, class, place),
            None => self.insert(key, facts.uid, facts.created_s, class, place.unwrap_or(Place::Waiting)),
        }
    }

    fn insert(&mut self, key: &Key, uid: String, created_s: i64, class: ClassId, place: Place) {
        let key = Arc::new(key.clone());
        let (told, refused) = (None, 0);
        let id = self.pods.insert(Pod { key: key.clone(), uid, created_s, class, place, told, refused });
        self.by_key.insert(key, id);
        self.enter(id, place);
    }

    /// `place` is None where the view shows it waiting: then it stays where it is, unless it was bound.
    fn move_to(&mut self, id: PodId, class: ClassId, place: Option<Place>) {
        let pod = &self.pods[id];
        let (old_class, old) = (pod.class, pod.place);
        let place = place.unwrap_or(match old {
            Place::Bound { .. } => Place::Waiting,
            other => other,
        });
        let fulfilled = matches!((old, place), (Place::Assumed(a), Place::Bound { node, ending: false }) if a == node);
        if class == old_class && (place == old || fulfilled && !bug!("assumed_pods_take_no_room")) {
            self.pods[id].place = place;
        } else {
            let left = self.leave(id);
            self.pods[id].class = class;
            self.enter(id, place);
            // Only now: it may be the same node.
            self.tidy(left);
        }
        self.part(old_class);
    }

    fn remove(&mut self, id: PodId) {
        let left = self.leave(id);
        self.tidy(left);
        if let Some(pod) = self.pods.remove(id) {
            self.by_key.remove(&pod.key);
            self.part(pod.class);
        }
    }

    fn part(&mut self, class: ClassId) {
        if self.state.part(class) {
            self.orders.forget(class);
        }
    }

    fn arrival(&self, id: PodId) -> Arrival {
        let pod = &self.pods[id];
        Arrival { created_s: pod.created_s, key: pod.key.clone(), pod: id }
    }

    /// Puts a pod that is nowhere to its place.
    pub(crate) fn enter(&mut self, id: PodId, place: Place) {
        let class = self.pods[id].class;
        self.pods[id].place = place;
        match place {
            Place::Waiting => {
                let arrival = self.arrival(id);
                self.queue.add(class, self.state.classes[class].facts.priority, arrival);
            }
            Place::Later(at) => self.queue.add_later(at, id),
            Place::Assumed(_) if bug!("assumed_pods_take_no_room") => {}
            Place::Assumed(node) => self.state.put(class, node, false),
            Place::Kept { node, .. } => {
                self.kept.insert(id);
                self.state.put(class, node, false);
            }
            Place::Bound { node, ending } => self.state.put(class, node, ending),
        }
    }

    fn tidy(&mut self, left: Option<NodeId>) {
        if let Some(node) = left {
            self.state.nodes.tidy(node);
        }
    }

    /// Takes a pod away from its place, and says which node may be without pods now.
    pub(crate) fn leave(&mut self, id: PodId) -> Option<NodeId> {
        let pod = &self.pods[id];
        let class = pod.class;
        let (node, ending) = match pod.place {
            Place::Waiting => {
                let arrival = self.arrival(id);
                self.queue.remove(class, &arrival);
                return None;
            }
            Place::Later(at) => {
                self.queue.remove_later(at, id);
                return None;
            }
            Place::Assumed(_) if bug!("assumed_pods_take_no_room") => return None,
            Place::Assumed(node) => (node, false),
            Place::Kept { node, .. } => {
                self.kept.remove(&id);
                (node, false)
            }
            Place::Bound { node, ending } => (node, ending),
        };
        self.state.take_off(class, node, ending);
        Some(node)
    }
}
