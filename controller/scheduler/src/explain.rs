//! Explains scheduling: kube-scheduler's message for an unschedulable pod, and a per-node evaluation on request.

use crate::classes::Class;
use crate::devices::Search;
use crate::fit::{self, Reason};
use crate::ids::NodeId;
use crate::node::Node;
use crate::score::Score;
use crate::state::State;
use crate::storage::Unmet;
use crate::topology_rules::Part;
use crate::{Key, Scheduler, choice, pins};
use std::collections::BTreeMap;

/// Starts the second half of the message for an unschedulable pod.
const PREEMPTION: &str = " no new claims to deallocate, preemption: ";

/// Builds the message for a class that fits no node, by checking every node.
pub fn explain(state: &State, class: &Class) -> String {
    let mut counts: BTreeMap<Reason, usize> = BTreeMap::new();
    let mut preemptible = 0;
    let volume_node = pins::pinned_node(state, class);

    for (id, node) in state.nodes.iter() {
        let mut reasons = rejection_reasons(state, class, volume_node, (id, node));
        if reasons.is_empty() && !class.facts.devices.is_empty() {
            reasons.push(Reason::Devices);
        }
        preemptible += usize::from(reasons.iter().all(Reason::is_resolvable_by_preemption));
        for reason in reasons {
            *counts.entry(reason).or_default() += 1;
        }
    }

    // Some distinct reasons have the same message.
    let mut messages: BTreeMap<String, usize> = BTreeMap::new();
    for (reason, count) in counts {
        *messages.entry(reason.to_string()).or_default() += count;
    }
    let reasons = messages.into_iter().map(|(reason, count)| format!("{count} {reason}")).collect();
    message(state.nodes.present.len(), reasons, preemptible)
}

/// The reasons that a node does not fit. `volume_node` is where the class's volumes will be created, if known.
fn rejection_reasons<'a>(
    state: &State,
    class: &'a Class,
    volume_node: Option<NodeId>,
    (id, node): (NodeId, &Node),
) -> Vec<Reason<'a>> {
    let mut reasons = Vec::new();
    if fit::check(node, &class.facts, |reason| reasons.push(reason)) {
        reasons.extend(state.topology.read(&class.links, node, Part::All).err());
    }
    if reasons.is_empty() && volume_node.is_some_and(|volume_node| volume_node != id) {
        reasons.push(Reason::Volume);
    }
    reasons
}

/// The evaluation of one node for a pod.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeEvaluation {
    pub node: String,
    /// None if the pod does not fit.
    pub score: Option<Score>,
    /// The reasons that it does not fit, as in the unschedulable message.
    pub against: Vec<String>,
    /// The one of those reasons that has a common remedy.
    pub obstacle: Option<Obstacle>,
}

/// A reason that a pod does not fit, which a caller can give advice for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Obstacle {
    Cordoned,
    /// The node has too little of a resource that the pod requests.
    Resources,
}

impl Obstacle {
    fn of(reason: &Reason<'_>) -> Option<Obstacle> {
        match reason {
            Reason::Cordoned => Some(Obstacle::Cordoned),
            Reason::NeverEnough(_) | Reason::Insufficient(_) => Some(Obstacle::Resources),
            _ => None,
        }
    }
}

impl Scheduler {
    /// Why a pending pod fits no node, without the remarks on preemption.
    pub fn why_unschedulable(&self, pod: &Key) -> Option<String> {
        let state = &self.state;
        let class = &state.classes[self.pods[*self.by_key.get(pod)?].class];

        let message = match &class.facts.storage.unmet {
            Some(unmet) => unmet_message(state.nodes.present.len(), unmet),
            None => explain(state, class),
        };
        Some(without_preemption(&message).into())
    }

    /// Evaluates every node for a pending pod, fitting nodes first and best first. None if this scheduler does not
    /// handle the pod.
    pub fn evaluate_nodes(&self, pod: &Key) -> Option<Vec<NodeEvaluation>> {
        let state = &self.state;
        let class = &state.classes[self.pods[*self.by_key.get(pod)?].class];
        let volume_node = pins::pinned_node(state, class);
        let mut has_devices = Search::filter(&self.devices, &class.facts.devices);

        let evaluation = |(id, node): (NodeId, &Node)| {
            let reasons = rejection_reasons(state, class, volume_node, (id, node));
            let obstacle = reasons.iter().find_map(Obstacle::of);

            let mut against: Vec<_> = reasons.iter().map(Reason::to_string).collect();
            let unmet =
                class.facts.storage.unmet.clone().or_else(|| state.has_claim_conflict(class).then_some(Unmet::Taken));
            against.extend(unmet.map(|unmet| unmet.to_string()));
            if against.is_empty() && !has_devices(node) {
                against.push(Reason::Devices.to_string());
            }

            let score = if against.is_empty() { choice::evaluate(state, class, id, node, Part::All) } else { None };
            NodeEvaluation { node: node.name.to_string(), score, against, obstacle }
        };

        let mut evaluations: Vec<_> = state.nodes.iter().map(evaluation).collect();
        evaluations.sort_by(|a, b| (a.score.is_none(), a.score, &a.node).cmp(&(b.score.is_none(), b.score, &b.node)));
        Some(evaluations)
    }
}

/// The message for a pod with a requirement that no node can meet.
pub fn unmet_message(total: usize, unmet: &Unmet) -> String {
    let reason = match unmet {
        Unmet::Volume | Unmet::Taken => format!("{total} {unmet}"),
        Unmet::Claim(_) | Unmet::Binding | Unmet::Devices(_) => unmet.to_string(),
    };
    message(total, vec![reason], 0)
}

fn message(total: usize, mut reasons: Vec<String>, preemptible: usize) -> String {
    if total == 0 {
        return "no nodes available to schedule pods".into();
    }

    reasons.sort();
    let mut preemption = Vec::new();
    if total - preemptible > 0 {
        preemption.push(format!("{} Preemption is not helpful for scheduling", total - preemptible));
    }
    if preemptible > 0 {
        preemption.push(format!("{preemptible} No preemption victims found for incoming pod"));
    }
    preemption.sort();

    format!(
        "0/{total} nodes are available: {}.{PREEMPTION}0/{total} nodes are available: {}.",
        reasons.join(", "),
        preemption.join(", ")
    )
}

/// The first half of the message for an unschedulable pod: why the nodes do not fit.
pub fn without_preemption(message: &str) -> &str {
    message.split_once(PREEMPTION).map_or(message, |(reasons, _)| reasons)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_for_unmet_requirement() {
        let suffix = "no new claims to deallocate, preemption: 0/2 nodes are available: 2 Preemption is not helpful for scheduling.";
        for (unmet, expected) in [
            (Unmet::Claim("data".into()), "persistentvolumeclaim \"data\" not found"),
            (Unmet::Binding, "pod has unbound immediate PersistentVolumeClaims"),
            (Unmet::Volume, "2 node(s) didn't find available persistent volumes to bind"),
        ] {
            assert_eq!(unmet_message(2, &unmet), format!("0/2 nodes are available: {expected}. {suffix}"));
        }
    }

    #[test]
    fn the_reasons_can_be_shown_alone() {
        let reasons = || vec!["2 Insufficient cpu".to_owned()];

        assert_eq!(without_preemption(&message(2, reasons(), 1)), "0/2 nodes are available: 2 Insufficient cpu.");
        assert_eq!(without_preemption(&message(0, reasons(), 0)), "no nodes available to schedule pods");
    }

    #[test]
    fn message_matches_kube_scheduler() {
        let check = |total, counts: &[(&str, usize)], helpful, expected: &str| {
            let counts = counts.iter().map(|(reason, n)| format!("{n} {reason}")).collect();
            assert_eq!(message(total, counts, helpful), expected);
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
