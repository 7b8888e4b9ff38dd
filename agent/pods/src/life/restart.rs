//! Container restart policy: the first rule that matches the exit code applies, then the container's policy, then the
//! pod's.
//!
//! The planner, status and streams all use this module, so they agree. Source: Kubernetes documentation, "Pod
//! Lifecycle".

use crate::life::observed::{Exit, ObservedPod, Stage};
use crate::spec::docker;
use k8s_openapi::api::core::v1::{Container, ContainerRestartRule, Pod, PodSpec};

/// The consequence of an exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RestartAction {
    Nothing,
    Restart,
    /// Restart all containers, from the first init container, in the same sandbox and volumes.
    RestartAll,
}

/// Whether an init container is a sidecar.
pub fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

/// Whether a container restarts after this exit code.
pub fn restarts(spec: &PodSpec, name: &str, code: i32) -> bool {
    restart_action(spec, name, code) != RestartAction::Nothing
}

/// Whether Docker's policy keeps a container from restarting. A service outlives a shortage of its node, as it outlives
/// a reboot.
pub fn stays_exited(pod: &Pod, name: &str, exit: &Exit, restarts: u32) -> bool {
    !exit.lacked_node_memory && docker::stays_exited(pod, name, exit.code, restarts)
}

/// When all containers may restart, if an exit triggered `RestartAllContainers`. The usual backoff applies.
pub fn restart_all_at_ms(spec: &PodSpec, observed: &ObservedPod) -> Option<u64> {
    let triggers = observed.containers.iter().filter(|(_, state)| !state.replaced).filter_map(|(name, state)| {
        let exit = state.exit().filter(|exit| restart_action(spec, name, exit.code) == RestartAction::RestartAll)?;
        Some(state.backoff.earliest_ms(exit.finished_ms))
    });
    triggers.max()
}

/// Resets exited containers that must run again, after a restart rule or in a new sandbox.
pub fn start_over(spec: &PodSpec, observed: &mut ObservedPod, now_ms: u64) {
    let is_restarting_all = restart_all_at_ms(spec, observed).is_some();
    for (container, is_init) in non_ephemeral(spec) {
        let Some(state) = observed.containers.get_mut(&container.name) else { continue };
        let Some(exit) = state.exit().cloned() else { continue };
        let action = restart_action(spec, &container.name, exit.code);
        if action == RestartAction::RestartAll {
            state.backoff.attempt(now_ms);
        }
        let was_replaced = std::mem::take(&mut state.replaced);
        state.left_behind = !(is_restarting_all || was_replaced || is_init || action == RestartAction::Restart);
        if !state.left_behind {
            state.last = Some(exit);
            state.attempt += 1;
            state.restarts += 1;
            state.stage = Stage::default();
        }
    }
}

/// All but the ephemeral containers, and whether each is an init container.
fn non_ephemeral(spec: &PodSpec) -> impl Iterator<Item = (&Container, bool)> {
    let init = spec.init_containers.iter().flatten().map(|container| (container, true));
    init.chain(spec.containers.iter().map(|container| (container, false)))
}

fn restart_action(spec: &PodSpec, name: &str, code: i32) -> RestartAction {
    let Some((container, is_init)) = non_ephemeral(spec).find(|(container, _)| container.name == name) else {
        return RestartAction::Nothing;
    };

    let rule = container.restart_policy_rules.iter().flatten().find(|rule| matches_exit_code(rule, code));
    let policy = container.restart_policy.as_deref().or(spec.restart_policy.as_deref());
    match (rule.map(|rule| rule.action.as_str()), policy) {
        (Some("RestartAllContainers"), _) => RestartAction::RestartAll,
        _ if is_init && code == 0 && !is_sidecar(container) => RestartAction::Nothing,
        (Some("Restart"), _) => RestartAction::Restart,
        (_, Some("Never")) => RestartAction::Nothing,
        (_, Some("OnFailure")) if code == 0 => RestartAction::Nothing,
        _ => RestartAction::Restart,
    }
}

fn matches_exit_code(rule: &ContainerRestartRule, code: i32) -> bool {
    let Some(codes) = &rule.exit_codes else { return false };
    let is_listed = codes.values.iter().flatten().any(|value| *value == code);
    codes.operator == if is_listed { "In" } else { "NotIn" }
}

#[cfg(test)]
mod tests {
    use super::RestartAction::{Nothing, Restart, RestartAll};
    use super::*;
    use crate::life::observed::{ContainerObserved, Exit};
    use skiff_json::{Value, json};

    fn rule(action: &str, operator: &str, code: i32) -> Value {
        json!({"action": action, "exitCodes": {"operator": operator, "values": [code]}})
    }

    #[test]
    fn rules_override_container_then_pod_policy() {
        // The expected action for exit codes 0, 1 and 2.
        let check = |list: &str, pod: &str, own: Option<&str>, rules: &[Value], expected: [RestartAction; 3]| {
            let spec =
                json!({"restartPolicy": pod, list: [{"name": "c", "restartPolicy": own, "restartPolicyRules": rules}]});
            let typed = skiff_json::from_value(spec.clone()).unwrap();
            assert_eq!([0, 1, 2].map(|code| restart_action(&typed, "c", code)), expected, "{spec}");
        };

        let main = "containers";
        let init = "initContainers";
        let never = Some("Never");
        check(main, "Always", None, &[], [Restart; 3]);
        check(main, "Always", never, &[], [Nothing; 3]);
        check(main, "Never", Some("OnFailure"), &[], [Nothing, Restart, Restart]);
        check(main, "Never", never, &[rule("Restart", "In", 2)], [Nothing, Nothing, Restart]);
        check(main, "Never", never, &[rule("Restart", "NotIn", 2)], [Restart, Restart, Nothing]);

        let two = [rule("Restart", "In", 1), rule("RestartAllContainers", "NotIn", 0)];
        check(main, "Never", never, &two, [Nothing, Restart, RestartAll]);
        check(init, "Always", None, &[], [Nothing, Restart, Restart]);
        check(init, "Always", never, &[rule("Restart", "NotIn", 2)], [Nothing, Restart, Nothing]);
        check(init, "Never", Some("Always"), &two, [Restart, Restart, RestartAll]);
        check("ephemeralContainers", "Always", None, &[], [Nothing; 3]);
    }

    #[test]
    fn restart_all_backs_off() {
        let trigger = json!({"name": "c", "restartPolicyRules": [rule("RestartAllContainers", "In", 0)]});
        let spec = skiff_json::from_value(json!({"containers": [trigger]})).unwrap();
        let containers = [("c".to_owned(), ContainerObserved::default())].into();
        let mut observed = ObservedPod { containers, ..ObservedPod::default() };

        for (finished_ms, expected) in [(1_000, 1_000), (2_000, 12_000), (13_000, 33_000)] {
            assert_eq!(restart_all_at_ms(&spec, &observed), None);
            observed.containers.get_mut("c").unwrap().stage = Stage::Exited(Exit { finished_ms, ..Exit::default() });
            assert_eq!(restart_all_at_ms(&spec, &observed), Some(expected));
            start_over(&spec, &mut observed, expected);
        }
    }
}
