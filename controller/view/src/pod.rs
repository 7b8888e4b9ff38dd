//! A pod, as far as somebody decides by it. Who needs it whole reads its bytes.

use crate::devices::{self, DeviceClaim};
use crate::identity::Identity;
use crate::metadata::{Labels, Metadata, time};
use crate::row::{Around, Row};
use crate::spec::PodSpec;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaimTemplate;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Amount;
use serde::Deserialize;
use skiff_api::fencing::{FAILOVER, LEASE, LEASED, SPARE_FOR};
use skiff_api::quantity::Quantity;
use skiff_types::read::Decode;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What its owner says that its deletion costs.
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
/// How often pods failed in whose place it stands: of a Job's index, and of a DaemonSet's node.
const FAILURES: [&str; 2] = ["batch.kubernetes.io/job-index-failure-count", "skiff.dev/failures"];

/// See the module. What most pods have in common with others is shared.
#[derive(Clone, Debug, PartialEq)]
pub struct Pod {
    pub identity: Arc<Identity>,
    pub labels: Arc<Labels>,
    pub generation: Option<i64>,
    pub created: Option<Timestamp>,
    pub deletion_grace_seconds: Option<i64>,
    /// By the annotation `controller.kubernetes.io/pod-deletion-cost`.
    pub deletion_cost: i64,
    /// What its template says.
    pub spec: Arc<PodSpec>,
    /// The node that it is bound to; never empty.
    pub node: Option<Arc<str>>,
    pub hostname: Option<Box<str>>,
    /// Names of the claims that its volumes stand for.
    pub claims: Box<[Box<str>]>,
    /// Those among them that are made for it, and how.
    pub ephemeral: Box<[(Box<str>, PersistentVolumeClaimTemplate)]>,
    pub devices: Box<[DeviceClaim]>,
    pub phase: Arc<str>,
    /// Never empty.
    pub ip: Option<Box<str>>,
    /// Of the other family.
    pub second_ip: Option<Box<str>>,
    /// Of its containers, the one that was restarted most often.
    pub restarts: i32,
    /// Of all its containers together.
    pub all_restarts: i32,
    /// How many pods failed before it in the same place, as who made it noted.
    pub failures_before: i32,
    /// None while it may still run.
    pub end: Option<Box<End>>,
    pub ready: Option<Condition>,
    /// Whether it has been ready, now or before.
    pub has_served: bool,
    /// That it was told that it ends for the sake of something else, and why (`DisruptionTarget`).
    pub disrupted: Option<Box<Condition>>,
    /// Whether it was told that no node can take it (`PodScheduled` is false).
    pub is_unschedulable: bool,
    /// The annotation `skiff.dev/failover`.
    pub failover: Option<Arc<str>>,
    pub lease: Lease,
    /// The uid of the pod on a lost node that this one was created to stand in for.
    pub spare_for: Option<Box<str>>,
}

/// The state of a pod's fencing lease (`skiff_api::fencing`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lease {
    None,
    Requested,
    /// Its node has confirmed the current request.
    Armed,
}

/// A condition as it stands.
#[derive(Clone, Debug, PartialEq)]
pub struct Condition {
    pub holds: bool,
    pub since: Option<Timestamp>,
    pub reason: Option<Arc<str>>,
}

/// How a pod ended: what the rules of Jobs ask for.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct End {
    /// When its last container did; None where none ever ran.
    pub at: Option<Timestamp>,
    /// Its containers by name, init containers among them, with what they returned.
    pub exits: Vec<(String, i32)>,
    /// Type and status of its conditions.
    pub conditions: Vec<(String, String)>,
}

/// The part of a pod's JSON that is read.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct PodJson {
    metadata: Metadata,
    spec: PodSpec,
    status: Status,
}

impl Decode for PodJson {}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    phase: String,
    #[serde(rename = "podIP")]
    pod_ip: String,
    #[serde(rename = "podIPs")]
    pod_ips: Vec<k8s_openapi::api::core::v1::PodIP>,
    #[serde(deserialize_with = "time")]
    start_time: Option<Timestamp>,
    conditions: Vec<ConditionJson>,
    container_statuses: Vec<ContainerJson>,
    init_container_statuses: Vec<ContainerJson>,
    resource_claim_statuses: Vec<DeviceClaim>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ConditionJson {
    #[serde(rename = "type")]
    kind: String,
    status: String,
    reason: Option<String>,
    message: Option<String>,
    #[serde(deserialize_with = "time")]
    last_transition_time: Option<Timestamp>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ContainerJson {
    name: String,
    restart_count: i32,
    state: StateJson,
    allocated_resources: BTreeMap<String, Amount>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct StateJson {
    terminated: Option<Terminated>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Terminated {
    exit_code: i32,
    #[serde(deserialize_with = "time")]
    finished_at: Option<Timestamp>,
}

impl Status {
    /// `requested`: the value of the pod's lease annotation.
    fn lease(&self, requested: Option<&String>) -> Lease {
        let confirms = |c: &ConditionJson| c.kind == LEASED && c.status == "True" && c.message.as_ref() == requested;
        match requested {
            None => Lease::None,
            Some(_) if self.conditions.iter().any(confirms) => Lease::Armed,
            Some(_) => Lease::Requested,
        }
    }

    fn containers(&self) -> impl Iterator<Item = &ContainerJson> {
        self.init_container_statuses.iter().chain(&self.container_statuses)
    }

    fn end(&self) -> Option<Box<End>> {
        if !has_ended(&self.phase) {
            return None;
        }
        let ended = || self.containers().filter_map(|one| Some((one, one.state.terminated.as_ref()?)));
        Some(Box::new(End {
            at: ended().filter_map(|(_, how)| how.finished_at).max(),
            exits: ended().map(|(one, how)| (one.name.clone(), how.exit_code)).collect(),
            conditions: self.conditions.iter().map(|one| (one.kind.clone(), one.status.clone())).collect(),
        }))
    }
}

/// The first thing that a node says of a pod is that it is not ready; a pod that stopped being ready did so later than this after its start.
const BEGINNING: SignedDuration = SignedDuration::from_secs(2);

/// While a resize is not done, the larger of what a container has and what it asks for counts; what its node can never give does not (Kubernetes
/// documentation, "Resize CPU and Memory Resources assigned to Containers").
fn count_what_is_held(spec: &mut PodSpec, status: &Status) {
    let infeasible =
        status.conditions.iter().any(|c| c.kind == "PodResizePending" && c.reason.as_deref() == Some("Infeasible"));
    for container in spec.containers.iter_mut().chain(&mut spec.init_containers) {
        let has = status.containers().find(|one| one.name == container.name).map(|one| &one.allocated_resources);
        let Some(asked) = container.resources.as_mut().and_then(|all| all.requests.as_mut()) else { continue };
        for (name, has) in has.into_iter().flatten() {
            let Some(asked) = asked.get_mut(name).filter(|asked| *asked != has) else { continue };
            let amounts = Quantity::parse(&has.0).ok().zip(Quantity::parse(&asked.0).ok());
            if amounts.is_some_and(|(has, asked)| infeasible || has > asked) {
                asked.clone_from(has);
            }
        }
    }
}

fn is_later(at: Option<Timestamp>, start: Option<Timestamp>) -> bool {
    at.zip(start).is_some_and(|(at, start)| at.duration_since(start) > BEGINNING)
}

fn has_ended(phase: &str) -> bool {
    matches!(phase, "Succeeded" | "Failed")
}

impl Row for Pod {
    type Json = PodJson;

    fn metadata(json: &mut PodJson) -> Metadata {
        std::mem::take(&mut json.metadata)
    }

    fn new(json: PodJson, rest: Metadata, Around { identity, shared, .. }: Around<'_>) -> Pod {
        let PodJson { mut spec, mut status, .. } = json;
        let some = |text: Option<String>| text.filter(|text| !text.is_empty());
        let is = |kind: &str, wanted: &str| status.conditions.iter().any(|c| c.kind == kind && c.status == wanted);
        let condition = |kind: &str| {
            status.conditions.iter().find(|condition| condition.kind == kind).map(|found| Condition {
                holds: found.status == "True",
                since: found.last_transition_time,
                reason: some(found.reason.clone()).map(|reason| shared.words.share(reason)),
            })
        };
        let ready = condition("Ready");
        let disrupted = condition("DisruptionTarget").filter(|told| told.holds).map(Box::new);
        let volumes = std::mem::take(&mut spec.volumes);
        count_what_is_held(&mut spec, &status);
        let spare_for = rest.annotations.get(SPARE_FOR).map(|uid| uid.as_str().into());
        if spare_for.is_some() {
            // A spare may be gone in seconds, so no running pod is stopped to make room for it.
            spec.preemption_policy = Some("Never".into());
        }
        Pod {
            failover: rest.annotations.get(FAILOVER).map(|policy| shared.words.share(policy.clone())),
            lease: status.lease(rest.annotations.get(LEASE)),
            spare_for,
            ephemeral: volumes.iter().filter_map(|volume| volume.template(&identity.key.name)).collect(),
            claims: volumes.into_iter().filter_map(|volume| volume.claim(&identity.key.name)).collect(),
            devices: devices::named(std::mem::take(&mut spec.resource_claims), &status.resource_claim_statuses),
            labels: shared.labels.share(rest.labels),
            generation: rest.generation,
            created: rest.creation_timestamp,
            deletion_grace_seconds: rest.deletion_grace_period_seconds,
            deletion_cost: rest.annotations.get(DELETION_COST).and_then(|cost| cost.parse().ok()).unwrap_or(0),
            node: some(spec.node_name.take()).map(|node| shared.words.share(node)),
            hostname: some(spec.hostname.take()).map(String::into_boxed_str),
            spec: shared.specs.share(spec),
            ip: some(Some(std::mem::take(&mut status.pod_ip))).map(String::into_boxed_str),
            second_ip: some(status.pod_ips.get(1).map(|second| second.ip.clone())).map(String::into_boxed_str),
            restarts: status.container_statuses.iter().map(|one| one.restart_count).max().unwrap_or(0),
            all_restarts: status.containers().map(|one| one.restart_count).fold(0, i32::saturating_add),
            failures_before: FAILURES.iter().find_map(|name| rest.annotations.get(*name)?.parse().ok()).unwrap_or(0),
            end: status.end(),
            has_served: ready.as_ref().is_some_and(|ready| ready.holds || is_later(ready.since, status.start_time)),
            ready,
            disrupted,
            is_unschedulable: is("PodScheduled", "False"),
            phase: shared.words.share(if status.phase.is_empty() { "Pending".to_owned() } else { status.phase }),
            identity,
        }
    }
}

impl Pod {
    /// Its addresses, at most one of each family.
    pub fn ips(&self) -> impl Iterator<Item = &str> + Clone {
        self.ip.as_deref().into_iter().chain(self.second_ip.as_deref())
    }

    /// Its address of `IPv4` or of `IPv6`.
    pub fn ip_of(&self, family: &str) -> Option<&str> {
        self.ips().find(|ip| ip.contains(':') == (family == "IPv6"))
    }

    pub fn is_ready(&self) -> bool {
        self.ready.as_ref().is_some_and(|ready| ready.holds)
    }

    pub fn is_deleting(&self) -> bool {
        self.identity.deleting
    }

    /// Ended, and will not run again.
    pub fn is_finished(&self) -> bool {
        has_ended(&self.phase)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_resize_that_is_not_done_counts_as_the_larger() {
        let check = |asked: &str, has: &str, reason: &str, expect: &str| {
            let mut pod: PodJson = serde_json::from_value(json!({
                "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": asked}}}]},
                "status": {"conditions": [{"type": "PodResizePending", "status": "True", "reason": reason}],
                    "containerStatuses": [{"name": "c", "allocatedResources": {"cpu": has}}]}}))
            .unwrap();
            count_what_is_held(&mut pod.spec, &pod.status);
            let resources = pod.spec.containers[0].resources.as_ref().unwrap();
            assert_eq!(resources.requests.as_ref().unwrap()["cpu"].0, expect, "{asked} {has} {reason}");
        };
        check("2", "1", "", "2");
        check("1", "2", "", "2");
        check("9", "1", "Deferred", "9");
        check("9", "1", "Infeasible", "1");
    }
}
