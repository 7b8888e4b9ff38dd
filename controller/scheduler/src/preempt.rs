//! Room for a pod that fits nowhere, where pods of lower priority are: from which node, and who has to go.
//!
//! The pod takes its room at once, so that nobody else gets it while the others end, and is bound when they are gone. Among the nodes where this helps, the one is
//! chosen whose pods are missed least: no budget is overdrawn, then the lowest priorities, then the fewest pods.
//!
//! Source of the rules: Kubernetes documentation, "Pod Priority and Preemption".

use crate::choice;
use crate::devices::Search;
use crate::fit::{self, Reason};
use crate::ids::{ClassId, IdSet, NodeId, PodId};
use crate::node::Here;
use crate::pods::{Place, Pod};
use crate::reading::Part;
use crate::{Decision, Key, Scheduler, View};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use skiff_api::requirement::{Labels, Selector};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Nodes that are looked at closely for one pod: each costs a look at all of its pods.
const NODES_MAX: usize = 100;
/// How long room is kept for a pod: who has not ended by then may never.
const KEPT_MAX: Duration = Duration::from_secs(300);

/// How many pods a disruption budget lets go now.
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

/// What it costs to make room on a node; the least is chosen, by these in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    /// Pods whose budgets let nobody more go.
    overdrawn: usize,
    highest_priority: i32,
    priorities: i64,
    pods: usize,
    /// When the youngest was made: who ran for long is missed more.
    youngest_s: Reverse<i64>,
    /// The node's place among all.
    rank: u32,
}

impl Scheduler {
    pub(crate) fn see_budget(&mut self, view: &View, key: &Key) {
        match view.disruption_budgets.get(key) {
            Some(budget) => drop(self.budgets.insert(key.clone(), Budget::of(budget))),
            None => drop(self.budgets.remove(key)),
        }
    }

    /// Room for a pod of a class that fits nowhere; None where nobody may go for it, or that would not help.
    pub(crate) fn make_room(&mut self, class: ClassId, pod: PodId, now: Duration, message: &str) -> Option<Decision> {
        let facts = self.state.classes[class].facts.clone();
        let is_lower = |priority: i32| priority < facts.priority;
        let lower = self.state.classes.iter().filter(|(_, other)| is_lower(other.facts.priority));
        let occupied: IdSet<NodeId> = lower.flat_map(|(_, other)| other.on.iter().copied()).collect();
        let is_taken = self.state.is_taken(&self.state.classes[class]);
        if !facts.preempts || facts.storage.lacks.is_some() || is_taken || occupied.is_empty() {
            return None;
        }
        // A selector that fails on a node with room is nobody's reason to go.
        if !facts.devices.is_empty() {
            let (state, mut search) = (&self.state, Search::new(&self.devices, &facts.devices).ok()?);
            let mut roomy =
                state.nodes.iter().filter(|(_, node)| crate::choice::fits(state, &state.classes[class], node));
            roomy.try_for_each(|(_, node)| search.on(node).map(drop)).ok()?;
        }
        let mut on: BTreeMap<NodeId, Vec<PodId>> =
            self.candidates(class, &occupied).into_iter().map(|node| (node, Vec::new())).collect();
        for (id, other) in self.pods.iter() {
            if let Place::Bound { node, ending } = other.place
                && (ending || is_lower(self.state.classes[other.class].facts.priority))
                && let Some(pods) = on.get_mut(&node)
            {
                pods.push(id);
            }
        }
        let costed = on.into_iter().filter_map(|(node, pods)| {
            let victims = self.victims(class, node, pods)?;
            Some((self.cost(node, &victims), node, victims))
        });
        let (_, node, victims) = costed.min_by_key(|(cost, ..)| *cost)?;
        self.leave(pod);
        self.enter(pod, Place::Kept { node, until: now + KEPT_MAX });
        let name = |id: &PodId| (Key::clone(&self.pods[*id].key), self.pods[*id].uid.clone());
        let (key, uid) = name(&pod);
        let node = self.state.nodes.slab[node].name.to_string();
        Some(Decision::Preempt {
            pod: key,
            uid,
            node,
            victims: victims.iter().map(name).collect(),
            message: message.to_owned(),
        })
    }

    /// The nodes where other pods are all that is in the way, among those where pods are that may go.
    fn candidates(&self, class: ClassId, occupied: &IdSet<NodeId>) -> Vec<NodeId> {
        let (state, class) = (&self.state, &self.state.classes[class]);
        let home = state.home(class);
        let is_one = |id: NodeId, node: &crate::node::Node| {
            let mut helps = occupied.contains(&id) && home.is_none_or(|home| home == id);
            if fit::check(node, &class.facts, |reason| helps &= reason.ends_with_other_pods()) {
                let refusal = state.topology.read(&class.links, node, Part::All).err();
                helps &= refusal.as_ref().is_none_or(Reason::ends_with_other_pods);
            }
            helps && node.facts.is_some()
        };
        // Nobody ends for the sake of devices.
        let mut has_devices = Search::filter(&self.devices, &class.facts.devices);
        state
            .nodes
            .iter()
            .filter(|(id, node)| is_one(*id, node) && has_devices(node))
            .map(|(id, _)| id)
            .take(NODES_MAX)
            .collect()
    }

    /// Counts a pod on its node, or not, without telling anybody: it stays where it is.
    fn count(&mut self, pod: PodId, came: bool) {
        let Pod { class, place: Place::Bound { node, ending }, .. } = self.pods[pod] else { return };
        self.state.count(class, node, Here { pods: 1, ending: ending.into() }, came);
    }

    /// Who of these pods has to go for one of the class; None where that does not help. Those that are ending go anyway.
    fn victims(&mut self, class: ClassId, node: NodeId, pods: Vec<PodId>) -> Option<Vec<PodId>> {
        let is_ending = |id: &PodId| matches!(self.pods[*id].place, Place::Bound { ending: true, .. });
        let (ending, mut live): (Vec<_>, Vec<_>) = pods.into_iter().partition(is_ending);
        // The first are spared first: whom a budget holds, then the more important.
        live.sort_by_key(|id| {
            let pod = &self.pods[*id];
            (Reverse(self.state.classes[pod.class].facts.priority), pod.created_s, *id)
        });
        let overdrawn = self.overdrawn(&live);
        live.sort_by_key(|id| !overdrawn.contains(id));
        ending.iter().chain(&live).for_each(|pod| self.count(*pod, false));
        let fits =
            |this: &Scheduler| choice::fits(&this.state, &this.state.classes[class], &this.state.nodes.slab[node]);
        let helps = fits(self);
        let mut victims = Vec::new();
        for pod in live {
            self.count(pod, true);
            if helps && !fits(self) {
                self.count(pod, false);
                victims.push(pod);
            }
        }
        ending.iter().chain(&victims).for_each(|pod| self.count(*pod, true));
        helps.then_some(victims)
    }

    /// Those of the pods whose end, after that of the ones before them, is more than a budget allows.
    fn overdrawn(&self, pods: &[PodId]) -> BTreeSet<PodId> {
        let mut left: Vec<_> =
            self.budgets.iter().map(|(key, budget)| (&*key.namespace, budget, budget.allowed)).collect();
        let mut overdrawn = BTreeSet::new();
        for id in pods {
            let facts = &self.state.classes[self.pods[*id].class].facts;
            let holds = |budget: &Budget| budget.selector.as_ref().is_some_and(|one| one.matches(&facts.labels));
            for (_, _, allowed) in left.iter_mut().filter(|(of, budget, _)| *of == &*facts.namespace && holds(budget)) {
                *allowed -= 1;
                if *allowed < 0 {
                    overdrawn.insert(*id);
                }
            }
        }
        overdrawn
    }

    fn cost(&self, node: NodeId, victims: &[PodId]) -> Cost {
        let priorities = || victims.iter().map(|id| self.state.classes[self.pods[*id].class].facts.priority);
        Cost {
            overdrawn: self.overdrawn(victims).len(),
            highest_priority: priorities().max().unwrap_or(i32::MIN),
            // Counted from the lowest there is, so that each pod adds to it.
            priorities: priorities().map(|priority| i64::from(priority) - i64::from(i32::MIN)).sum(),
            pods: victims.len(),
            youngest_s: Reverse(victims.iter().map(|id| self.pods[*id].created_s).max().unwrap_or(i64::MAX)),
            rank: self.state.nodes.slab[node].rank,
        }
    }

    /// Binds those for whom room was kept, where it is free now; whose time is over waits for another turn. At most `budget` are bound.
    pub(crate) fn settle_kept(&mut self, now: Duration, budget: usize) -> Vec<Decision> {
        let mut bound = Vec::new();
        for id in self.kept.iter().copied().collect::<Vec<_>>() {
            if bound.len() == budget {
                break;
            }
            let Pod { class, place: Place::Kept { node, until }, .. } = self.pods[id] else { continue };
            let own = Here { pods: 1, ending: 0 };
            self.state.count(class, node, own, false);
            let fits = choice::fits(&self.state, &self.state.classes[class], &self.state.nodes.slab[node]);
            self.state.count(class, node, own, true);
            let facts = &self.state.classes[class].facts;
            if fits
                && facts.storage.lacks.is_none()
                && Search::filter(&self.devices, &facts.devices)(&self.state.nodes.slab[node])
            {
                bound.push(self.assume(id, node));
            } else if fits || now >= until {
                self.leave(id);
                self.enter(id, Place::Waiting);
            }
        }
        bound
    }
}
