//! Which NetworkPolicies concern a node: those that isolate one of its pods. A node hears of a pod and of these together, so that no pod starts there with a door open
//! that should be closed.

use super::groups::{self, Groups, PEERS};
use super::shelf::Mark;
use super::{Woken, shown};
use skiff_api::network_policy::{NetworkPolicy, Selection};
use skiff_proto::fleet::Object;
use skiff_proto::news::Encoded;
use skiff_view::{Key, Pod, View};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub const POLICIES: &str = "networkpolicies";

/// See the module.
#[derive(Default)]
pub struct Policies {
    known: BTreeMap<Key, Known>,
    pub groups: Groups,
}

struct Known {
    means: NetworkPolicy,
    told: Arc<Encoded>,
    /// The pods that it names as peers.
    groups: BTreeMap<Key, Selection>,
    /// Whom it concerns.
    nodes: BTreeSet<String>,
}

/// What a node is to be told for itself; None: it is no longer there, or no longer concerns it.
pub struct ForNode {
    pub node: String,
    pub resource: &'static str,
    pub key: Key,
    pub object: Option<Arc<Encoded>>,
}

impl Policies {
    /// A policy came, changed or went.
    pub fn look_at_policy(&mut self, view: &View, key: &Key, mark: &mut Mark) -> Vec<ForNode> {
        let before = self.known.remove(key);
        let now = view.network_policies.get(key).map(|row| {
            let selected = view.pods.namespace(&key.namespace).filter(|(_, pod)| isolates(&row.means, pod));
            let groups = row.means.selections().into_iter().map(|pods| (groups::place(&pods), pods)).collect();
            let told = shown::shown(POLICIES, &row.whole.identity, row.whole.json());
            let nodes = selected.filter_map(|(_, pod)| pod.node.as_deref().map(str::to_owned)).collect();
            Known { means: row.means.clone(), told, groups, nodes }
        });
        let mut own = Vec::new();
        // What is needed still is needed twice for a moment, and never not at all.
        if let Some(known) = &now {
            known.nodes.iter().for_each(|node| own.extend(self.groups.begin(view, key, known, node, mark)));
        }
        if let Some(known) = &before {
            let stays = |node: &String| now.as_ref().is_some_and(|now| now.nodes.contains(node));
            for node in &known.nodes {
                own.extend(self.groups.end(key, known, node).into_iter().skip(usize::from(stays(node))));
            }
        }
        self.known.extend(now.map(|now| (key.clone(), now)));
        own
    }

    /// A pod that is, or was, bound to a node is not as it was.
    pub fn look_at_pod(
        &mut self,
        view: &View,
        key: &Key,
        [before, now]: [Option<&Pod>; 2],
        mark: &mut Mark,
        woken: &mut Woken,
    ) -> Vec<ForNode> {
        if self.known.is_empty() || before.zip(now).is_some_and(|(before, now)| is_same(before, now)) {
            return Vec::new();
        }
        let were: Vec<&Pod> = [before, now].into_iter().flatten().collect();
        let nodes: BTreeSet<&str> = were.iter().filter_map(|pod| pod.node.as_deref()).collect();
        let mut own = Vec::new();
        let namespace = &key.namespace;
        let policies =
            self.known.range_mut(Key::new(&**namespace, "")..).take_while(|(at, _)| at.namespace == *namespace);
        for (policy, known) in policies.filter(|(_, known)| were.iter().any(|pod| isolates(&known.means, pod))) {
            for node in &nodes {
                let of = view.pods_on(node).filter(|(pod, _)| pod.namespace == *namespace);
                let concerned = of.into_iter().any(|(_, pod)| isolates(&known.means, pod));
                if concerned && known.nodes.insert((*node).to_owned()) {
                    own.extend(self.groups.begin(view, policy, known, node, mark));
                } else if !concerned && known.nodes.remove(*node) {
                    own.extend(self.groups.end(policy, known, node));
                }
            }
        }
        self.groups.look_at_pod(view, key, &were, mark, woken);
        own
    }
}

/// Pods in their node's network are isolated by none.
fn isolates(policy: &NetworkPolicy, pod: &Pod) -> bool {
    !pod.spec.host_network && policy.selects(&pod.labels)
}

/// Whether nothing changed by which policies go. Most changes are of a pod's conditions.
fn is_same(before: &Pod, now: &Pod) -> bool {
    let place = |pod: &Pod| (pod.node.clone(), pod.ip.clone(), pod.second_ip.clone(), pod.is_finished());
    place(before) == place(now) && before.labels == now.labels && before.spec == now.spec
}

impl Groups {
    /// A policy begins to concern a node: it is told of the policy first, and of the groups that it needs now.
    fn begin(&mut self, view: &View, key: &Key, policy: &Known, node: &str, mark: &mut Mark) -> Vec<ForNode> {
        let mut own = vec![ForNode::new(node, POLICIES, key.clone(), Some(policy.told.clone()))];
        for (at, pods) in &policy.groups {
            if self.join(view, node, at, pods, mark) {
                let group = Object {
                    resource: PEERS.into(),
                    namespace: at.name.clone(),
                    json: "{}".into(),
                    ..Object::default()
                };
                own.push(ForNode::new(node, PEERS, Key::new(&*at.name, ""), Some(Arc::new(group.into()))));
            }
        }
        own
    }

    /// The same the other way round.
    fn end(&mut self, key: &Key, policy: &Known, node: &str) -> Vec<ForNode> {
        let mut own = vec![ForNode::new(node, POLICIES, key.clone(), None)];
        let left = policy.groups.keys().filter(|at| self.leave(node, at));
        own.extend(left.map(|at| ForNode::new(node, PEERS, Key::new(&*at.name, ""), None)));
        own
    }
}

impl ForNode {
    fn new(node: &str, resource: &'static str, key: Key, object: Option<Arc<Encoded>>) -> ForNode {
        ForNode { node: node.to_owned(), resource, key, object }
    }
}
