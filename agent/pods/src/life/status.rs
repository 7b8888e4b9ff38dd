//! What a pod's status says: a function of the pod, what is known of it, the status before, and the time.
//!
//! Phases, conditions, reasons and their words are those that people and tools know from the kubelet. A condition keeps
//! the time of its last change as long as its value stays.

use std::borrow::Cow;
use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting, ContainerStatus,
    HostIP, Pod, PodCondition, PodIP, PodSpec, PodStatus, ResourceRequirements, VolumeMount, VolumeMountStatus,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use skiff_types::fencing::LEASED;

use crate::life::observed::{ContainerObserved, Exit, Observed, Resize, Sandbox, Stage, container_id};
use crate::life::plan::initialized;
use crate::life::resize::{as_given, is_given};
use crate::life::restart::{all_again_ms, is_sidecar, restarts};
use crate::spec::ephemeral;
use crate::spec::fields::Situation;
use crate::spec::resources::{pod_limits, pod_requests, qos_class};
use crate::spec::translate::identity;
use crate::traits::PodIdentity;

/// Conditions that are ours; all others of the object are kept as they are.
const OWN: [&str; 5] = ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"];

/// Also ours, and there only while there is something to say.
const RESIZE: [&str; 2] = ["PodResizePending", "PodResizeInProgress"];

/// Ours as well, from the first time on that a rule restarts all containers.
const RESTARTING: &str = "AllContainersRestarting";

/// Tells those who count a pod's failures that it was not the pod's. Others than its node say it, too.
const DISRUPTED: &str = "DisruptionTarget";

/// A time of the API.
pub fn time(ms: u64) -> Time {
    // The API's times have seconds only.
    Time(Timestamp::from_second((ms / 1000) as i64).unwrap_or(Timestamp::UNIX_EPOCH))
}

/// The whole status. `before`: the last one that was reported.
pub fn status(pod: &Pod, observed: &Observed, situation: &Situation, before: &PodStatus, now_ms: u64) -> PodStatus {
    let empty = PodSpec::default();
    let spec = pod.spec.as_ref().unwrap_or(&empty);
    let id = identity(pod);
    let unseen = ContainerObserved::default();
    let ready_to_start = matches!(observed.sandbox, Sandbox::Ready { .. });
    let init_done = initialized(spec, observed);
    // The kubelet's word for every container of such a pod until it is made, not only for those that wait for others.
    let has_init = spec.init_containers.iter().flatten().next().is_some();
    let list = |containers: &[Container], init: bool| -> Vec<ContainerStatus> {
        let each = |container: &Container| {
            let seen = observed.containers.get(&container.name).unwrap_or(&unseen);
            let again = |code: i32| {
                restarts(spec, &container.name, code)
                    && observed.end.is_none()
                    && pod.metadata.deletion_timestamp.is_none()
            };
            with_given(container_status(&id, container, seen, &again, has_init, init), observed)
        };
        containers.iter().map(each).collect()
    };
    let containers = list(&spec.containers, false);
    let init_containers = list(spec.init_containers.as_deref().unwrap_or_default(), true);
    let phase = phase(spec, observed, pod, &containers);
    let mut status = PodStatus {
        phase: Some(phase.to_owned()),
        host_ip: situation.host_ips.first().cloned(),
        host_ips: Some(situation.host_ips.iter().map(|ip| HostIP { ip: ip.clone() }).collect()),
        pod_ip: situation.pod_ips.first().cloned(),
        pod_ips: Some(situation.pod_ips.iter().map(|ip| PodIP { ip: ip.clone() }).collect())
            .filter(|ips: &Vec<PodIP>| !ips.is_empty()),
        start_time: Some(time(observed.start_ms)),
        qos_class: Some(qos_class(pod).to_owned()),
        observed_generation: pod.metadata.generation,
        ..PodStatus::default()
    };
    (status.allocated_resources, status.resources) = pod_resources(pod, observed);
    if let Some(end) = &observed.end {
        status.reason = Some(end.reason.clone()).filter(|reason| !reason.is_empty());
        status.message = Some(end.message.clone()).filter(|message| !message.is_empty() && status.reason.is_some());
    }
    let over = matches!(phase, "Succeeded" | "Failed") || observed.end.is_some();
    let conditions = Conditions { pod, before, now_ms, over, phase };
    let mut all = conditions.all(spec, ready_to_start, init_done, &init_containers, &containers);
    all.extend(conditions.resize(&observed.resize));
    all.extend(conditions.restarting(all_again_ms(spec, observed).is_some()));
    all.extend(conditions.leased(observed.lease.as_deref()));
    conditions.disrupted(observed.disruption.as_deref(), &mut all);
    status.conditions = Some(all);
    // A pod that was over before anything began has no containers to tell of: its own reason is what tools show.
    let begun = observed.end.is_none() || !observed.containers.is_empty();
    status.container_statuses = Some(containers).filter(|_| begun);
    let init_containers = if begun { init_containers } else { Vec::new() };
    status.init_container_statuses = Some(init_containers).filter(|list| !list.is_empty());
    status.ephemeral_container_statuses = ephemeral_statuses(&id, spec, observed);
    status
}

/// Adds what the node has granted to a container that was created. One that is not running will start with that.
fn with_given(status: ContainerStatus, observed: &Observed) -> ContainerStatus {
    let Some(given) = observed.given.get(&status.name).filter(|_| status.container_id.is_some()) else { return status };
    let resources = status.resources.or_else(|| Some(given.clone()));
    ContainerStatus { allocated_resources: given.requests.clone(), resources, ..status }
}

/// The requests that the node has set aside for the whole pod, and the resources that are in force.
fn pod_resources(pod: &Pod, observed: &Observed) -> (Option<BTreeMap<String, Quantity>>, Option<ResourceRequirements>) {
    if observed.given.is_empty() {
        return (None, None);
    }
    let some = |list: BTreeMap<String, Quantity>| Some(list).filter(|list| !list.is_empty());
    let with = |all| if is_given(pod, all) { Cow::Borrowed(pod) } else { Cow::Owned(as_given(pod, all)) };
    let in_force = with(&observed.in_force);
    let resources = ResourceRequirements {
        requests: some(pod_requests(&in_force)),
        limits: some(pod_limits(&in_force)),
        claims: None,
    };
    (some(pod_requests(&with(&observed.given))), Some(resources))
}

/// Nobody waits for one of these to be ready or started.
fn ephemeral_statuses(id: &PodIdentity, spec: &PodSpec, observed: &Observed) -> Option<Vec<ContainerStatus>> {
    let has_init = spec.init_containers.iter().flatten().next().is_some();
    let all = spec.ephemeral_containers.iter().flatten().map(|one| {
        let seen = observed.containers.get(&one.name).cloned().unwrap_or_default();
        let status = container_status(id, &ephemeral::container(one), &seen, &|_| false, has_init, false);
        ContainerStatus { ready: false, started: None, ..status }
    });
    Some(all.collect()).filter(|all: &Vec<_>| !all.is_empty())
}

fn phase(spec: &PodSpec, observed: &Observed, pod: &Pod, containers: &[ContainerStatus]) -> &'static str {
    // Who sees it Failed starts another in its place, so not while it takes its time to end.
    let lingers = observed.disruption.is_some() && observed.containers.values().any(ContainerObserved::active);
    if let Some(end) = observed.end.as_ref().filter(|_| !lingers) {
        return if end.failed { "Failed" } else { "Succeeded" };
    }
    let all_ended = spec
        .containers
        .iter()
        .all(|container| observed.containers.get(&container.name).is_some_and(|seen| seen.exit().is_some()));
    if all_ended
        && pod.metadata.deletion_timestamp.is_some()
        && matches!(observed.sandbox, Sandbox::None | Sandbox::TearingDown)
    {
        let failed = observed.containers.values().filter_map(ContainerObserved::exit).any(|exit| exit.code != 0);
        return if failed { "Failed" } else { "Succeeded" };
    }
    let state = |status: &ContainerStatus| status.state.clone().unwrap_or_default();
    let never_ran = |status: &ContainerStatus| {
        state(status).waiting.is_some() && status.last_state.as_ref().is_none_or(|last| last.terminated.is_none())
    };
    if !initialized(spec, observed) || containers.is_empty() || containers.iter().any(never_ran) {
        "Pending"
    } else {
        "Running"
    }
}

fn container_status(
    id: &PodIdentity,
    container: &Container,
    seen: &ContainerObserved,
    again: &dyn Fn(i32) -> bool,
    has_init: bool,
    init: bool,
) -> ContainerStatus {
    let uid = &id.uid;
    // One that waits to be started again has ended, as well as the one before it.
    let backs_off = seen.exit().filter(|exit| again(exit.code) && seen.backoff.wait_ms > 0);
    let state = match (backs_off, &seen.stage) {
        (Some(_), _) => waiting("CrashLoopBackOff", &back_off(id, container, seen.backoff.wait_ms)),
        (None, stage) => container_state(uid, stage, has_init),
    };
    let running = matches!(seen.stage, Stage::Running { .. });
    let known = running || seen.exit().is_some() || seen.last.is_some();
    let attempt_id = format!("skiff://{uid}/{}", container_id(&container.name, seen.attempt));
    // An ordinary init container is ready when it has done its work, and not before.
    let ordinary_init = init && !is_sidecar(container);
    let completed_init = ordinary_init && seen.exit().is_some_and(|exit| exit.code == 0);
    let resources = seen.resources.as_ref().or(container.resources.as_ref()).filter(|_| running);
    ContainerStatus {
        name: container.name.clone(),
        image: container.image.clone().unwrap_or_default(),
        image_id: seen.image_ref.clone(),
        container_id: known.then_some(attempt_id),
        ready: completed_init || (running && seen.ready && !ordinary_init),
        started: Some(running && seen.started),
        restart_count: seen.restarts as i32,
        state: Some(state),
        last_state: Some(backs_off.or(seen.last.as_ref()).map(|exit| terminated(uid, exit)).unwrap_or_default()),
        resources: resources.cloned(),
        allocated_resources: resources.and_then(|wanted| wanted.requests.clone()),
        volume_mounts: Some(container.volume_mounts.iter().flatten().map(mount_status).collect())
            .filter(|list: &Vec<_>| !list.is_empty()),
        ..ContainerStatus::default()
    }
}

/// What a container is doing, unless it backs off.
fn container_state(uid: &str, stage: &Stage, has_init: bool) -> ContainerState {
    let creating = if has_init { "PodInitializing" } else { "ContainerCreating" };
    match stage {
        Stage::Waiting { reason, .. } if reason.is_empty() => waiting(creating, ""),
        Stage::Waiting { reason, message, .. } => waiting(reason, message),
        Stage::Starting => waiting(creating, ""),
        Stage::Running { started_ms, .. } => {
            let running = ContainerStateRunning { started_at: Some(time(*started_ms)) };
            ContainerState { running: Some(running), ..ContainerState::default() }
        }
        Stage::Exited(exit) => terminated(uid, exit),
    }
}

fn waiting(reason: &str, message: &str) -> ContainerState {
    let waiting = ContainerStateWaiting {
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()).filter(|text| !text.is_empty()),
    };
    ContainerState { waiting: Some(waiting), ..ContainerState::default() }
}

fn back_off(id: &PodIdentity, container: &Container, wait_ms: u64) -> String {
    let wait = short(std::time::Duration::from_millis(wait_ms));
    let pod = format!("{}_{}({})", id.name, id.namespace, id.uid);
    format!("back-off {wait} restarting failed container={} pod={pod}", container.name)
}

fn mount_status(mount: &VolumeMount) -> VolumeMountStatus {
    let read_only = mount.read_only.filter(|read_only| *read_only);
    let recursive = matches!(mount.recursive_read_only.as_deref(), Some("Enabled" | "IfPossible"));
    VolumeMountStatus {
        name: mount.name.clone(),
        mount_path: mount.mount_path.clone(),
        read_only,
        recursive_read_only: read_only.map(|_| if recursive { "Enabled" } else { "Disabled" }.to_owned()),
        ..VolumeMountStatus::default()
    }
}

/// `10s`, `1m20s`.
fn short(wait: std::time::Duration) -> String {
    match (wait.as_secs() / 60, wait.as_secs() % 60) {
        (0, seconds) => format!("{seconds}s"),
        (minutes, seconds) => format!("{minutes}m{seconds}s"),
    }
}

fn terminated(uid: &str, exit: &Exit) -> ContainerState {
    let ended = ContainerStateTerminated {
        container_id: Some(format!("skiff://{uid}/{}", exit.id)),
        exit_code: exit.code,
        signal: Some(exit.signal).filter(|signal| *signal != 0),
        reason: Some(exit.reason.clone()),
        message: Some(exit.message.clone()).filter(|message| !message.is_empty()),
        started_at: Some(time(exit.started_ms)),
        finished_at: Some(time(exit.finished_ms)),
    };
    ContainerState { terminated: Some(ended), ..ContainerState::default() }
}

struct Conditions<'a> {
    pod: &'a Pod,
    before: &'a PodStatus,
    now_ms: u64,
    over: bool,
    phase: &'static str,
}

impl Conditions<'_> {
    fn all(
        &self,
        spec: &PodSpec,
        ready_to_start: bool,
        init_done: bool,
        init: &[ContainerStatus],
        containers: &[ContainerStatus],
    ) -> Vec<PodCondition> {
        let unready: Vec<&str> =
            containers.iter().filter(|status| !status.ready).map(|status| status.name.as_str()).collect();
        let sidecars: Vec<&str> = spec
            .init_containers
            .iter()
            .flatten()
            .filter(|container| is_sidecar(container))
            .filter(|container| init.iter().any(|status| status.name == container.name && !status.ready))
            .map(|container| container.name.as_str())
            .collect();
        let unready: Vec<&str> = sidecars.into_iter().chain(unready).collect();
        let gates: Vec<&str> = spec
            .readiness_gates
            .iter()
            .flatten()
            .map(|gate| gate.condition_type.as_str())
            .filter(|gate| !self.others().any(|condition| condition.type_ == *gate && condition.status == "True"))
            .collect();
        let containers_ready = match (self.over, unready.is_empty()) {
            (true, _) => Err(self.over_reason()),
            (false, true) => Ok(()),
            (false, false) => {
                Err(("ContainersNotReady", format!("containers with unready status: [{}]", unready.join(" "))))
            }
        };
        let ready = match (&containers_ready, gates.is_empty()) {
            (Err(why), _) => Err(why.clone()),
            (Ok(()), true) => Ok(()),
            (Ok(()), false) => Err((
                "ReadinessGatesNotReady",
                gates
                    .iter()
                    .map(|gate| format!("the status of pod readiness gate {gate:?} is not \"True\""))
                    .collect::<Vec<_>>()
                    .join(", "),
            )),
        };
        let incomplete: Vec<&str> =
            init.iter().filter(|status| !status.ready).map(|status| status.name.as_str()).collect();
        let initialized = match (init_done, self.phase) {
            (true, _) => Ok(()),
            (false, "Succeeded") => Ok(()),
            (false, _) => Err((
                "ContainersNotInitialized",
                format!("containers with incomplete status: [{}]", incomplete.join(" ")),
            )),
        };
        let mut all = vec![
            self.condition(OWN[0], if ready_to_start { Ok(()) } else { Err(("", String::new())) }),
            self.condition(OWN[1], initialized),
            self.condition(OWN[2], ready),
            self.condition(OWN[3], containers_ready),
            self.condition(OWN[4], Ok(())),
        ];
        all.extend(self.others().cloned());
        all
    }

    fn over_reason(&self) -> (&'static str, String) {
        if self.phase == "Succeeded" { ("PodCompleted", String::new()) } else { ("PodFailed", String::new()) }
    }

    /// Conditions that somebody else writes.
    fn others(&self) -> impl Iterator<Item = &PodCondition> {
        let written = self.pod.status.as_ref().and_then(|status| status.conditions.as_ref());
        let ours = |kind: &str| OWN.contains(&kind) || RESIZE.contains(&kind) || [RESTARTING, LEASED].contains(&kind);
        written.into_iter().flatten().filter(move |condition| !ours(&condition.type_))
    }

    /// A resize that waits, and one that is under way.
    fn resize(&self, resize: &Resize) -> Vec<PodCondition> {
        let waits = resize.pending.as_ref().map(|why| self.says(RESIZE[0], "True", &why.reason, why.message.clone()));
        let goes_on = resize
            .progress
            .as_ref()
            .map(|error| self.says(RESIZE[1], "True", if error.is_empty() { "" } else { "Error" }, error.clone()));
        waits.into_iter().chain(goes_on).collect()
    }

    /// True from the exit that asks for it until the containers begin again.
    fn restarting(&self, asked: bool) -> Option<PodCondition> {
        if asked && !self.over && self.pod.metadata.deletion_timestamp.is_none() {
            return Some(self.says(RESTARTING, "True", "RestartAllContainersStarted", String::new()));
        }
        let said = self.before.conditions.iter().flatten().any(|condition| condition.type_ == RESTARTING);
        said.then(|| self.says(RESTARTING, "False", "", String::new()))
    }

    /// Confirms a request for a fencing lease to the control plane.
    fn leased(&self, request: Option<&str>) -> Option<PodCondition> {
        let said = self.before.conditions.iter().flatten().any(|condition| condition.type_ == LEASED);
        match request {
            Some(request) => Some(self.says(LEASED, "True", "LeaseArmed", request.to_owned())),
            None => said.then(|| self.says(LEASED, "False", "", String::new())),
        }
    }

    /// Takes the place of what was said of the same before.
    fn disrupted(&self, why: Option<&str>, all: &mut Vec<PodCondition>) {
        let Some(why) = why else { return };
        all.retain(|condition| condition.type_ != DISRUPTED);
        all.push(self.says(DISRUPTED, "True", "TerminationByKubelet", why.to_owned()));
    }

    fn condition(&self, kind: &str, holds: Result<(), (&str, String)>) -> PodCondition {
        let value = if holds.is_ok() { "True" } else { "False" };
        let (reason, message) = holds.err().unwrap_or_default();
        self.says(kind, value, reason, message)
    }

    fn says(&self, kind: &str, value: &str, reason: &str, message: String) -> PodCondition {
        let find = |status: &PodStatus| {
            status.conditions.iter().flatten().find(|c| c.type_ == kind && c.status == value).cloned()
        };
        // After a restart of the agent, what the object says counts.
        let kept = find(self.before).or_else(|| self.pod.status.as_ref().and_then(find));
        PodCondition {
            type_: kind.to_owned(),
            status: value.to_owned(),
            last_transition_time: kept.and_then(|kept| kept.last_transition_time).or(Some(time(self.now_ms))),
            reason: Some(reason.to_owned()).filter(|reason| !reason.is_empty()),
            message: Some(message).filter(|message| !message.is_empty()),
            observed_generation: self.pod.metadata.generation,
            ..PodCondition::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_refused_pod_says_why_and_nothing_else() {
        let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "p", "uid": "u"}, "spec": {
            "initContainers": [{"name": "i"}], "containers": [{"name": "a"}]}}))
        .unwrap();
        let end = crate::life::observed::End { failed: true, reason: "SysctlForbidden".into(), message: "no".into() };
        let observed = Observed { end: Some(end), ..Observed::default() };
        let status = status(&pod, &observed, &Situation::default(), &PodStatus::default(), 0);
        assert_eq!((status.phase.as_deref(), status.reason.as_deref()), (Some("Failed"), Some("SysctlForbidden")));
        assert_eq!((status.container_statuses, status.init_container_statuses), (None, None));
    }

    #[test]
    fn an_evicted_pod_was_disrupted_once() {
        let written =
            json!([{"type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet", "message": "old"}]);
        let pod: Pod =
            serde_json::from_value(json!({"spec": {"containers": []}, "status": {"conditions": written}})).unwrap();
        let check = |disruption: Option<&str>, expect: &str| {
            let observed = Observed { disruption: disruption.map(str::to_owned), ..Observed::default() };
            let status = status(&pod, &observed, &Situation::default(), &PodStatus::default(), 0);
            let said = status.conditions.into_iter().flatten().filter(|condition| condition.type_ == DISRUPTED);
            let said: Vec<_> = said.map(|condition| condition.message.unwrap_or_default()).collect();
            assert_eq!(said, [expect]);
        };
        check(Some("new"), "new");
        check(None, "old");
    }

    #[test]
    fn while_init_containers_run() {
        let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "p", "uid": "u"}, "spec": {
            "initContainers": [{"name": "i"}, {"name": "side", "restartPolicy": "Always"}], "containers": [{"name": "a"}]}}))
        .unwrap();
        let check = |stages: &[(&str, Stage)], expect: &[(&str, bool, &str)], message: &str| {
            let containers = stages.iter().map(|(name, stage)| {
                let seen = ContainerObserved { stage: stage.clone(), started: true, ready: true, ..Default::default() };
                (name.to_string(), seen)
            });
            let sandbox = Sandbox::Ready { ip: None };
            let observed = Observed { sandbox, containers: containers.collect(), ..Observed::default() };
            let status = status(&pod, &observed, &Situation::default(), &PodStatus::default(), 0);
            let all = [status.init_container_statuses, status.container_statuses].into_iter().flatten().flatten();
            let got: Vec<(String, bool, String)> = all
                .map(|status| {
                    let waiting = status.state.and_then(|state| state.waiting).and_then(|waiting| waiting.reason);
                    (status.name, status.ready, waiting.unwrap_or_default())
                })
                .collect();
            let expect: Vec<_> =
                expect.iter().map(|(name, ready, why)| (name.to_string(), *ready, why.to_string())).collect();
            assert_eq!(got, expect);
            let initialized =
                status.conditions.into_iter().flatten().find(|condition| condition.type_ == "Initialized");
            assert_eq!(initialized.and_then(|condition| condition.message).unwrap_or_default(), message);
        };
        let running = || Stage::Running { started_ms: 0, killing: false };
        let done = || Stage::Exited(Exit::default());
        check(
            &[],
            &[("i", false, "PodInitializing"), ("side", false, "PodInitializing"), ("a", false, "PodInitializing")],
            "containers with incomplete status: [i side]",
        );
        check(
            &[("i", running())],
            &[("i", false, ""), ("side", false, "PodInitializing"), ("a", false, "PodInitializing")],
            "containers with incomplete status: [i side]",
        );
        check(
            &[("i", done()), ("side", running())],
            &[("i", true, ""), ("side", true, ""), ("a", false, "PodInitializing")],
            "",
        );
    }
}
