//! What follows when a container ends: its first rule that fits the exit code says it, else its own policy, else the pod's.
//!
//! Plan, status and streams all ask here, so that they agree. Rules: Kubernetes documentation, "Pod Lifecycle".

use k8s_openapi::api::core::v1::{Container, ContainerRestartRule, PodSpec};

use crate::life::observed::{Observed, Stage};

/// What an exit leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    Nothing,
    Restart,
    /// All containers end, and the pod begins with its first init container again, in the sandbox and volumes that it has.
    RestartAll,
}

/// A sidecar: an init container that goes on beside the others.
pub fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

/// Whether an instance that ended with this code is followed by another.
pub fn restarts(spec: &PodSpec, name: &str, code: i32) -> bool {
    next(spec, name, code) != Next::Nothing
}

/// When all containers may begin again, if the exit of one asks for that. A pod that does so over and over backs off as a container does.
pub fn all_again_ms(spec: &PodSpec, observed: &Observed) -> Option<u64> {
    let asking = observed.containers.iter().filter(|(_, seen)| !seen.replaced).filter_map(|(name, seen)| {
        let exit = seen.exit().filter(|exit| next(spec, name, exit.code) == Next::RestartAll)?;
        Some(seen.backoff.earliest_ms(exit.finished_ms))
    });
    asking.max()
}

/// The pod begins again, by a rule or in a new sandbox: containers that have ended and are to run once more wait for their turn.
pub fn start_over(spec: &PodSpec, observed: &mut Observed, now_ms: u64) {
    let all = all_again_ms(spec, observed).is_some();
    for (container, init) in lasting(spec) {
        let Some(seen) = observed.containers.get_mut(&container.name) else { continue };
        let Some(exit) = seen.exit().cloned() else { continue };
        let next = next(spec, &container.name, exit.code);
        if next == Next::RestartAll {
            seen.backoff.attempt(now_ms);
        }
        seen.left_behind = !(all || init || next == Next::Restart);
        if !seen.left_behind {
            seen.last = Some(exit);
            seen.attempt += 1;
            seen.restarts += 1;
            seen.stage = Stage::default();
        }
    }
}

/// All but the ephemeral containers, and whether each is an init container.
fn lasting(spec: &PodSpec) -> impl Iterator<Item = (&Container, bool)> {
    let init = spec.init_containers.iter().flatten().map(|container| (container, true));
    init.chain(spec.containers.iter().map(|container| (container, false)))
}

fn next(spec: &PodSpec, name: &str, code: i32) -> Next {
    let Some((container, init)) = lasting(spec).find(|(container, _)| container.name == name) else {
        return Next::Nothing;
    };
    let rule = container.restart_policy_rules.iter().flatten().find(|rule| fits(rule, code));
    let policy = container.restart_policy.as_deref().or(spec.restart_policy.as_deref());
    match (rule.map(|rule| rule.action.as_str()), policy) {
        (Some("RestartAllContainers"), _) => Next::RestartAll,
        _ if init && code == 0 && !is_sidecar(container) => Next::Nothing,
        (Some("Restart"), _) => Next::Restart,
        (_, Some("Never")) => Next::Nothing,
        (_, Some("OnFailure")) if code == 0 => Next::Nothing,
        _ => Next::Restart,
    }
}

fn fits(rule: &ContainerRestartRule, code: i32) -> bool {
    let Some(codes) = &rule.exit_codes else { return false };
    let listed = codes.values.iter().flatten().any(|value| *value == code);
    codes.operator == if listed { "In" } else { "NotIn" }
}

#[cfg(test)]
mod tests {
    use super::Next::{Nothing, Restart, RestartAll};
    use super::*;
    use crate::life::observed::{ContainerObserved, Exit};
    use serde_json::{Value, json};

    fn rule(action: &str, operator: &str, code: i32) -> Value {
        json!({"action": action, "exitCodes": {"operator": operator, "values": [code]}})
    }

    #[test]
    fn rules_then_the_container_then_the_pod() {
        // What follows the exit codes 0, 1 and 2.
        let check = |list: &str, pod: &str, own: Option<&str>, rules: &[Value], expect: [Next; 3]| {
            let spec =
                json!({"restartPolicy": pod, list: [{"name": "c", "restartPolicy": own, "restartPolicyRules": rules}]});
            let typed = serde_json::from_value(spec.clone()).unwrap();
            assert_eq!([0, 1, 2].map(|code| next(&typed, "c", code)), expect, "{spec}");
        };
        let (main, init, never) = ("containers", "initContainers", Some("Never"));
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
    fn all_begin_again_later_and_later() {
        let asks = json!({"name": "c", "restartPolicyRules": [rule("RestartAllContainers", "In", 0)]});
        let spec = serde_json::from_value(json!({"containers": [asks]})).unwrap();
        let containers = [("c".to_owned(), ContainerObserved::default())].into();
        let mut observed = Observed { containers, ..Observed::default() };
        for (finished_ms, expect) in [(1_000, 1_000), (2_000, 12_000), (13_000, 33_000)] {
            assert_eq!(all_again_ms(&spec, &observed), None);
            observed.containers.get_mut("c").unwrap().stage = Stage::Exited(Exit { finished_ms, ..Exit::default() });
            assert_eq!(all_again_ms(&spec, &observed), Some(expect));
            start_over(&spec, &mut observed, expect);
        }
    }
}
