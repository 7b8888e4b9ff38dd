//! Computes a pod's next lifecycle actions, such as starting or killing a container, from its desired state, its
//! observed state and the time.
//!
//! The order follows Kubernetes: sandbox, volumes, init containers in sequence (sidecars count as done once started),
//! then the main containers. Termination stops the main containers first, then sidecars in reverse order. Actions in
//! flight appear in the observed state, so replanning at any time is safe.

use crate::life::observed::{ContainerObserved, ObservedPod, Sandbox, Stage, Suspension, Volumes};
use crate::life::restart::{is_sidecar, restart_all_at_ms, restarts, stays_exited};
use crate::outcome::PodOutcome;
use crate::spec::docker::requested_restart;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};

/// The desired state of a pod.
#[derive(Debug, Clone, Copy)]
pub struct DesiredPod<'a> {
    pub pod: &'a Pod,
    /// The pod is no longer assigned to this node.
    pub removed: bool,
    /// The volume of one of its PVCs is not known yet.
    pub lacks_volumes: bool,
}

/// One step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Create the namespaces and network.
    CreateSandbox,
    /// Remove processes, namespaces, network.
    TearDown,
    /// Write files into volumes.
    PrepareVolumes,
    /// Pull the image and start a new instance.
    Start { name: String },
    /// Stop an instance. A shorter grace period overrides an earlier one.
    Kill {
        name: String,
        /// Seconds from the signal to the kill.
        grace_seconds: u64,
    },
    /// Stop an instance whose definition has changed, so that a new one starts.
    Replace {
        name: String,
        /// Seconds from the signal to the kill.
        grace_seconds: u64,
    },
    /// Change the reason from `ErrImagePull` to `ImagePullBackOff`.
    NotePullBackOff { name: String },
    /// All containers have exited and are to restart in order.
    StartOver,
    /// Mark the pod as terminal.
    End(PodOutcome),
    /// Remove the pod's directories and logs. This is the final action.
    Clean,
}

/// The actions to take now, and when to replan if nothing else happens.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// In order.
    pub actions: Vec<Action>,
    /// Milliseconds since the epoch.
    pub wake_ms: Option<u64>,
}

impl Plan {
    fn wake(&mut self, at_ms: u64) {
        self.wake_ms = Some(self.wake_ms.map_or(at_ms, |scheduled_ms| scheduled_ms.min(at_ms)));
    }

    /// Returns true if `at_ms` has passed, and otherwise schedules a wakeup.
    fn has_reached(&mut self, at_ms: u64, now_ms: u64) -> bool {
        if at_ms > now_ms {
            self.wake(at_ms);
        }
        at_ms <= now_ms
    }

    /// The same for a retry. One that is further away than any backoff dates from before the clock was set back.
    fn is_retry_due(&mut self, at_ms: u64, now_ms: u64) -> bool {
        at_ms.saturating_sub(now_ms) > crate::life::backoff::RESET_AFTER_MS || self.has_reached(at_ms, now_ms)
    }
}

/// How long `ErrImagePull` is shown before `ImagePullBackOff`.
const PULL_ERROR_SHOWN_MS: u64 = 1_000;

/// How long a pod waits for its volumes before reporting them as missing.
const VOLUMES_WAIT_MS: u64 = 10_000;

/// The status reason of an evicted pod.
pub const EVICTED: &str = "Evicted";
/// The reason for which a container waits while a volume of its pod fills the disk.
pub const DISK_FULL: &str = "DiskFull";
/// The grace period for evictions, as in the kubelet.
pub const EVICTED_GRACE_SECONDS: u64 = 1;

/// Plans the next actions for a pod.
pub fn plan(desired: DesiredPod<'_>, observed: &ObservedPod, now_ms: u64) -> Plan {
    let mut plan = Plan::default();
    let Some(spec) = &desired.pod.spec else {
        return Plan { actions: vec![Action::Clean], wake_ms: None };
    };
    if observed.cleaned {
        return plan;
    }

    let is_deleted = desired.removed || desired.pod.metadata.deletion_timestamp.is_some();
    if !is_deleted
        && observed.end.is_none()
        && let Some(limit) = spec.active_deadline_seconds
    {
        let deadline = observed.start_ms.saturating_add((limit.max(0) as u64).saturating_mul(1000));
        if plan.has_reached(deadline, now_ms) {
            let message = "Pod was active on the node longer than the specified deadline".to_owned();
            plan.actions.push(Action::End(PodOutcome { failed: true, reason: "DeadlineExceeded".into(), message }));
            return plan;
        }
    }

    if is_deleted || observed.end.is_some() {
        stop(&mut plan, desired, spec, observed, is_deleted);
        return plan;
    }

    if let Some(Suspension::Stopping { at_ms }) = observed.suspension {
        if plan.is_retry_due(at_ms, now_ms) {
            stop(&mut plan, desired, spec, observed, false);
        }
        return plan;
    }

    if observed.awaits_disk.is_some() {
        let active = observed.containers.iter().filter(|(_, state)| state.active());
        let kill = |name: &String| Action::Kill { name: name.clone(), grace_seconds: EVICTED_GRACE_SECONDS };
        plan.actions.extend(active.map(|(name, _)| kill(name)));
        finish_if_done(&mut plan, spec, observed);
        return plan;
    }

    match &observed.sandbox {
        // Volumes are provisioned after the pod is scheduled, and normally appear quickly.
        Sandbox::None
            if desired.lacks_volumes
                && !plan.is_retry_due(observed.start_ms.saturating_add(VOLUMES_WAIT_MS), now_ms) => {}
        Sandbox::None => plan.actions.push(Action::CreateSandbox),
        Sandbox::Failed { retry_ms, .. } => {
            if plan.is_retry_due(*retry_ms, now_ms) {
                plan.actions.push(Action::CreateSandbox);
            }
        }
        Sandbox::Lost => plan.actions.push(Action::TearDown),
        Sandbox::Creating | Sandbox::TearingDown => {}
        Sandbox::Ready { .. } => match &observed.volumes {
            Volumes::None => plan.actions.push(Action::PrepareVolumes),
            Volumes::Failed { retry_ms, .. } => {
                if plan.is_retry_due(*retry_ms, now_ms) {
                    plan.actions.push(Action::PrepareVolumes);
                }
            }
            Volumes::Preparing => {}
            Volumes::Ready => match restart_all_at_ms(spec, observed) {
                Some(at_ms) => restart_all(&mut plan, observed, at_ms, now_ms),
                None => containers(&mut plan, desired.pod, spec, observed, now_ms),
            },
        },
    }
    plan
}

/// Handles `RestartAllContainers`: kills running containers without grace period or hooks, then restarts all.
fn restart_all(plan: &mut Plan, observed: &ObservedPod, at_ms: u64, now_ms: u64) {
    let active = observed.containers.iter().filter(|(_, state)| state.active());
    plan.actions.extend(active.map(|(name, _)| Action::Kill { name: name.clone(), grace_seconds: 0 }));
    if plan.actions.is_empty() && plan.is_retry_due(at_ms, now_ms) {
        plan.actions.push(Action::StartOver);
    }
}

/// Whether all init containers have succeeded or, for sidecars, started.
pub fn initialized(spec: &PodSpec, observed: &ObservedPod) -> bool {
    let is_done = |container: &Container| {
        let Some(state) = observed.containers.get(&container.name) else { return false };
        if is_sidecar(container) {
            return state.started;
        }
        state.exit().is_some_and(|exit| exit.code == 0)
    };

    spec.init_containers.iter().flatten().all(is_done) || has_main_container_started(spec, observed)
}

/// Whether a main container has run in this sandbox. Initialization is then complete, regardless of the sidecars.
fn has_main_container_started(spec: &PodSpec, observed: &ObservedPod) -> bool {
    spec.containers.iter().any(|container| {
        observed
            .containers
            .get(&container.name)
            .is_some_and(|state| !state.left_behind && !matches!(&state.stage, Stage::Waiting { .. }))
    })
}

/// The earliest start time of the next instance, if one is due.
fn next_start(state: &ContainerObserved, restarts: impl Fn(i32) -> bool) -> Option<u64> {
    match &state.stage {
        Stage::Waiting { retry_ms, .. } => Some(*retry_ms),
        Stage::Exited(_) if state.replaced => Some(0),
        Stage::Exited(exit) if restarts(exit.code) => Some(state.backoff.earliest_ms(exit.finished_ms)),
        _ => None,
    }
}

fn containers(plan: &mut Plan, pod: &Pod, spec: &PodSpec, observed: &ObservedPod, now_ms: u64) {
    let not_observed = ContainerObserved::default();
    let state_of = |container: &Container| observed.containers.get(&container.name).unwrap_or(&not_observed);
    let start = |plan: &mut Plan, name: &str| {
        let state = observed.containers.get(name).unwrap_or(&not_observed);
        if let Stage::Waiting { reason, since_ms, .. } = &state.stage
            && reason == "ErrImagePull"
            && plan.is_retry_due(since_ms + PULL_ERROR_SHOWN_MS, now_ms)
        {
            plan.actions.push(Action::NotePullBackOff { name: name.to_owned() });
        }

        let restart_request = requested_restart(pod, name, state.restarts).filter(|_| restarts(spec, name, 0));
        match (restart_request, &state.stage) {
            (Some(grace_seconds), Stage::Running { killing: false, .. }) => {
                return plan.actions.push(Action::Replace { name: name.to_owned(), grace_seconds });
            }
            (Some(_), Stage::Exited(_)) => return plan.actions.push(Action::Start { name: name.to_owned() }),
            _ => {}
        }

        let will_restart = |code| {
            restarts(spec, name, code)
                && !state.exit().is_some_and(|exit| stays_exited(pod, name, exit, state.restarts))
        };
        if let Some(at_ms) = next_start(state, will_restart)
            && plan.is_retry_due(at_ms, now_ms)
        {
            plan.actions.push(Action::Start { name: name.to_owned() });
        }
    };

    // Ephemeral containers start first, so that they can debug a failing initialization.
    for container in spec.ephemeral_containers.iter().flatten() {
        start(plan, &container.name);
    }

    let has_main_started = has_main_container_started(spec, observed);
    for container in spec.init_containers.iter().flatten() {
        let state = state_of(container);
        if is_sidecar(container) {
            replace_if_changed(plan, spec, container, state);
            start(plan, &container.name);
            if !has_main_started && !state.started {
                return;
            }
            continue;
        }
        if has_main_started {
            continue;
        }
        match state.exit() {
            Some(exit) if exit.code == 0 => continue,
            Some(exit) if !restarts(spec, &container.name, exit.code) => {
                let message = format!("init container {} exited with code {}", container.name, exit.code);
                mark_terminal(plan, observed, PodOutcome { failed: true, reason: String::new(), message });
                return;
            }
            _ => {}
        }
        start(plan, &container.name);
        return;
    }

    for container in &spec.containers {
        replace_if_changed(plan, spec, container, state_of(container));
        start(plan, &container.name);
    }
    finish_if_done(plan, spec, observed);
}

fn replace_if_changed(plan: &mut Plan, spec: &PodSpec, container: &Container, state: &ContainerObserved) {
    let has_new_image = container.image.as_ref().is_some_and(|image| *image != state.image);
    if has_new_image && matches!(state.stage, Stage::Running { killing: false, .. }) {
        let grace_seconds = spec.termination_grace_period_seconds.unwrap_or(30).max(0) as u64;
        plan.actions.push(Action::Replace { name: container.name.clone(), grace_seconds });
    }
}

/// Marks the pod as terminal if all main containers have exited and will not restart.
fn finish_if_done(plan: &mut Plan, spec: &PodSpec, observed: &ObservedPod) {
    let code = |container: &Container| {
        let state = observed.containers.get(&container.name).filter(|state| !state.replaced)?;
        state.exit().map(|exit| exit.code).filter(|code| !restarts(spec, &container.name, *code))
    };
    if let Some(codes) = spec.containers.iter().map(code).collect::<Option<Vec<i32>>>() {
        let has_failed = codes.iter().any(|code| *code != 0);
        mark_terminal(plan, observed, PodOutcome { failed: has_failed, reason: String::new(), message: String::new() });
    }
}

fn mark_terminal(plan: &mut Plan, observed: &ObservedPod, outcome: PodOutcome) {
    if observed.end.is_none() {
        plan.actions.push(Action::End(outcome));
    }
}

/// The grace period of a terminating pod, in seconds.
pub fn grace_seconds(pod: &Pod) -> u64 {
    let spec = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
    let deletion = pod.metadata.deletion_timestamp.as_ref().and(pod.metadata.deletion_grace_period_seconds);
    deletion.or(spec).unwrap_or(30).max(0) as u64
}

fn stop(plan: &mut Plan, desired: DesiredPod<'_>, spec: &PodSpec, observed: &ObservedPod, is_deleted: bool) {
    let is_evicted = observed.end.as_ref().is_some_and(|end| end.reason == EVICTED);
    let grace_seconds = match observed.grace_seconds_max {
        Some(max_seconds) => grace_seconds(desired.pod).min(max_seconds),
        None if is_evicted => EVICTED_GRACE_SECONDS,
        None => grace_seconds(desired.pod),
    };

    let is_active = |name: &&String| observed.containers.get(*name).is_some_and(ContainerObserved::active);
    let kill = |plan: &mut Plan, name: &String| {
        plan.actions.push(Action::Kill { name: name.clone(), grace_seconds });
    };
    let init = || spec.init_containers.iter().flatten();
    let ephemeral = spec.ephemeral_containers.iter().flatten().map(|container| &container.name);
    let main = spec.containers.iter().chain(init().filter(|container| !is_sidecar(container)));

    let mut is_waiting = false;
    for name in main.map(|container| &container.name).chain(ephemeral).filter(is_active) {
        is_waiting = true;
        kill(plan, name);
    }
    let mut sidecars = init().rev().filter(|container| is_sidecar(container)).map(|container| &container.name);
    if !is_waiting && let Some(name) = sidecars.find(is_active) {
        is_waiting = true;
        kill(plan, name);
    }
    if is_waiting {
        return;
    }

    match observed.sandbox {
        Sandbox::None => {}
        Sandbox::Ready { .. } | Sandbox::Failed { .. } | Sandbox::Lost => {
            plan.actions.push(Action::TearDown);
            return;
        }
        Sandbox::Creating | Sandbox::TearingDown => return,
    }
    if is_deleted && !matches!(observed.volumes, Volumes::Preparing) {
        plan.actions.push(Action::Clean);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::life::observed::Exit;
    use skiff_json::json;

    fn pod(spec: skiff_json::Value, deleted: bool) -> Pod {
        let mut object = json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": spec});
        if deleted {
            object["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
            object["metadata"]["deletionGracePeriodSeconds"] = json!(7);
        }
        skiff_json::from_value(object).unwrap()
    }

    fn exited(code: i32, finished_ms: u64) -> Stage {
        Stage::Exited(Exit { code, finished_ms, ..Exit::default() })
    }

    fn running() -> Stage {
        Stage::Running { started_ms: 0, killing: false }
    }

    /// Names and stages of containers in a pod whose sandbox and files are ready.
    fn observed(stages: &[(&str, Stage, bool)]) -> ObservedPod {
        let containers = stages.iter().map(|(name, stage, started)| {
            (
                name.to_string(),
                ContainerObserved { stage: stage.clone(), started: *started, ..ContainerObserved::default() },
            )
        });
        ObservedPod {
            sandbox: Sandbox::Ready { ip: None },
            volumes: Volumes::Ready,
            containers: containers.collect(),
            ..ObservedPod::default()
        }
    }

    fn describe(plan: &Plan) -> String {
        let describe_action = |action: &Action| match action {
            Action::Start { name } => format!("start {name}"),
            Action::Kill { name, grace_seconds } => format!("kill {name} {grace_seconds}"),
            Action::Replace { name, .. } => format!("replace {name}"),
            Action::End(end) => format!("end {}", if end.failed { "failed" } else { "succeeded" }),
            other => format!("{other:?}").to_lowercase(),
        };
        plan.actions.iter().map(describe_action).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn nothing_runs_while_a_volume_fills_the_disk() {
        for (policy, stage, expected) in [
            ("Always", running(), "kill a 1"),
            ("Always", exited(1, 0), ""),
            ("Always", Stage::default(), ""),
            ("Never", exited(137, 0), "end failed"),
        ] {
            let pod = pod(json!({"restartPolicy": policy, "containers": [{"name": "a"}]}), false);
            let observed = ObservedPod { awaits_disk: Some(String::new()), ..observed(&[("a", stage, true)]) };
            let desired = DesiredPod { pod: &pod, removed: false, lacks_volumes: false };

            assert_eq!(describe(&plan(desired, &observed, 100)), expected, "{policy}");
        }
    }

    #[test]
    fn plans_startup_steps() {
        let pod = pod(json!({"containers": [{"name": "a"}]}), false);
        let ready = Sandbox::Ready { ip: None };

        for (sandbox, volumes, expected) in [
            (Sandbox::None, Volumes::None, "createsandbox"),
            (Sandbox::Creating, Volumes::None, ""),
            (Sandbox::Failed { message: String::new(), retry_ms: 200, awaited: None }, Volumes::None, ""),
            (Sandbox::Failed { message: String::new(), retry_ms: 100, awaited: None }, Volumes::None, "createsandbox"),
            (Sandbox::Lost, Volumes::Ready, "teardown"),
            (ready.clone(), Volumes::None, "preparevolumes"),
            (ready.clone(), Volumes::Preparing, ""),
            (ready, Volumes::Ready, "start a"),
        ] {
            let observed = ObservedPod { sandbox: sandbox.clone(), volumes, ..ObservedPod::default() };
            assert_eq!(
                describe(&plan(DesiredPod { pod: &pod, removed: false, lacks_volumes: false }, &observed, 100)),
                expected,
                "{sandbox:?}"
            );
        }
    }

    #[test]
    fn containers_start_in_order_and_follow_the_restart_policy() {
        let check = |spec: skiff_json::Value, stages: &[(&str, Stage, bool)], expected: &str| {
            let pod = pod(spec.clone(), false);
            let actual =
                plan(DesiredPod { pod: &pod, removed: false, lacks_volumes: false }, &observed(stages), 1_000_000);
            assert_eq!(describe(&actual), expected, "{spec} {stages:?}");
        };

        let two =
            json!({"initContainers": [{"name": "i"}, {"name": "j"}], "containers": [{"name": "a"}, {"name": "b"}]});
        check(two.clone(), &[], "start i");
        check(two.clone(), &[("i", running(), true)], "");
        check(two.clone(), &[("i", exited(0, 0), false)], "start j");
        check(two.clone(), &[("i", exited(1, 0), false)], "start i");
        check(two.clone(), &[("i", exited(0, 0), false), ("j", exited(0, 0), false)], "start a, start b");
        check(
            two.clone(),
            &[("i", exited(0, 0), false), ("j", exited(0, 0), false), ("a", running(), true)],
            "start b",
        );
        check(two, &[("a", exited(0, 0), false), ("b", running(), true)], "start a");

        let never = json!({"restartPolicy": "Never", "initContainers": [{"name": "i"}], "containers": [{"name": "a"}]});
        check(never.clone(), &[("i", exited(1, 0), false)], "end failed");
        check(never.clone(), &[("i", exited(0, 0), false), ("a", exited(0, 0), false)], "end succeeded");
        check(never, &[("i", exited(0, 0), false), ("a", exited(2, 0), false)], "end failed");

        let on_failure = json!({"restartPolicy": "OnFailure", "containers": [{"name": "a"}, {"name": "b"}]});
        check(on_failure.clone(), &[("a", exited(0, 0), false), ("b", exited(1, 0), false)], "start b");
        check(on_failure, &[("a", exited(0, 0), false), ("b", exited(0, 0), false)], "end succeeded");

        let other = json!({"containers": [{"name": "a", "image": "other"}]});
        check(other.clone(), &[("a", running(), true)], "replace a");
        check(other, &[("a", Stage::Running { started_ms: 0, killing: true }, true)], "");

        // An ephemeral container waits for no other, never restarts and blocks nothing.
        let with_ephemeral = json!({"restartPolicy": "Never", "initContainers": [{"name": "i"}], "containers": [{"name": "a"}],
            "ephemeralContainers": [{"name": "e"}]});
        check(with_ephemeral.clone(), &[], "start e, start i");
        check(with_ephemeral.clone(), &[("e", exited(1, 0), false)], "start i");
        check(
            with_ephemeral,
            &[("e", running(), true), ("i", exited(0, 0), false), ("a", exited(0, 0), false)],
            "end succeeded",
        );

        let sidecar = json!({"initContainers": [{"name": "s", "restartPolicy": "Always"}, {"name": "i"}], "containers": [{"name": "a"}]});
        check(sidecar.clone(), &[("s", running(), false)], "");
        check(sidecar.clone(), &[("s", running(), true)], "start i");
        check(sidecar.clone(), &[("s", running(), true), ("i", exited(0, 0), false)], "start a");
        check(sidecar, &[("s", exited(0, 0), false), ("i", exited(0, 0), false), ("a", running(), true)], "start s");
    }

    #[test]
    fn replaced_container_restarts_regardless_of_policy() {
        let pod = pod(json!({"restartPolicy": "OnFailure", "containers": [{"name": "a"}]}), false);
        let mut observed = observed(&[("a", exited(0, 0), false)]);
        observed.containers.get_mut("a").unwrap().replaced = true;
        let actual = plan(DesiredPod { pod: &pod, removed: false, lacks_volumes: false }, &observed, 100);

        assert_eq!(describe(&actual), "start a");
    }

    #[test]
    fn a_rule_restarts_all() {
        let rule = json!({"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [7]}});
        let containers = json!([{"name": "a", "restartPolicyRules": [rule]}, {"name": "b"}]);
        let pod = pod(json!({"restartPolicy": "Never", "containers": containers}), false);

        for (a, b, expected) in [
            (exited(1, 0), running(), ""),
            (exited(7, 0), running(), "kill b 0"),
            (exited(7, 0), exited(137, 0), "startover"),
            (exited(7, 0), Stage::default(), "startover"),
            (exited(1, 0), exited(7, 0), "end failed"),
        ] {
            let observed = observed(&[("a", a, false), ("b", b, false)]);
            assert_eq!(
                describe(&plan(DesiredPod { pod: &pod, removed: false, lacks_volumes: false }, &observed, 100)),
                expected
            );
        }
    }

    #[test]
    fn an_exit_in_the_future_does_not_delay_the_restart() {
        let pod = pod(json!({"containers": [{"name": "a"}]}), false);
        let observed = observed(&[("a", exited(1, 86_400_000), false)]);
        let actual = plan(DesiredPod { pod: &pod, removed: false, lacks_volumes: false }, &observed, 1000);

        assert_eq!(describe(&actual), "start a");
    }

    #[test]
    fn restarts_back_off() {
        let pod = pod(json!({"containers": [{"name": "a"}]}), false);
        let mut observed = observed(&[("a", exited(1, 50_000), false)]);

        for (wait_ms, now, expected, wake) in
            [(0, 50_000, "start a", None), (10_000, 50_000, "", Some(60_000)), (10_000, 60_000, "start a", None)]
        {
            if let Some(container) = observed.containers.get_mut("a") {
                (container.backoff.wait_ms, container.backoff.attempt_ms) = (wait_ms, 40_000);
            }
            let actual = plan(DesiredPod { pod: &pod, removed: false, lacks_volumes: false }, &observed, now);

            assert_eq!((describe(&actual).as_str(), actual.wake_ms), (expected, wake), "{wait_ms} {now}");
        }
    }

    #[test]
    fn plans_termination_steps() {
        let spec = json!({"initContainers": [{"name": "s", "restartPolicy": "Always"}, {"name": "t", "restartPolicy": "Always"}], "containers": [{"name": "a"}],
            "ephemeralContainers": [{"name": "e"}]});
        let pod = pod(spec, true);

        let check = |stages: &[(&str, Stage, bool)], sandbox: Sandbox, expected: &str| {
            let observed = ObservedPod { sandbox, ..observed(stages) };
            assert_eq!(
                describe(&plan(DesiredPod { pod: &pod, removed: false, lacks_volumes: false }, &observed, 1)),
                expected,
                "{stages:?}"
            );
        };

        let ready = || Sandbox::Ready { ip: None };
        let all = [("s", running(), true), ("t", running(), true), ("a", running(), true)];
        check(&all, ready(), "kill a 7");
        check(&[all[0].clone(), all[1].clone(), ("a", exited(0, 0), false)], ready(), "kill t 7");
        check(&[all[0].clone(), ("t", exited(0, 0), false), ("a", exited(0, 0), false)], ready(), "kill s 7");
        check(&[("a", exited(0, 0), false)], ready(), "teardown");
        check(&[("t", running(), true), ("e", running(), true)], ready(), "kill e 7");
        check(&[("a", exited(0, 0), false)], Sandbox::TearingDown, "");
        check(&[("a", exited(0, 0), false)], Sandbox::None, "clean");
        check(&[], Sandbox::None, "clean");
    }

    #[test]
    fn active_deadline_fails_the_pod() {
        let pod = pod(json!({"activeDeadlineSeconds": 5, "containers": [{"name": "a"}]}), false);
        let state = DesiredPod { pod: &pod, removed: false, lacks_volumes: false };
        let mut observed = observed(&[("a", running(), true)]);

        observed.start_ms = 1000;
        let early = plan(state, &observed, 2000);

        assert_eq!((describe(&early).as_str(), early.wake_ms), ("", Some(6000)));
        assert_eq!(describe(&plan(state, &observed, 6000)), "end failed");

        observed.end = Some(PodOutcome { failed: true, reason: String::new(), message: String::new() });
        assert_eq!(describe(&plan(state, &observed, 6000)), "kill a 30");
    }
}
