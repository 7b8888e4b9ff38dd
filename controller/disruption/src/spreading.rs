//! Plans the moves that spread replicas over the nodes and relieve full nodes.

use crate::estimate::cost;
use crate::fate::{Data, Fate, Interruption};
use crate::question::{Disruption, Question};
use crate::route::{Route, route};
use crate::sandbox::Sandbox;
use crate::start::StartChecks;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use skiff_scheduler::Score;
use skiff_view::{Key, Pod, View};
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Goal {
    /// Replicas that share a node move apart, if that interrupts nothing.
    Spread,
    /// All such replicas move apart. Then pods move to nodes whose load is lower by `margin` thousandths.
    Balance { margin: i64, max: usize },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PlannedMove {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub from: String,
    pub to: String,
    /// The load of each of the two nodes with the pod, in thousandths.
    pub loads: (i64, i64),
    pub interruption: Interruption,
    /// The pod's workload, if the move discards its `emptyDir` or ephemeral volumes.
    pub scratch_loss: Option<String>,
    /// What the move costs, as sentences.
    pub remarks: Vec<String>,
}

impl PlannedMove {
    pub fn pod(&self) -> Key {
        Key::new(&self.namespace, &self.name)
    }
}

/// A pod's best node, compared with its own.
struct Alternative {
    to: String,
    here: Score,
    there: Score,
}

impl Alternative {
    fn gain(&self) -> i64 {
        self.here.load - self.there.load
    }
}

struct Planner {
    sandbox: Sandbox,
    goal: Goal,
    now: Timestamp,
    moves: Vec<PlannedMove>,
}

/// Each move assumes the earlier ones. A pod stays if it would lose data, or if its replacement could not start.
pub fn plan_rebalance(view: &View, goal: Goal, now: Timestamp) -> Vec<PlannedMove> {
    let mut planner = Planner { sandbox: Sandbox::new(view), goal, now, moves: Vec::new() };
    // A terminating pod is about to free its place.
    for (key, _) in view.pods.iter().filter(|(_, pod)| pod.is_deleting()) {
        planner.sandbox.remove(key);
    }

    let mut unmoved = Vec::new();
    for pod in candidates(view, now) {
        if planner.is_full() {
            break;
        }
        match planner.alternative(pod).filter(|other| other.there.siblings < other.here.siblings) {
            Some(alternative) => planner.add(pod, alternative),
            None => unmoved.push(pod),
        }
    }

    let Goal::Balance { margin, .. } = goal else { return planner.moves };
    while !planner.is_full() {
        let alternatives =
            unmoved.iter().enumerate().filter_map(|(index, pod)| Some((index, planner.alternative(pod)?)));
        let best = alternatives.filter(|(_, other)| other.gain() >= margin).min_by_key(|(_, other)| -other.gain());

        let Some((index, alternative)) = best else { break };
        planner.add(unmoved.remove(index), alternative);
    }
    planner.moves
}

/// The pods that could move, starting with those that have the most siblings on their node.
fn candidates(view: &View, now: Timestamp) -> Vec<&Arc<Pod>> {
    let mut checks = StartChecks::default();
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();

    for pod in view.pods.values().filter(|pod| !pod.is_finished()) {
        let Some((node, owner)) = pod.node.as_deref().zip(pod.identity.controller()) else { continue };
        if !matches!(&*owner.kind, "ReplicaSet" | "ReplicationController" | "StatefulSet") {
            continue;
        }

        let question = Question::new(Disruption::Rebalance, node, now);
        if !matches!(route(view, &question, pod, checks.obstacle(view, pod)), Route::Fixed(_)) {
            groups.entry((node, &pod.identity.key.namespace, &owner.name)).or_default().push(pod);
        }
    }

    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|pods| std::cmp::Reverse(pods.len()));
    groups.concat()
}

impl Planner {
    fn is_full(&self) -> bool {
        matches!(self.goal, Goal::Balance { max, .. } if self.moves.len() >= max)
    }

    fn alternative(&mut self, pod: &Pod) -> Option<Alternative> {
        let from = pod.node.as_deref()?;
        self.sandbox.remove(&pod.identity.key);
        let nodes = self.sandbox.evaluate(pod);
        self.sandbox.bind(pod, from);

        let here = nodes.iter().find(|evaluation| evaluation.node == from)?.score?;
        let best = nodes.into_iter().next().filter(|best| best.node != from)?;
        Some(Alternative { to: best.node, here, there: best.score? })
    }

    /// Plans the move, unless it costs too much.
    fn add(&mut self, pod: &Pod, Alternative { to, here, there }: Alternative) {
        let key = &*pod.identity.key;
        let from = pod.node.as_deref().unwrap_or_default();
        let question = Question::about(Disruption::Rebalance, pod, self.now);
        let Some(cost) = cost(&self.sandbox.view, &question).pods.pop() else { return };

        // A pod that could have a spare is never worth an outage.
        let lacks_spare = cost.is_outage() && route(&self.sandbox.view, &question, pod, None) == Route::Spare;
        let mut remarks = cost.remarks();
        match cost.fate {
            _ if self.goal == Goal::Spread && cost.budget_hold().is_some() => return,
            Fate::Replaced { .. } => {}
            Fate::Restarted { .. } if self.goal != Goal::Spread && !lacks_spare => remarks.insert(0, cost.summary()),
            _ => return,
        }

        self.sandbox.bind(pod, &to);
        self.moves.push(PlannedMove {
            namespace: key.namespace.clone(),
            name: key.name.clone(),
            uid: pod.identity.uid.clone(),
            from: from.into(),
            to,
            loads: (here.load, there.load),
            interruption: cost.fate.interruption(),
            scratch_loss: cost.data.contains(&Data::Scratch).then_some(cost.workload),
            remarks,
        });
    }
}
