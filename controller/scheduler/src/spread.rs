//! Finds the moves that spread the pods of each controller over the nodes again, as after a node's return.

use crate::Scheduler;
use crate::facts::{Placement, PodFacts};
use skiff_view::{Key, Pod, View};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq)]
pub struct SpreadMove {
    pub pod: Key,
    pub from: String,
    pub to: String,
}

/// The moves after which the scheduler prefers for no pod a node with fewer pods of its controller. Each assumes the
/// previous ones.
pub fn spread(view: &View, max: usize, is_movable: impl Fn(&Pod) -> bool) -> Vec<SpreadMove> {
    let mut groups: BTreeMap<(&str, &str), Vec<&Pod>> = BTreeMap::new();
    for pod in view.pods.values().filter(|pod| !pod.is_deleting() && !pod.is_finished()) {
        if let Some((owner, node)) = pod.identity.controller().zip(pod.node.as_deref()) {
            groups.entry((&owner.uid, node)).or_default().push(pod);
        }
    }

    let mut crowded: Vec<_> = groups.into_iter().filter(|(_, pods)| pods.len() > 1).collect();
    if crowded.is_empty() {
        return Vec::new();
    }
    crowded.sort_by_key(|(_, pods)| std::cmp::Reverse(pods.len()));

    let mut scheduler = Scheduler::default();
    scheduler.reset(view);
    // A terminating pod is about to free its place.
    for (key, _) in view.pods.iter().filter(|(_, pod)| pod.is_deleting()) {
        scheduler.sync_pod(key, None);
    }

    let mut moves = Vec::new();
    for ((_, from), pods) in crowded {
        for pod in pods.into_iter().filter(|pod| is_movable(pod)) {
            if moves.len() == max {
                return moves;
            }
            let Some(to) = scheduler.move_apart(view, pod, from) else { break };
            moves.push(SpreadMove { pod: Key::clone(&pod.identity.key), from: from.into(), to });
        }
    }
    moves
}

impl Scheduler {
    /// Moves the pod to its best node if that has fewer of its siblings, and returns that node.
    fn move_apart(&mut self, view: &View, pod: &Pod, from: &str) -> Option<String> {
        let key = &*pod.identity.key;
        let unbound = Pod { node: None, phase: "Pending".into(), ..pod.clone() };
        self.sync_pod(key, PodFacts::of(&unbound, view));

        let evaluations = self.evaluate_nodes(key).unwrap_or_default();
        let here = evaluations.iter().find(|evaluation| evaluation.node == from).and_then(|here| here.score);
        let best =
            evaluations.first().filter(|best| best.score.zip(here).is_some_and(|(a, b)| a.siblings < b.siblings));
        let to = best.map(|best| best.node.clone());

        let placement = Placement::On { node: to.as_deref().unwrap_or(from).into(), ending: false };
        self.sync_pod(key, PodFacts::of(pod, view).map(|facts| PodFacts { placement, ..facts }));
        to
    }
}
