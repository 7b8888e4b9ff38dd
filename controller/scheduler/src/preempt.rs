//! Preemption: picks a node and lower-priority victims for a pod that fits nowhere.
//!
//! The pod reserves its capacity at once, so no other pod takes it while the victims terminate, and is bound when they
//! are gone. The chosen node has the fewest PDB violations, then the lowest victim priorities, then the fewest victims.
//!
//! Source of the rules: Kubernetes documentation, "Pod Priority and Preemption".

use crate::choice;
use crate::devices::Search;
use crate::fit::{self, Reason};
use crate::ids::{ClassId, IdSet, NodeId, PodId};
use crate::node::PodCount;
use crate::pods::{Pod, PodState};
use crate::topology_rules::Part;
use crate::{Decision, Key, Scheduler, View, pins};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use skiff_objects::requirement::{Labels, Selector};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum candidate nodes per pod. Each requires checking all its pods.
const NODES_MAX: usize = 100;
/// How long a reservation lasts. Victims that have not terminated by then may never do so.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(300);

/// A PDB's selector and currently allowed disruptions.
#[derive(Debug)]
pub struct Budget {
    selector: Option<Selector>,
    allowed: i32,
}

impl Budget {
    fn of(budget: &PodDisruptionBudget) -> Budget {
        let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        Budget {
            selector: selector.map(|selector| Selector::of(selector, &Labels::new(), None, None)),
            allowed: budget.status.as_ref().and_then(|status| status.disruptions_allowed).unwrap_or(0),
        }
    }
}

/// The cost of preempting on a node, compared field by field. The lowest wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    /// Victims that violate a PDB.
    pdb_violations: usize,
    highest_priority: i32,
    priorities: i64,
    pods: usize,
    /// The creation time of the youngest victim. Long-running pods cost more.
    youngest_s: Reverse<i64>,
    /// The node's rank by name.
    rank: u32,
}

impl Scheduler {
    pub(crate) fn sync_budget(&mut self, view: &View, key: &Key) {
        match view.disruption_budgets.get(key) {
            Some(budget) => {
                self.budgets.insert(key.clone(), Budget::of(budget));
            }
            None => {
                self.budgets.remove(key);
            }
        }
    }

    /// Preempts for a pod of an unschedulable class. None if it may not preempt, or if that would not help.
    pub(crate) fn preempt(&mut self, class: ClassId, pod: PodId, now: Duration, message: &str) -> Option<Decision> {
        let facts = self.state.classes[class].facts.clone();
        let is_lower = |priority: i32| priority < facts.priority;
        let lower_classes = self.state.classes.iter().filter(|(_, other)| is_lower(other.facts.priority));
        let occupied: IdSet<NodeId> = lower_classes.flat_map(|(_, other)| other.on.iter().copied()).collect();
        let has_claim_conflict = self.state.has_claim_conflict(&self.state.classes[class]);
        if !facts.preempts || facts.storage.unmet.is_some() || has_claim_conflict || occupied.is_empty() {
            return None;
        }

        // A device selector that fails on a node with capacity is no reason to evict pods.
        if !facts.devices.is_empty() {
            let state = &self.state;
            let mut search = Search::new(&self.devices, &facts.devices).ok()?;
            let mut fitting =
                state.nodes.iter().filter(|(_, node)| crate::choice::fits(state, &state.classes[class], node));
            fitting.try_for_each(|(_, node)| search.on(node).map(drop)).ok()?;
        }

        let mut pods_by_node: BTreeMap<NodeId, Vec<PodId>> =
            self.candidates(class, &occupied).into_iter().map(|node| (node, Vec::new())).collect();
        for (id, other) in self.pods.iter() {
            if let PodState::Bound { node, ending } = other.state
                && (ending || is_lower(self.state.classes[other.class].facts.priority))
                && let Some(pods) = pods_by_node.get_mut(&node)
            {
                pods.push(id);
            }
        }

        let costed = pods_by_node.into_iter().filter_map(|(node, pods)| {
            let victims = self.victims(class, node, pods)?;
            Some((self.cost(node, &victims), node, victims))
        });
        let (_, node, victims) = costed.min_by_key(|(cost, ..)| *cost)?;

        self.leave(pod);
        self.enter(pod, PodState::Reserved { node, until: now + RESERVATION_TIMEOUT });

        let key_and_uid = |id: &PodId| (Key::clone(&self.pods[*id].key), self.pods[*id].uid.clone());
        let (key, uid) = key_and_uid(&pod);
        let node = self.state.nodes.slab[node].name.to_string();
        Some(Decision::Preempt {
            pod: key,
            uid,
            node,
            victims: victims.iter().map(key_and_uid).collect(),
            message: message.to_owned(),
        })
    }

    /// The nodes with lower-priority pods where only other pods block the class.
    fn candidates(&self, class: ClassId, occupied: &IdSet<NodeId>) -> Vec<NodeId> {
        let state = &self.state;
        let class = &state.classes[class];
        let pinned_node = pins::pinned_node(state, class);
        let may_help = |id: NodeId, node: &crate::node::Node| {
            let mut helps = occupied.contains(&id) && pinned_node.is_none_or(|pinned_node| pinned_node == id);
            if fit::check(node, &class.facts, |reason| helps &= reason.is_resolvable_by_preemption()) {
                let rejection = state.topology.read(&class.links, node, Part::All).err();
                helps &= rejection.as_ref().is_none_or(Reason::is_resolvable_by_preemption);
            }
            helps && node.facts.is_some()
        };

        // Pods are never preempted for devices.
        let mut has_devices = Search::filter(&self.devices, &class.facts.devices);
        state
            .nodes
            .iter()
            .filter(|(id, node)| may_help(*id, node) && has_devices(node))
            .map(|(id, _)| id)
            .take(NODES_MAX)
            .collect()
    }

    /// Adds or removes a pod in its node's counts, without logging a change or moving it.
    fn count(&mut self, pod: PodId, is_added: bool) {
        let Pod { class, state: PodState::Bound { node, ending }, .. } = self.pods[pod] else { return };
        self.state.count(class, node, PodCount { pods: 1, ending: ending.into() }, is_added);
    }

    /// The victims among these pods, or None if evicting them would not help. Terminating pods count as gone.
    fn victims(&mut self, class: ClassId, node: NodeId, pods: Vec<PodId>) -> Option<Vec<PodId>> {
        let is_terminating = |id: &PodId| matches!(self.pods[*id].state, PodState::Bound { ending: true, .. });
        let (terminating, mut live): (Vec<_>, Vec<_>) = pods.into_iter().partition(is_terminating);

        // Pods are reprieved in order: those protected by a PDB first, then by priority.
        live.sort_by_key(|id| {
            let pod = &self.pods[*id];
            (Reverse(self.state.classes[pod.class].facts.priority), pod.created_s, *id)
        });
        let pdb_violations = self.pdb_violations(&live);
        live.sort_by_key(|id| !pdb_violations.contains(id));

        for pod in terminating.iter().chain(&live) {
            self.count(*pod, false);
        }
        let fits =
            |this: &Scheduler| choice::fits(&this.state, &this.state.classes[class], &this.state.nodes.slab[node]);
        let does_help = fits(self);

        let mut victims = Vec::new();
        for pod in live {
            self.count(pod, true);
            if does_help && !fits(self) {
                self.count(pod, false);
                victims.push(pod);
            }
        }

        for pod in terminating.iter().chain(&victims) {
            self.count(*pod, true);
        }
        does_help.then_some(victims)
    }

    /// The pods whose eviction, in this order, would violate a PDB.
    fn pdb_violations(&self, pods: &[PodId]) -> BTreeSet<PodId> {
        let mut remaining: Vec<_> =
            self.budgets.iter().map(|(key, budget)| (&*key.namespace, budget, budget.allowed)).collect();
        let mut pdb_violations = BTreeSet::new();

        for id in pods {
            let facts = &self.state.classes[self.pods[*id].class].facts;
            let selects =
                |budget: &Budget| budget.selector.as_ref().is_some_and(|selector| selector.matches(&facts.labels));
            for (_, _, allowed) in
                remaining.iter_mut().filter(|(namespace, budget, _)| *namespace == &*facts.namespace && selects(budget))
            {
                *allowed -= 1;
                if *allowed < 0 {
                    pdb_violations.insert(*id);
                }
            }
        }
        pdb_violations
    }

    fn cost(&self, node: NodeId, victims: &[PodId]) -> Cost {
        let priorities = || victims.iter().map(|id| self.state.classes[self.pods[*id].class].facts.priority);
        Cost {
            pdb_violations: self.pdb_violations(victims).len(),
            highest_priority: priorities().max().unwrap_or(i32::MIN),
            // Offset by the minimum priority, so that every pod adds to the sum.
            priorities: priorities().map(|priority| i64::from(priority) - i64::from(i32::MIN)).sum(),
            pods: victims.len(),
            youngest_s: Reverse(victims.iter().map(|id| self.pods[*id].created_s).max().unwrap_or(i64::MAX)),
            rank: self.state.nodes.slab[node].rank,
        }
    }

    /// Binds reserved pods whose capacity is now free, at most `budget`. Expired reservations return to the queue.
    pub(crate) fn bind_reserved(&mut self, now: Duration, budget: usize) -> Vec<Decision> {
        let mut bound = Vec::new();
        for id in self.reserved.iter().copied().collect::<Vec<_>>() {
            if bound.len() == budget {
                break;
            }
            let Pod { class, state: PodState::Reserved { node, until }, .. } = self.pods[id] else { continue };

            let one_pod = PodCount { pods: 1, ending: 0 };
            self.state.count(class, node, one_pod, false);
            let fits = choice::fits(&self.state, &self.state.classes[class], &self.state.nodes.slab[node]);
            self.state.count(class, node, one_pod, true);

            let facts = &self.state.classes[class].facts;
            let can_bind = fits
                && facts.storage.unmet.is_none()
                && Search::filter(&self.devices, &facts.devices)(&self.state.nodes.slab[node]);
            if can_bind {
                bound.push(self.assume(id, node));
            } else if fits || now >= until {
                self.leave(id);
                self.enter(id, PodState::Waiting);
            }
        }
        bound
    }
}
