//! Why a pod goes where it does: for one that fits nowhere how many nodes have which reason, in kube-scheduler's words; and, for who asks, what is thought of each node.

use crate::classes::Class;
use crate::devices::Search;
use crate::fit::{self, Reason};
use crate::ids::NodeId;
use crate::node::Node;
use crate::reading::Part;
use crate::score::Score;
use crate::state::State;
use crate::storage::Lack;
use crate::{Key, Scheduler, choice};
use std::collections::BTreeMap;

/// Looks at every node, for a class that fits on none.
pub fn explain(state: &State, class: &Class) -> String {
    let mut counts: BTreeMap<Reason, usize> = BTreeMap::new();
    let mut helpful = 0;
    let home = state.home(class);
    for (id, node) in state.nodes.iter() {
        let mut reasons = against(state, class, home, (id, node));
        if reasons.is_empty() && !class.facts.devices.is_empty() {
            reasons.push(Reason::Devices);
        }
        helpful += usize::from(reasons.iter().all(Reason::ends_with_other_pods));
        for reason in reasons {
            *counts.entry(reason).or_default() += 1;
        }
    }
    // Some reasons differ for us and read the same.
    let mut words: BTreeMap<String, usize> = BTreeMap::new();
    counts.into_iter().for_each(|(reason, count)| *words.entry(reason.to_string()).or_default() += count);
    let reasons = words.into_iter().map(|(reason, count)| format!("{count} {reason}")).collect();
    message(state.nodes.present.len(), reasons, helpful)
}

/// What stands against a node. `home`: where the volumes of the class come to be, if that is known.
fn against<'a>(state: &State, class: &'a Class, home: Option<NodeId>, (id, node): (NodeId, &Node)) -> Vec<Reason<'a>> {
    let mut reasons = Vec::new();
    if fit::check(node, &class.facts, |reason| reasons.push(reason)) {
        reasons.extend(state.topology.read(&class.links, node, Part::All).err());
    }
    if reasons.is_empty() && home.is_some_and(|home| home != id) {
        reasons.push(Reason::Volume);
    }
    reasons
}

/// What is thought of a node for a pod.
#[derive(Clone, Debug, PartialEq)]
pub struct Outlook {
    pub node: String,
    /// None where the pod cannot go.
    pub score: Option<Score>,
    /// Why it cannot, in the words of the message for a pod that fits nowhere.
    pub against: Vec<String>,
}

impl Scheduler {
    /// What is thought of each node for a pod that waits: those that can take it first, the best before the others. None for a pod that is not ours to place.
    pub fn outlooks(&self, pod: &Key) -> Option<Vec<Outlook>> {
        let state = &self.state;
        let class = &state.classes[self.pods[*self.by_key.get(pod)?].class];
        let home = state.home(class);
        let mut has_devices = Search::filter(&self.devices, &class.facts.devices);
        let outlook = |(id, node): (NodeId, &Node)| {
            let mut against: Vec<_> = against(state, class, home, (id, node)).iter().map(Reason::to_string).collect();
            let lacks = class.facts.storage.lacks.clone().or_else(|| state.is_taken(class).then_some(Lack::Taken));
            against.extend(lacks.map(|lack| lack.to_string()));
            if against.is_empty() && !has_devices(node) {
                against.push(Reason::Devices.to_string());
            }
            let score = || choice::evaluate(state, class, id, node, Part::All);
            Outlook { node: node.name.to_string(), score: against.is_empty().then(score).flatten(), against }
        };
        let mut all: Vec<_> = state.nodes.iter().map(outlook).collect();
        all.sort_by(|a, b| (a.score.is_none(), a.score, &a.node).cmp(&(b.score.is_none(), b.score, &b.node)));
        Some(all)
    }
}

/// The words for a pod that lacks what no node has.
pub fn without(total: usize, lack: &Lack) -> String {
    let reason = match lack {
        Lack::Volume | Lack::Taken => format!("{total} {lack}"),
        Lack::Claim(_) | Lack::Binding | Lack::Devices(_) => lack.to_string(),
    };
    message(total, vec![reason], 0)
}

fn message(total: usize, mut reasons: Vec<String>, helpful: usize) -> String {
    if total == 0 {
        return "no nodes available to schedule pods".into();
    }
    reasons.sort();
    let mut preemption = Vec::new();
    if total - helpful > 0 {
        preemption.push(format!("{} Preemption is not helpful for scheduling", total - helpful));
    }
    if helpful > 0 {
        preemption.push(format!("{helpful} No preemption victims found for incoming pod"));
    }
    preemption.sort();
    format!(
        "0/{total} nodes are available: {}. no new claims to deallocate, preemption: 0/{total} nodes are available: {}.",
        reasons.join(", "),
        preemption.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_no_node_has() {
        let rest = "no new claims to deallocate, preemption: 0/2 nodes are available: 2 Preemption is not helpful for scheduling.";
        let check = |lack: Lack, expect: &str| {
            assert_eq!(without(2, &lack), format!("0/2 nodes are available: {expect}. {rest}"));
        };
        check(Lack::Claim("data".into()), "persistentvolumeclaim \"data\" not found");
        check(Lack::Binding, "pod has unbound immediate PersistentVolumeClaims");
        check(Lack::Volume, "2 node(s) didn't find available persistent volumes to bind");
    }

    #[test]
    fn the_words() {
        let check = |total, counts: &[(&str, usize)], helpful, expect: &str| {
            let counts = counts.iter().map(|(reason, n)| format!("{n} {reason}")).collect();
            assert_eq!(message(total, counts, helpful), expect);
        };
        check(0, &[], 0, "no nodes available to schedule pods");
        check(
            12,
            &[("Too many pods", 10), ("Insufficient cpu", 2)],
            12,
            "0/12 nodes are available: 10 Too many pods, 2 Insufficient cpu. no new claims to deallocate, preemption: \
             0/12 nodes are available: 12 No preemption victims found for incoming pod.",
        );
        check(
            3,
            &[("a", 1), ("b", 2)],
            1,
            "0/3 nodes are available: 1 a, 2 b. no new claims to deallocate, preemption: 0/3 nodes are available: \
             1 No preemption victims found for incoming pod, 2 Preemption is not helpful for scheduling.",
        );
    }
}
