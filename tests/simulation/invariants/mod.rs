//! The invariants, each with a name. What breaks one ends the run.
//!
//! Most are looked at at every change of the store, by what is there before and after it; the others when a plan was carried out, or when everything is at
//! rest.

mod binding;
mod claims;
mod daemons;
mod deletion;
mod endpoints;
mod facts;
mod jobs;
mod limits;
mod members;
mod rest;
mod rollout;

pub use claims::data_may_go;
pub use deletion::{HOLD, replaced};
pub use endpoints::PORT;
pub use facts::{app, is_living};
pub use rest::{HISTORY, shape};

use skiff_view::{Change, Key, View};
use std::collections::{BTreeMap, BTreeSet};

pub const SETTLES: &str = "every controller settles";
pub const BOUND_ONCE: &str = "a pod is never bound twice";
pub const CAPACITY: &str = "no node over its size";
pub const SELECTOR: &str = "a pod is where its node selector lets it be";
pub const REFUSED: &str = "no pod comes to a node that is cordoned or tainted";
pub const ANTI_AFFINITY: &str = "pods that want to be apart are apart";
pub const PORTS: &str = "a node's port is one pod's";
pub const SPREAD: &str = "no skew beyond what a pod bears when it is bound";
pub const SURGE: &str = "never more than maxSurge above";
pub const UNAVAILABLE: &str = "never more than maxUnavailable below while rolling";
pub const RECREATE: &str = "Recreate begins when the old pods are gone";
pub const READY_LAST: &str = "a set gives up pods that serve last";
pub const SURPLUS: &str = "never more pods than a set was asked for";
pub const REPLICAS: &str = "there are as many pods as asked for";
pub const REVISIONS: &str = "the newest revision is the one in use, and old ones go";
pub const STATUS: &str = "a status says what there is";
pub const STRAYS: &str = "a set has the pods that its selector means";
pub const PLACED: &str = "a pod waits only where no node takes it, and is told why";
pub const ENDPOINTS: &str = "a Service's endpoints are its ready pods";
pub const ENDING: &str = "nobody is sent to a pod that ends";
pub const HELD: &str = "nothing is deleted that something still holds";
pub const ORPHANS: &str = "who goes alone leaves nobody who names it";
pub const CONTROLLED: &str = "what one controls no other takes";
pub const OWNERS: &str = "an owner's deletion leaves nothing";
pub const NAMESPACES: &str = "a finished namespace leaves nothing";
pub const PODS_FIRST: &str = "a namespace's pods go before what they read";
pub const DRIVEN: &str = "pods leave only nodes that drive them away";
pub const REPLACED: &str = "pods of a lost node are replaced";
pub const BUDGET: &str = "evictions leave what a budget asks for";
pub const QUOTA: &str = "a quota counts right and is kept";
pub const ADDRESSES: &str = "an address is given once";
pub const FENCED: &str = "nothing is written by a term that is over";
pub const ONE_PLACE: &str = "no two run under one name";
pub const COMPLETE: &str = "a StatefulSet has its members";
pub const IN_ORDER: &str = "a member is made when those before it serve";
pub const TAKEN: &str = "a StatefulSet takes no more members away than maxUnavailable";
pub const COUNTED: &str = "a Job's pod counts exactly once";
pub const NEEDED: &str = "a Job has no more pods than it needs";
pub const INDEXES: &str = "a Job's index is one pod's";
pub const ENDS: &str = "a Job comes to its end, and its pods with it";
pub const FORBIDDEN: &str = "runs that forbid it do not overlap";
pub const RUNS: &str = "old runs of a CronJob go";
pub const POSTS: &str = "a DaemonSet's pod is for a node that takes it";
pub const TWICE: &str = "no node has a DaemonSet's pod twice beyond maxSurge";
pub const UNMANNED: &str = "never more nodes without a DaemonSet's pod than maxUnavailable";
pub const MANNED: &str = "a DaemonSet is on exactly the nodes that take it";
pub const ONE_VOLUME: &str = "a claim has one volume, and a volume one claim";
pub const USED: &str = "a claim in use is not removed";
pub const DATA: &str = "a volume stays as long as its claim";
pub const REACHED: &str = "a pod runs where its volumes are";
pub const SIZED: &str = "an autoscaler comes to as many pods as the work needs";
pub const ORDER: &str = "what settles does not depend on the order of events";
pub const NO_PANIC: &str = "no broken assertion";

/// The news that a plan rests on are at most this old when it is written.
const PLAN_MS: i64 = 1_000;
/// A pod that a node would take is bound within this time.
const WAIT_MS: i64 = 60_000;

/// What went wrong.
#[derive(Debug, Clone)]
pub struct Violation {
    pub invariant: &'static str,
    pub detail: String,
}

impl Violation {
    pub fn new(invariant: &'static str, detail: impl Into<String>) -> Violation {
        Violation { invariant, detail: detail.into() }
    }
}

#[derive(Default)]
pub struct Checks {
    bindings: binding::Bindings,
    rollouts: rollout::Rollouts,
    deletions: deletion::Deletions,
    endpoints: endpoints::Endpoints,
    limits: limits::Limits,
    jobs: jobs::Jobs,
    daemons: daemons::Daemons,
    claims: claims::Claims,
    members: members::Members,
    /// By uid of a pod: since when it has no node.
    waits_ms: BTreeMap<String, i64>,
}

impl Checks {
    /// Pods are missing for another reason than a rollout.
    pub fn node_fault(&mut self, now_ms: i64) {
        self.rollouts.node_fault();
        self.daemons.fault(now_ms);
        self.members.fault(now_ms);
    }

    /// Clients let go what they held.
    pub fn calm(&mut self) {
        self.deletions.calm = true;
    }

    /// Somebody leads since then, or nobody does.
    pub fn led(&mut self, since_ms: Option<i64>) {
        self.limits.led_ms = since_ms;
    }

    /// Which nodes are taken to be lost.
    pub fn heard(&mut self, view: &View, silent: BTreeSet<String>, now_ms: i64) {
        self.deletions.heard(view, silent, now_ms);
    }

    /// A client deletes a pod, or evicts it.
    pub fn deletes(&mut self, pod: &Key) {
        self.deletions.unwanted.insert(pod.clone());
        self.rollouts.deleted.insert(pod.clone());
    }

    /// A client's eviction of a pod of this app that was ready was let through.
    pub fn evicted(&mut self, pod: &Key, app: &str) {
        self.limits.evicted.push((pod.clone(), app.to_owned()));
    }

    /// Looks at one change.
    pub fn changed(&mut self, before: &View, after: &View, change: &Change, now_ms: i64) -> Result<(), Violation> {
        let key = &change.key;
        match (change.resource.group.as_str(), change.resource.plural.as_str()) {
            ("", "pods") => self.pod(before, after, change, now_ms)?,
            ("apps", "replicasets") => self.rollouts.set(before, after, key, now_ms)?,
            ("apps", "deployments") => self.rollouts.deployment(before, after, key, now_ms),
            ("apps", "statefulsets") => self.members.set(before, after, key, now_ms),
            ("batch", "jobs") => self.jobs.job(before, after, key, now_ms)?,
            ("", "persistentvolumeclaims") => self.claims.claim(before, after, change, now_ms)?,
            ("", "persistentvolumes") => claims::volume(before, after, key)?,
            ("", "nodes") => {
                self.bindings.node(before, after, key, now_ms);
                self.daemons.node(before, after, key, now_ms);
                limits::addresses(after)?;
            }
            ("discovery.k8s.io", "endpointslices") => self.endpoints.slice(after, key, now_ms)?,
            ("", "services") => limits::addresses(after)?,
            ("", "resourcequotas") => self.limits.quota_changed(after, key, now_ms),
            _ => {}
        }
        if matches!(change.resource.plural.as_str(), "pods" | "replicasets" | "deployments") {
            self.rollouts.rolling(after, &key.namespace, now_ms)?;
        }
        self.deletions.changed(before, after, change, now_ms)
    }

    fn pod(&mut self, before: &View, after: &View, change: &Change, now_ms: i64) -> Result<(), Violation> {
        self.bindings.pod(before, after, change, now_ms)?;
        self.rollouts.pod(before, after, change, now_ms);
        self.endpoints.pod(before, after, change, &self.limits, now_ms)?;
        self.limits.pod(before, after, change, now_ms)?;
        self.jobs.pod(before, after, change, now_ms)?;
        let deleted = self.rollouts.deleted.contains(&change.key);
        self.daemons.pod(before, after, change, deleted, now_ms)?;
        self.members.pod(before, after, change, deleted, now_ms)?;
        self.claims.pod(after, change, now_ms);
        self.waits(after, &change.key, now_ms);
        Ok(())
    }

    fn waits(&mut self, view: &View, key: &Key, now_ms: i64) {
        let Some(pod) = view.pods.get(key) else { return };
        let uid = pod.identity.uid.clone();
        match facts::bound_to(pod) {
            None => drop(self.waits_ms.entry(uid).or_insert(now_ms)),
            Some(_) => drop(self.waits_ms.remove(&uid)),
        }
    }

    /// Looks at what holds when a plan was carried out.
    pub fn between_plans(&mut self, view: &View, now_ms: i64) -> Result<(), Violation> {
        self.bindings.between_plans(view, now_ms)?;
        self.rollouts.between_plans(view, now_ms)?;
        self.limits.between_plans(view, now_ms)
    }

    /// Looks at what is there when nothing happens any more.
    pub fn at_rest(&self, view: &View) -> Result<(), Violation> {
        rest::settled(view)?;
        self.jobs.at_rest(view)?;
        daemons::at_rest(view)?;
        claims::at_rest(view)
    }

    /// Looks for pods that have waited for long though a node would take them.
    pub fn waiting(&self, view: &View, now_ms: i64) -> Result<(), Violation> {
        rest::placed(view, |uid| self.waits_ms.get(uid).is_some_and(|since| now_ms - since > WAIT_MS))
    }
}
