//! Predicts which pods of a node would find no place on the others, before that node is drained.

use crate::Scheduler;
use crate::facts::{Placement, PodFacts};
use skiff_view::{Key, Pod, View};

/// Places `leaving` on other nodes, each pod assuming the previous ones, and returns those that fit nowhere.
pub fn stranded(view: &View, node: &str, leaving: &[&Pod]) -> Vec<Key> {
    if leaving.is_empty() {
        return Vec::new();
    }

    let mut scheduler = Scheduler::default();
    scheduler.reset(view);

    let mut stranded = Vec::new();
    for pod in leaving {
        let key = &*pod.identity.key;
        let unbound = Pod { node: None, phase: "Pending".into(), ..Pod::clone(pod) };
        scheduler.sync_pod(key, PodFacts::of(&unbound, view));

        // Nothing is known about the pods of another scheduler.
        let evaluations = scheduler.evaluate_nodes(key);
        let best = evaluations.iter().flatten().find(|other| other.node != node && other.score.is_some());
        stranded.extend((evaluations.is_some() && best.is_none()).then(|| key.clone()));

        let placement = Placement::On { node: best.map_or(node, |best| &best.node).into(), ending: false };
        scheduler.sync_pod(key, PodFacts::of(pod, view).map(|facts| PodFacts { placement, ..facts }));
    }
    stranded
}
