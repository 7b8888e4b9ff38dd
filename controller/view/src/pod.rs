//! The cached form of a pod, with only the fields that the control plane reads.

use crate::devices::{self, DeviceClaim};
use crate::identity::Identity;
use crate::metadata::{Labels, Metadata, time};
use crate::row::{Row, RowContext};
use crate::spec::PodSpec;
use crate::trouble::{StateJson, Trouble};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaimTemplate;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Amount;
use serde::Deserialize;
use skiff_compose_proto::{annotations, kept_files};
use skiff_failover::fencing::{FAILOVER, LEASE, LEASED, SPARE_FOR};
use skiff_failover::listening::{LISTENING, PortSet};
use skiff_failover::original;
use skiff_failover::pod_moves::{AWAITS_MACHINE, MOVE, Move};
use skiff_failover::suspicion::SUSPECTED;
use skiff_types::quantity::Quantity;
use skiff_types::read::Decode;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The pod deletion cost annotation.
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
/// Annotations with the failure count of its predecessors, for a Job index or another slot.
const FAILURE_COUNT_ANNOTATIONS: [&str; 2] = ["batch.kubernetes.io/job-index-failure-count", "skiff.dev/failures"];

/// A cached pod. Parts that many pods have in common are interned.
#[derive(Clone, Debug, PartialEq)]
pub struct Pod {
    pub identity: Arc<Identity>,
    pub labels: Arc<Labels>,
    pub generation: Option<i64>,
    pub created: Option<Timestamp>,
    pub deleted: Option<Timestamp>,
    pub deletion_grace_seconds: Option<i64>,
    /// From the annotation `controller.kubernetes.io/pod-deletion-cost`.
    pub deletion_cost: i64,
    /// The fields that come from its template.
    pub spec: Arc<PodSpec>,
    /// The node that it is bound to; never empty.
    pub node: Option<Arc<str>>,
    pub hostname: Option<Box<str>>,
    /// The names of the PVCs that its volumes use.
    pub claims: Box<[Box<str>]>,
    /// The names and templates of its generic ephemeral PVCs.
    pub ephemeral: Box<[(Box<str>, PersistentVolumeClaimTemplate)]>,
    pub devices: Box<[DeviceClaim]>,
    pub phase: Arc<str>,
    /// Never empty.
    pub ip: Option<Box<str>>,
    /// The address of the other IP family.
    pub second_ip: Option<Box<str>>,
    /// The highest restart count of any container.
    pub restarts: i32,
    /// The total restart count of all containers.
    pub all_restarts: i32,
    /// The number of failed predecessors in its slot, as annotated by its controller.
    pub failures_before: i32,
    /// None while it may still run.
    pub end: Option<Box<Termination>>,
    pub ready: Option<Condition>,
    /// The ports on which it listens. `None` if its node does not report them, as for a pod with a readiness probe.
    pub listening: Option<PortSet>,
    /// When it opened the first of them.
    pub listening_since: Option<Timestamp>,
    /// Whether it has ever been ready.
    pub was_ready: bool,
    /// The `DisruptionTarget` condition, if it is true.
    pub disrupted: Option<Box<Condition>>,
    /// Whether `PodScheduled` is false.
    pub is_unschedulable: bool,
    pub trouble: Option<Box<Trouble>>,
    /// The latest time at which a container's current or previous run ended for lack of memory.
    pub oom_killed_at: Option<Box<Timestamp>>,
    /// Whether its containers have exited with 0, and their Compose restart policy leaves them so.
    pub has_completed: bool,
    /// Whether it has the condition `skiff.dev/Suspected`: its node has probably failed.
    pub is_suspected: bool,
    /// Whether a container mounts a `hostPath` volume for writing.
    pub writes_host_path: bool,
    pub has_empty_dir: bool,
    /// The key under which its files outside volumes outlive it.
    pub files_key: Option<Arc<str>>,
    /// Whether those files include data. `None` until its node reports that it has them. COMPAT(0.4): those nodes never
    /// do.
    pub writes_data: Option<bool>,
    /// The annotation `skiff.dev/failover`.
    pub failover: Option<Arc<str>>,
    pub lease: Lease,
    /// The UID of the pod that this pod replaces, which is on a lost node or moves.
    pub spare_for: Option<Box<str>>,
    /// The request to leave its node.
    pub moving: Option<Box<Move>>,
    /// The UID of the fenced pod that this pod replaces.
    pub replaces: Option<Box<str>>,
    /// The images that its replacement must run, as the value of [`original::IMAGES`].
    pub images: Option<Arc<str>>,
}

/// The state of a pod's fencing lease (`skiff_failover::fencing`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lease {
    None,
    Requested,
    /// Its node has confirmed the current request.
    Armed,
}

/// A pod condition.
#[derive(Clone, Debug, PartialEq)]
pub struct Condition {
    pub holds: bool,
    pub since: Option<Timestamp>,
    pub reason: Option<Arc<str>>,
}

/// A pod's termination details, for Job failure policies.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Termination {
    /// The time at which its last container exited. None if none ran.
    pub at: Option<Timestamp>,
    /// Exit codes by container name, including init containers.
    pub exits: Vec<(String, i32)>,
    /// Type and status of its conditions.
    pub conditions: Vec<(String, String)>,
    /// A shutdown of its node terminated or rejected it.
    pub is_by_shutdown: bool,
}

/// The decoded fields of a pod's JSON.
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
    reason: Option<String>,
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
    image: String,
    #[serde(rename = "imageID")]
    image_id: String,
    restart_count: i32,
    state: StateJson,
    last_state: StateJson,
    allocated_resources: BTreeMap<String, Amount>,
}

impl Status {
    /// `requested`: the value of the pod's lease annotation.
    fn lease(&self, requested: Option<&String>) -> Lease {
        let is_confirmation = |condition: &ConditionJson| {
            condition.kind == LEASED && condition.status == "True" && condition.message.as_ref() == requested
        };
        match requested {
            None => Lease::None,
            Some(_) if self.conditions.iter().any(is_confirmation) => Lease::Armed,
            Some(_) => Lease::Requested,
        }
    }

    fn listening(&self) -> Option<PortSet> {
        let condition = self.conditions.iter().find(|condition| condition.kind == LISTENING)?;
        Some(PortSet::parse(condition.message.as_deref().unwrap_or_default()))
    }

    fn containers(&self) -> impl Iterator<Item = &ContainerJson> {
        self.init_container_statuses.iter().chain(&self.container_statuses)
    }

    /// `inherited`: the pod's own annotation, which stands in for the containers that have not started.
    fn images(&self, inherited: Option<&String>) -> Option<String> {
        if self.containers().next().is_none() {
            return inherited.cloned();
        }

        let inherited = inherited.map_or("", String::as_str);
        let pair = |status: &ContainerJson| original::pair(&status.name, &status.image, &status.image_id, inherited);
        let pairs: Vec<_> = self.containers().filter_map(pair).collect();
        (!pairs.is_empty()).then(|| pairs.join(","))
    }

    fn trouble(&self) -> Option<Trouble> {
        let is_unschedulable = |condition: &&ConditionJson| {
            condition.kind == "PodScheduled" && condition.reason.as_deref() == Some("Unschedulable")
        };
        if let Some(condition) = self.conditions.iter().find(is_unschedulable) {
            return Some(Trouble::unschedulable(condition.message.as_deref()));
        }

        let container_trouble = |container: &ContainerJson| {
            Trouble::of_container(&container.name, container.restart_count, &container.state, &container.last_state)
        };
        self.containers().filter_map(container_trouble).max_by_key(Trouble::rank)
    }

    fn oom_killed_at(&self) -> Option<Timestamp> {
        let states = self.containers().flat_map(|container| [&container.state, &container.last_state]);
        states.filter_map(|state| state.terminated.as_ref()?.oom_killed_at()).max()
    }

    fn has_completed(&self, policies: &str) -> bool {
        let is_done = |container: &ContainerJson| {
            let has_succeeded = container.state.terminated.as_ref().is_some_and(|exit| exit.exit_code == 0);
            has_succeeded
                && annotations::stays_exited(
                    policies,
                    &container.name,
                    0,
                    container.restart_count.unsigned_abs().into(),
                )
        };
        !self.container_statuses.is_empty() && self.container_statuses.iter().all(is_done)
    }

    fn end(&self) -> Option<Box<Termination>> {
        if !is_terminal(&self.phase) {
            return None;
        }
        let terminated =
            || self.containers().filter_map(|container| Some((container, container.state.terminated.as_ref()?)));
        Some(Box::new(Termination {
            is_by_shutdown: matches!(self.reason.as_deref(), Some("Terminated" | "NodeShutdown")),
            at: terminated().filter_map(|(_, termination)| termination.finished_at).max(),
            exits: terminated().map(|(container, exit)| (container.name.clone(), exit.exit_code)).collect(),
            conditions: self
                .conditions
                .iter()
                .map(|condition| (condition.kind.clone(), condition.status.clone()))
                .collect(),
        }))
    }
}

/// A node first reports every pod as not ready. A transition later than this after the start means that the pod had
/// been ready.
const INITIAL_STATUS_WINDOW: SignedDuration = SignedDuration::from_secs(2);

/// During a resize, counts the larger of a container's allocated and requested resources, ignoring infeasible requests
/// (Kubernetes documentation, "Resize CPU and Memory Resources assigned to Containers").
fn apply_pending_resize(spec: &mut PodSpec, status: &Status) {
    let is_infeasible = status
        .conditions
        .iter()
        .any(|condition| condition.kind == "PodResizePending" && condition.reason.as_deref() == Some("Infeasible"));
    for container in spec.containers.iter_mut().chain(&mut spec.init_containers) {
        let allocated = status
            .containers()
            .find(|reported| reported.name == container.name)
            .map(|reported| &reported.allocated_resources);
        let Some(requested) = container.resources.as_mut().and_then(|resources| resources.requests.as_mut()) else {
            continue;
        };
        for (name, allocated) in allocated.into_iter().flatten() {
            let Some(requested) = requested.get_mut(name).filter(|requested| *requested != allocated) else { continue };
            let amounts = Quantity::parse(&allocated.0).ok().zip(Quantity::parse(&requested.0).ok());
            if amounts.is_some_and(|(allocated, requested)| is_infeasible || allocated > requested) {
                requested.clone_from(allocated);
            }
        }
    }
}

fn is_after_initial_status(transition_time: Option<Timestamp>, start_time: Option<Timestamp>) -> bool {
    transition_time
        .zip(start_time)
        .is_some_and(|(transition_time, start_time)| transition_time.duration_since(start_time) > INITIAL_STATUS_WINDOW)
}

fn is_terminal(phase: &str) -> bool {
    matches!(phase, "Succeeded" | "Failed")
}

impl Row for Pod {
    type Json = PodJson;

    fn metadata(json: &mut PodJson) -> Metadata {
        std::mem::take(&mut json.metadata)
    }

    fn new(json: PodJson, metadata: Metadata, RowContext { identity, shared, .. }: RowContext<'_>) -> Pod {
        let PodJson { mut spec, mut status, .. } = json;
        let non_empty = |text: Option<String>| text.filter(|text| !text.is_empty());
        let has_condition = |kind: &str, expected: &str| {
            status.conditions.iter().any(|condition| condition.kind == kind && condition.status == expected)
        };
        let condition = |kind: &str| {
            status.conditions.iter().find(|condition| condition.kind == kind).map(|condition| Condition {
                holds: condition.status == "True",
                since: condition.last_transition_time,
                reason: non_empty(condition.reason.clone()).map(|reason| shared.strings.intern(reason)),
            })
        };

        let ready = condition("Ready");
        let listening_since =
            condition(LISTENING).filter(|listening| listening.holds).and_then(|listening| listening.since);
        let disrupted = condition("DisruptionTarget").filter(|target| target.holds).map(Box::new);
        let files_key = metadata.annotations.get(annotations::KEEP_FILES).filter(|value| kept_files::is_key(value));
        let writes_data = condition(kept_files::WRITES_DATA).map(|condition| condition.holds);
        let volumes = std::mem::take(&mut spec.volumes);
        let writes_host_path = crate::spec::writes_host_path(&spec.take_mounts(), &volumes);
        apply_pending_resize(&mut spec, &status);

        let spare_for = metadata.annotations.get(SPARE_FOR).map(|uid| uid.as_str().into());
        if spare_for.is_some() {
            // A spare may be gone in seconds, so it never preempts a running pod.
            spec.preemption_policy = Some("Never".into());
        }

        Pod {
            has_completed: metadata
                .annotations
                .get(annotations::RESTART)
                .is_some_and(|policies| status.has_completed(policies)),
            failover: metadata.annotations.get(FAILOVER).map(|policy| shared.strings.intern(policy.clone())),
            lease: status.lease(metadata.annotations.get(LEASE)),
            spare_for,
            moving: metadata.annotations.get(MOVE).and_then(|text| Move::parse(text)).map(Box::new),
            replaces: metadata.annotations.get(original::REPLACES).map(|uid| uid.as_str().into()),
            images: status.images(metadata.annotations.get(original::IMAGES)).map(|text| shared.strings.intern(text)),
            has_empty_dir: volumes.iter().any(|volume| volume.empty_dir.is_some()),
            ephemeral: volumes.iter().filter_map(|volume| volume.template(&identity.key.name)).collect(),
            claims: volumes.into_iter().filter_map(|volume| volume.claim(&identity.key.name)).collect(),
            devices: devices::resolve_names(std::mem::take(&mut spec.resource_claims), &status.resource_claim_statuses),
            labels: shared.labels.intern(metadata.labels),
            generation: metadata.generation,
            created: metadata.creation_timestamp,
            deleted: metadata.deletion_timestamp.as_deref().and_then(skiff_types::meta::parse_time),
            deletion_grace_seconds: metadata.deletion_grace_period_seconds,
            deletion_cost: metadata.annotations.get(DELETION_COST).and_then(|cost| cost.parse().ok()).unwrap_or(0),
            node: non_empty(spec.node_name.take()).map(|node| shared.strings.intern(node)),
            hostname: non_empty(spec.hostname.take()).map(String::into_boxed_str),
            spec: shared.specs.intern(spec),
            ip: non_empty(Some(std::mem::take(&mut status.pod_ip))).map(String::into_boxed_str),
            second_ip: non_empty(status.pod_ips.get(1).map(|second| second.ip.clone())).map(String::into_boxed_str),
            restarts: status.container_statuses.iter().map(|container| container.restart_count).max().unwrap_or(0),
            all_restarts: status.containers().map(|container| container.restart_count).fold(0, i32::saturating_add),
            failures_before: FAILURE_COUNT_ANNOTATIONS
                .iter()
                .find_map(|name| metadata.annotations.get(*name)?.parse().ok())
                .unwrap_or(0),
            listening: status.listening(),
            listening_since,
            end: status.end(),
            trouble: status.trouble().map(Box::new),
            oom_killed_at: status.oom_killed_at().map(Box::new),
            was_ready: ready
                .as_ref()
                .is_some_and(|ready| ready.holds || is_after_initial_status(ready.since, status.start_time)),
            ready,
            disrupted,
            is_suspected: has_condition(SUSPECTED, "True"),
            writes_host_path,
            files_key: files_key.map(|key| shared.strings.intern(key.clone())),
            writes_data,
            is_unschedulable: has_condition("PodScheduled", "False"),
            phase: shared.strings.intern(if status.phase.is_empty() { "Pending".to_owned() } else { status.phase }),
            identity,
        }
    }
}

impl Pod {
    /// Its addresses, at most one of each family.
    pub fn ips(&self) -> impl Iterator<Item = &str> + Clone {
        self.ip.as_deref().into_iter().chain(self.second_ip.as_deref())
    }

    /// Its address of the family `IPv4` or `IPv6`.
    pub fn ip_of(&self, family: &str) -> Option<&str> {
        self.ips().find(|ip| ip.contains(':') == (family == "IPv6"))
    }

    /// The PVCs that its replacement would use too. That gets ephemeral volumes of its own.
    pub fn kept_claims(&self) -> impl Iterator<Item = &str> {
        let ephemeral: std::collections::BTreeSet<_> = self.ephemeral.iter().map(|(name, _)| name).collect();
        self.claims.iter().filter(move |claim| !ephemeral.contains(claim)).map(|claim| &**claim)
    }

    pub fn is_ready(&self) -> bool {
        self.ready.as_ref().is_some_and(|ready| ready.holds)
    }

    /// Whether it has stopped for a shutdown of its machine, and starts there again.
    pub fn awaits_machine(&self) -> bool {
        self.ready.as_ref().is_some_and(|ready| ready.reason.as_deref() == Some(AWAITS_MACHINE))
    }

    /// The UID that a pod shares with its spares: that of the first of them.
    pub fn replica_id(&self) -> &str {
        self.spare_for.as_deref().unwrap_or(&self.identity.uid)
    }

    pub fn is_deleting(&self) -> bool {
        self.identity.deleting
    }

    /// Whether it is in a terminal phase.
    pub fn is_finished(&self) -> bool {
        is_terminal(&self.phase)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn pending_resize_counts_as_the_larger_amount() {
        for (requested, allocated, reason, expected) in
            [("2", "1", "", "2"), ("1", "2", "", "2"), ("9", "1", "Deferred", "9"), ("9", "1", "Infeasible", "1")]
        {
            let mut pod: PodJson = skiff_json::from_value(json!({
                "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": requested}}}]},
                "status": {"conditions": [{"type": "PodResizePending", "status": "True", "reason": reason}],
                    "containerStatuses": [{"name": "c", "allocatedResources": {"cpu": allocated}}]}}))
            .unwrap();
            apply_pending_resize(&mut pod.spec, &pod.status);
            let resources = pod.spec.containers[0].resources.as_ref().unwrap();
            assert_eq!(resources.requests.as_ref().unwrap()["cpu"].0, expected, "{requested} {allocated} {reason}");
        }
    }
}
