//! DaemonSets: a pod on each node that takes it.
//!
//! Source of the rules: Kubernetes documentation, "DaemonSet" and "Perform a Rolling Update on a DaemonSet".

mod fit;
mod pod;
mod post;
mod roll;
mod status;
#[cfg(test)]
mod tests;

use crate::action::{Action, Context, Plan};
use crate::owned::{self, matches};
use crate::parent::{Parent, Workload, create_burst};
use crate::revisions::Revisions;
use crate::{Controller, Reads, refusal};
use fit::Demand;
use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec};
use post::Post;
use skiff_view::{Change, Key, Pod, View};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) struct DaemonSets;

const DAEMONS: Workload = Workload { group: "apps", plural: "daemonsets", kind: "DaemonSet" };

/// On a revision and on its pods, its hash.
const HASH: &str = "controller-revision-hash";

impl Controller for DaemonSets {
    fn name(&self) -> &'static str {
        "daemonset"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("apps", "daemonsets"), ("apps", "controllerrevisions"), ("", "pods"), ("", "nodes")])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        match change.resource.plural.as_str() {
            "daemonsets" => vec![change.key.clone()],
            "nodes" => self.all(view),
            _ => DAEMONS.concerned(view, change, |labels| {
                let sets = view.daemon_sets.namespace(&change.key.namespace);
                let fits = |set: &DaemonSet| {
                    set.spec.as_ref().is_some_and(|s| matches(&owned::selector(&s.selector), Some(labels)))
                };
                sets.filter(|(_, set)| fits(set)).map(|(key, _)| key.clone()).collect()
            }),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.daemon_sets.iter().map(|(k, _)| k.clone()).collect()
    }

    fn plan(&self, c: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(set) = c.view.daemon_sets.get(key) else { return plan };
        let Some(spec) = &set.spec else { return plan };
        let parent = Parent { workload: &DAEMONS, meta: &set.metadata };
        let selector = owned::selector(&spec.selector);
        let pods = parent.claim(c.view, |pod| matches(&selector, Some(&pod.labels)), &mut plan);
        if parent.is_deleting() {
            return plan;
        }
        let mut revisions = Revisions::read(c.view, parent, &selector, &mut plan);
        let wanted = revisions.wanted(c.view, &spec.template, HASH, &mut plan);
        let in_use: BTreeSet<_> =
            pods.iter().filter_map(|pod| pod.labels.get(HASH)).map(|h| format!("{}-{h}", parent.name())).collect();
        let in_use = in_use.iter().map(String::as_str).chain([&*wanted.name]).collect();
        revisions.forget(c.view, &in_use, spec.revision_history_limit, &mut plan);
        let fleet = Fleet::gather(c, parent, set, spec, wanted.hash(), &pods);
        fleet.man(c, &mut plan);
        fleet.roll(c, &mut plan);
        status::status(c, &fleet, &mut plan);
        plan
    }

    fn refused(&self, c: &Context<'_>, key: &Key, why: &str) -> Vec<Action> {
        let Some(set) = c.view.daemon_sets.get(key) else { return Vec::new() };
        refusal::tell(Parent { workload: &DAEMONS, meta: &set.metadata }, &**set, c.now, why)
    }
}

/// A set with what stands at each node.
struct Fleet<'a> {
    parent: Parent<'a>,
    set: &'a DaemonSet,
    spec: &'a DaemonSetSpec,
    /// Of the wanted template.
    hash: String,
    posts: Vec<Post<'a>>,
    /// Pods that are for nodes that are not there.
    lost: Vec<Arc<Pod>>,
}

impl<'a> Fleet<'a> {
    fn gather(
        c: &Context<'a>,
        parent: Parent<'a>,
        set: &'a DaemonSet,
        spec: &'a DaemonSetSpec,
        hash: &str,
        pods: &[Arc<Pod>],
    ) -> Self {
        let demand = Demand::of(&spec.template);
        let mut by_node: BTreeMap<String, Vec<Arc<Pod>>> = BTreeMap::new();
        for pod in pods {
            by_node.entry(fit::node_of(pod).unwrap_or_default()).or_default().push(pod.clone());
        }
        let posts = c.view.nodes.iter().map(|(key, node)| {
            Post::new(&key.name, demand.place(node), by_node.remove(&key.name).unwrap_or_default(), hash)
        });
        let posts = posts.collect();
        let lost = by_node.into_values().flatten().collect();
        Fleet { parent, set, spec, hash: hash.to_owned(), posts, lost }
    }

    /// Each node gets its pod, and no other keeps one.
    fn man(&self, c: &Context<'_>, plan: &mut Plan) {
        let mut room = create_burst(&self.spec.template);
        for post in &self.posts {
            if room == 0 {
                return;
            }
            room -= usize::from(self.keep(c, post, plan));
        }
        // What runs on a node that is gone, others remove: it may be about to register.
        for pod in self.lost.iter().filter(|pod| pod.node.is_none() && !pod.is_deleting()) {
            self.parent.delete(pod, plan);
        }
    }
}
