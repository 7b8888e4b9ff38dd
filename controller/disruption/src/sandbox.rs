//! A copy of the cluster on which the real scheduler places replacements, each assuming the earlier ones.

use k8s_openapi::api::core::v1::{Node, NodeCondition};
use skiff_failover::suspicion::SUSPECTED;
use skiff_scheduler::{Decision, NodeEvaluation, Obstacle, Scheduler};
use skiff_view::{Identity, Key, Pod, View};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub(crate) enum Placement {
    On(String),
    /// The node, and the pods that have to make way.
    Preempting(String, Vec<Key>),
    /// Another scheduler places it.
    Unknown,
    /// The scheduler's message.
    Nowhere(String),
}

pub(crate) struct Sandbox {
    pub view: View,
    scheduler: Scheduler,
    lowest_priority: i32,
    /// The pods for which some node lacked only the resources.
    pub crowded: BTreeSet<Key>,
}

impl Sandbox {
    /// Pending pods that fit are about to take their places, and the others are left out.
    pub fn new(view: &View) -> Sandbox {
        let lowest_priority = view.pods.values().map(|pod| pod.spec.priority.unwrap_or(0)).min().unwrap_or(0);
        let mut sandbox =
            Sandbox { view: view.clone(), scheduler: Scheduler::default(), lowest_priority, crowded: BTreeSet::new() };
        sandbox.scheduler.reset(view);

        for decision in sandbox.scheduler.place(Duration::ZERO, usize::MAX, &mut || 0) {
            if let Decision::Bind { pod, node, .. } = decision
                && let Some(pod) = view.pods.get(&pod)
            {
                sandbox.bind(pod, &node);
            }
        }

        let placed = sandbox.view.clone();
        for (key, _) in placed.pods.iter().filter(|(_, pod)| pod.node.is_none()) {
            sandbox.remove(key);
        }
        sandbox
    }

    fn set(&mut self, key: &Key, pod: Option<Pod>) {
        let change = self.view.suppose_pod(key, pod);
        self.scheduler.update(&self.view, &[change]);
    }

    pub fn remove(&mut self, key: &Key) {
        self.set(key, None);
    }

    pub fn bind(&mut self, pod: &Pod, node: &str) {
        self.set(&pod.identity.key, Some(Pod { node: Some(node.into()), ..pod.clone() }));
    }

    fn change_node(&mut self, name: &str, edit: impl FnOnce(&mut Node)) {
        let key = Key::new("", name);
        let Some(mut node) = self.view.nodes.get(&key).map(|node| Node::clone(node)) else { return };

        edit(&mut node);
        let change = self.view.suppose_node(&key, Arc::new(node));
        self.scheduler.update(&self.view, &[change]);
    }

    pub fn cordon(&mut self, name: &str) {
        self.change_node(name, |node| node.spec.get_or_insert_default().unschedulable = Some(true));
    }

    /// The node stays a topology domain, and keeps its pods.
    pub fn suspect(&mut self, name: &str) {
        let condition = NodeCondition { type_: SUSPECTED.into(), status: "True".into(), ..NodeCondition::default() };
        self.change_node(name, |node| node.status.get_or_insert_default().conditions = Some(vec![condition]));
    }

    /// Adds a pending copy of a pod, which will get ephemeral volumes and devices of its own.
    fn add_replacement(&mut self, pod: &Pod) -> Key {
        // No real pod has a space in its name.
        let key = Key::new(&pod.identity.key.namespace, format!("{} replacement", pod.identity.key.name));
        let identity = Identity { key: Arc::new(key.clone()), uid: key.to_string(), ..Identity::clone(&pod.identity) };
        let replacement = Pod {
            identity: Arc::new(identity),
            node: None,
            phase: "Pending".into(),
            claims: pod.kept_claims().map(Box::from).collect(),
            ephemeral: Box::default(),
            devices: Box::default(),
            ..pod.clone()
        };

        self.set(&key, Some(replacement));
        key
    }

    /// Evaluates every node for the pod's replacement, best first.
    pub fn evaluate(&mut self, pod: &Pod) -> Vec<NodeEvaluation> {
        let key = self.add_replacement(pod);
        let evaluations = self.scheduler.evaluate_nodes(&key);
        self.remove(&key);
        evaluations.unwrap_or_default()
    }

    /// Finds another node for the pod's replacement, and changes nothing.
    pub fn find_node(&mut self, pod: &Pod, may_preempt: bool) -> Placement {
        let key = self.add_replacement(pod);
        let may_preempt = may_preempt && pod.spec.priority.unwrap_or(0) > self.lowest_priority;
        let placement = self.placement(&key, pod, may_preempt);
        self.remove(&key);
        placement
    }

    fn placement(&mut self, key: &Key, original: &Pod, may_preempt: bool) -> Placement {
        let Some(mut others) = self.scheduler.evaluate_nodes(key) else { return Placement::Unknown };
        others.retain(|evaluation| Some(evaluation.node.as_str()) != original.node.as_deref());
        if others.iter().any(|evaluation| evaluation.obstacle == Some(Obstacle::Resources)) {
            self.crowded.insert(Key::clone(&original.identity.key));
        }

        if let Some(best) = others.into_iter().find(|evaluation| evaluation.score.is_some()) {
            return Placement::On(best.node);
        }
        if may_preempt && let Some(placement) = self.preemption() {
            return placement;
        }
        Placement::Nowhere(self.scheduler.why_unschedulable(key).unwrap_or_default())
    }

    /// A decision leaves reservations in its scheduler, so this one gets another. Only one pod is pending.
    fn preemption(&self) -> Option<Placement> {
        let mut scheduler = Scheduler::default();
        scheduler.reset(&self.view);

        let Decision::Preempt { node, victims, .. } = scheduler.place(Duration::ZERO, 1, &mut || 0).pop()? else {
            return None;
        };
        Some(Placement::Preempting(node, victims.into_iter().map(|(key, _)| key).collect()))
    }
}
