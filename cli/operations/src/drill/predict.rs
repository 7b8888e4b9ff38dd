//! Predicts what becomes of each pod of a lost node.

use crate::whatif::WhatIf;
use anyhow::Context as _;
use skiff_api::admission::quota;
use skiff_client::Api;
use skiff_json::Value;
use skiff_reconcile::failover::{Policy, Wait, policy};
use skiff_scheduler::{Decision, without_preemption};
use skiff_types::fencing::{Failover, LAPSED_MS, is_unreachable};
use skiff_types::quantity::Quantity;
use skiff_types::suspicion;
use skiff_view::{Key, Lease, Pod, View};
use std::time::Duration;

/// The default time from a node's suspicion to its spares.
const SPARE_GRACE: Duration = Duration::from_millis(500);
/// The resources that decide whether a pod is replaced.
pub(super) const POLICY_RESOURCES: [(&str, &str); 4] =
    [("apps", "deployments"), ("apps", "replicasets"), ("", "replicationcontrollers"), ("", "resourcequotas")];
/// The default and maximum estimates of a pod's start time.
const START_S: i64 = 1;
const START_MAX_S: i64 = 60;

/// The predicted outcome for a pod.
#[derive(Debug, PartialEq)]
pub enum PodOutcome {
    /// A replacement serves on this node, about this many seconds after the loss.
    Moves(String, i64),
    /// The pod or its replacement is down until the node returns.
    Down(DownReason),
}

/// Why a pod stays down while its node is lost.
#[derive(Debug, PartialEq)]
pub enum DownReason {
    Policy(Wait),
    UnconfirmedLease,
    MostNodesSilent,
    /// The error of the quota that rejects its replacement.
    Quota(String),
    /// The scheduler's message.
    Unschedulable(String),
    OtherScheduler,
    NoQuorum,
    PinnedByVolume,
}

impl DownReason {
    pub(super) fn cause(&self) -> String {
        match self {
            DownReason::Policy(wait) => wait.cause(),
            DownReason::UnconfirmedLease => "its node has not confirmed a lease for it".into(),
            DownReason::MostNodesSilent => "no pod is replaced while more than half of the nodes are silent".into(),
            DownReason::Quota(error) => format!("its replacement is rejected: {error}"),
            DownReason::Unschedulable(message) => format!("no other node takes it: {message}"),
            DownReason::OtherScheduler => "another scheduler places it".into(),
            DownReason::NoQuorum => "it needs the API to move".into(),
            DownReason::PinnedByVolume => "its volume is only here".into(),
        }
    }

    /// `None` if there is no single one.
    pub(super) fn fix(&self) -> Option<String> {
        match self {
            DownReason::Policy(wait) => wait.fix(),
            DownReason::NoQuorum => Some("Run three servers, or a replica elsewhere".into()),
            DownReason::PinnedByVolume => Some("move the volume, as above".into()),
            _ => None,
        }
    }
}

impl std::fmt::Display for DownReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.cause())?;
        self.fix().map_or(Ok(()), |fix| write!(f, ". {fix}"))
    }
}

#[derive(Debug, PartialEq)]
pub struct Row {
    pub pod: Key,
    /// The uid of its controller.
    pub(super) owner: String,
    /// It has a replicated volume, so it moves only if its node loses Ceph too.
    pub is_replicated: bool,
    pub outcome: PodOutcome,
}

/// Predicts the outcome for each pod of the node.
pub async fn predict(api: &Api, node: &str) -> anyhow::Result<Vec<Row>> {
    plan(&mut WhatIf::load_with(api, &POLICY_RESOURCES).await?, node)
}

/// Simulates the scheduler's decisions for the node's pods after its loss.
pub fn plan(cluster: &mut WhatIf, node: &str) -> anyhow::Result<Vec<Row>> {
    cluster.suspect(node)?;
    let own_timeout = cluster.view.nodes.get(&Key::new("", node)).and_then(|node| suspicion::timeout_of(node)?.ok());
    let spare_after = own_timeout.unwrap_or(suspicion::TIMEOUT_MIN) + SPARE_GRACE;

    let mut replacements = Vec::new();
    for (key, pod) in cluster.pods_on(node) {
        let replacement = match no_replacement_reason(cluster, &pod)? {
            Some(reason) => Err(reason),
            None if pod.lease == Lease::Armed => {
                cluster.unplace(&key)?;
                Ok((key.clone(), Duration::from_millis(LAPSED_MS)))
            }
            None => Ok((cluster.add_spare(&key)?, spare_after)),
        };
        replacements.push((key, pod, replacement));
    }

    let decisions = cluster.decide();
    let rows = replacements.into_iter().map(|(key, pod, replacement)| Row {
        pod: key,
        is_replicated: cluster.view.uses_replicated(&pod),
        owner: pod.identity.controller().map(|owner| owner.uid.clone()).unwrap_or_default(),
        outcome: replacement.map_or_else(PodOutcome::Down, |(new, delay)| outcome(&decisions, &new, &pod, delay)),
    });
    Ok(rows.collect())
}

/// Returns why the pod would not be replaced, or `None` if it would.
fn no_replacement_reason(cluster: &WhatIf, pod: &Pod) -> anyhow::Result<Option<DownReason>> {
    let view = &cluster.view;
    // The lease already reflects the servers' flag and the namespace annotation.
    match policy(view, Failover::Wait, pod) {
        _ if pod.lease == Lease::Armed => {}
        Policy::Spare if is_pinned_by_template(view, pod) => return Ok(Some(DownReason::Policy(Wait::Stays))),
        Policy::Spare => {}
        Policy::Fence => return Ok(Some(DownReason::UnconfirmedLease)),
        Policy::Wait(reason) => return Ok(Some(DownReason::Policy(reason))),
    }

    let silent = view.nodes.values().filter(|node| suspicion::is_silent(node) || is_unreachable(node)).count();
    if silent > 1 && silent * 2 > view.nodes.len() {
        return Ok(Some(DownReason::MostNodesSilent));
    }

    quota_rejection(view, cluster.object(&pod.identity.key)?)
}

/// Whether the template of the pod's ReplicaSet or ReplicationController names a node.
fn is_pinned_by_template(view: &View, pod: &Pod) -> bool {
    let node_name = || {
        let owner = pod.identity.controller()?;
        let key = Key::new(&pod.identity.key.namespace, &owner.name);
        let template = match &*owner.kind {
            "ReplicaSet" => view.replica_sets.get(&key)?.packed.read().spec?.template?,
            _ => view.replication_controllers.get(&key)?.spec.clone()?.template?,
        };
        template.spec?.node_name
    };
    node_name().is_some_and(|name| !name.is_empty())
}

/// Returns why a quota would reject the pod's replacement although the pod itself no longer counts.
fn quota_rejection(view: &View, pod: &Value) -> anyhow::Result<Option<DownReason>> {
    let kind = skiff_api::kinds::by_resource("", "v1", "pods").context("the kind Pod is unknown")?;
    let namespace = pod["metadata"]["namespace"].as_str().unwrap_or_default();

    for (_, stored) in view.resource_quotas.namespace(namespace) {
        let mut released = skiff_json::to_value(&**stored)?;
        for (name, amount) in quota::usage(&kind, pod) {
            if let Some(used) = Quantity::from_value(&released["status"]["used"][name.as_str()]) {
                released["status"]["used"][name.as_str()] = (used - amount).to_string().into();
            }
        }

        if let Err(error) = quota::charge(&released, &kind, pod, None) {
            return Ok(Some(DownReason::Quota(error.to_string())));
        }
    }
    Ok(None)
}

/// The outcome for `pod`, whose replacement `key` is created after `delay`.
fn outcome(decisions: &[Decision], key: &Key, pod: &Pod, delay: Duration) -> PodOutcome {
    let about = |decision: &&Decision| match decision {
        Decision::Bind { pod, .. }
        | Decision::Preempt { pod, .. }
        | Decision::Unschedulable { pod, .. }
        | Decision::Failed { pod, .. } => pod == key,
    };
    let gone_s = delay.as_secs_f64().ceil() as i64;
    match decisions.iter().find(about) {
        Some(Decision::Bind { node, .. } | Decision::Preempt { node, .. }) => {
            PodOutcome::Moves(node.clone(), gone_s + start_s(pod))
        }
        Some(Decision::Unschedulable { message, .. } | Decision::Failed { message, .. }) => {
            PodOutcome::Down(DownReason::Unschedulable(without_preemption(message).into()))
        }
        None => PodOutcome::Down(DownReason::OtherScheduler),
    }
}

/// Returns this pod's time from creation to Ready.
fn start_s(pod: &Pod) -> i64 {
    let ready = pod.ready.as_ref().and_then(|ready| ready.since);
    let took = ready.zip(pod.created).map(|(ready, created)| ready.duration_since(created).as_secs());
    took.unwrap_or(START_S).clamp(START_S, START_MAX_S)
}
