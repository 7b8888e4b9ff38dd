//! The `kubectl get` table row for pods, including the status summary of their containers.

use super::{AGE, Spec};
use crate::common::cells::{NONE, age, human_duration, number, text_or};
use jiff::Timestamp;
use skiff_json::Value;
use skiff_types::meta;

pub(crate) const COLUMNS: [Spec; 8] = [
    ("Ready", "string", 0, "Ready containers out of all containers"),
    ("Status", "string", 0, "Summary status of the pod"),
    ("Restarts", "string", 0, "Number of container restarts and time since the last one"),
    AGE,
    ("IP", "string", 1, "IP address of the pod"),
    ("Node", "string", 1, "Node that runs the pod"),
    ("Nominated Node", "string", 1, "Node on which pods are being preempted for this pod"),
    ("Readiness Gates", "string", 1, "Satisfied readiness gates out of all readiness gates"),
];

pub(crate) fn cells(pod: &Value, now: Timestamp) -> Vec<Value> {
    let state = PodSummary::of(pod);
    let mut restarts = state.restarts.count.to_string();
    if state.restarts.count != 0
        && let Some(last_restart) = state.restarts.last
    {
        restarts = format!("{restarts} ({} ago)", human_duration(now.duration_since(last_restart).as_secs()));
    }

    vec![
        format!("{}/{}", state.ready, state.total).into(),
        state.summary.into(),
        restarts.into(),
        age(pod, now),
        text_or(&Value::Object(first_ip(pod)), &["ip"], NONE),
        text_or(pod, &["spec", "nodeName"], NONE),
        text_or(pod, &["status", "nominatedNodeName"], NONE),
        readiness_gates(pod).into(),
    ]
}

fn first_ip(pod: &Value) -> skiff_json::Map {
    let first = meta::list_at(pod, &["status", "podIPs"]).first().and_then(Value::as_object).cloned();
    first.unwrap_or_else(|| {
        skiff_json::Map::from_iter([("ip".to_string(), meta::str_at(pod, &["status", "podIP"]).into())])
    })
}

fn readiness_gates(pod: &Value) -> String {
    let gates = meta::list_at(pod, &["spec", "readinessGates"]);
    if gates.is_empty() {
        return NONE.into();
    }
    let satisfied = gates.iter().filter(|gate| condition_is_true(pod, meta::str_at(gate, &["conditionType"]))).count();
    format!("{satisfied}/{}", gates.len())
}

fn condition_is_true(pod: &Value, name: &str) -> bool {
    let mut conditions = meta::list_at(pod, &["status", "conditions"]).iter();
    conditions
        .any(|condition| meta::str_at(condition, &["type"]) == name && meta::str_at(condition, &["status"]) == "True")
}

#[derive(Default, Clone, Copy)]
struct Restarts {
    count: i64,
    last: Option<Timestamp>,
}

impl Restarts {
    fn add(&mut self, status: &Value) {
        self.count += number(status, &["restartCount"]);
        self.last = self.last.max(meta::time_at(status, &["lastState", "terminated", "finishedAt"]));
    }
}

struct PodSummary {
    summary: String,
    ready: usize,
    total: usize,
    restarts: Restarts,
}

impl PodSummary {
    fn of(pod: &Value) -> PodSummary {
        let phase = meta::str_at(pod, &["status", "phase"]);
        let reason = meta::str_at(pod, &["status", "reason"]);
        let mut summary = if reason.is_empty() { phase } else { reason }.to_string();
        let is_gated = |condition: &Value| {
            meta::str_at(condition, &["type"]) == "PodScheduled"
                && meta::str_at(condition, &["reason"]) == "SchedulingGated"
        };
        if meta::list_at(pod, &["status", "conditions"]).iter().any(is_gated) {
            summary = "SchedulingGated".into();
        }

        let init_specs = meta::list_at(pod, &["spec", "initContainers"]);
        let is_sidecar = |name: &str| {
            let spec = init_specs.iter().find(|container| meta::str_at(container, &["name"]) == name);
            spec.is_some_and(|container| meta::str_at(container, &["restartPolicy"]) == "Always")
        };
        let sidecar_count =
            init_specs.iter().filter(|container| meta::str_at(container, &["restartPolicy"]) == "Always").count();
        let mut state = PodSummary {
            summary,
            ready: 0,
            total: meta::list_at(pod, &["spec", "containers"]).len() + sidecar_count,
            restarts: Restarts::default(),
        };

        let mut sidecar_restarts = Restarts::default();
        let is_initializing = state.add_init_containers(pod, init_specs.len(), is_sidecar, &mut sidecar_restarts);
        if !is_initializing || condition_is_true(pod, "Initialized") {
            state.restarts = sidecar_restarts;
            state.add_containers(pod);
        }

        if let Some(suspicion) =
            skiff_failover::suspicion::label(pod).filter(|_| !matches!(phase, "Succeeded" | "Failed"))
        {
            state.summary = suspicion.into();
        }
        if meta::is_being_deleted(pod) {
            if reason == "NodeLost" {
                state.summary = "Unknown".into();
            } else if !matches!(phase, "Succeeded" | "Failed") {
                state.summary = "Terminating".into();
            }
        }
        state
    }

    /// Processes the init containers. Returns true if the pod is waiting for one of them.
    fn add_init_containers(
        &mut self,
        pod: &Value,
        init_count: usize,
        is_sidecar: impl Fn(&str) -> bool,
        sidecar_restarts: &mut Restarts,
    ) -> bool {
        for (i, status) in meta::list_at(pod, &["status", "initContainerStatuses"]).iter().enumerate() {
            self.restarts.add(status);
            let is_restartable = is_sidecar(meta::str_at(status, &["name"]));
            if is_restartable {
                sidecar_restarts.add(status);
            }

            let terminated = meta::at(status, &["state", "terminated"]);
            let waiting_reason = meta::str_at(status, &["state", "waiting", "reason"]);
            if terminated.is_some_and(|terminated| number(terminated, &["exitCode"]) == 0) {
                continue;
            }
            if is_restartable && meta::bool_at(status, &["started"]) {
                self.ready += usize::from(meta::bool_at(status, &["ready"]));
                continue;
            }

            self.summary = match terminated {
                Some(terminated) => format!("Init:{}", termination_reason(terminated)),
                None if !waiting_reason.is_empty() && waiting_reason != "PodInitializing" => {
                    format!("Init:{waiting_reason}")
                }
                None => format!("Init:{i}/{init_count}"),
            };
            return true;
        }
        false
    }

    /// Processes the containers. The first one that is waiting or terminated determines the status.
    fn add_containers(&mut self, pod: &Value) {
        let mut is_running = false;
        for status in meta::list_at(pod, &["status", "containerStatuses"]).iter().rev() {
            self.restarts.add(status);
            let waiting_reason = meta::str_at(status, &["state", "waiting", "reason"]);
            if !waiting_reason.is_empty() {
                self.summary = waiting_reason.to_string();
            } else if let Some(terminated) = meta::at(status, &["state", "terminated"]) {
                self.summary = termination_reason(terminated);
            } else if meta::bool_at(status, &["ready"]) && meta::at(status, &["state", "running"]).is_some() {
                is_running = true;
                self.ready += 1;
            }
        }
        if self.summary == "Completed" && is_running {
            self.summary = if condition_is_true(pod, "Ready") { "Running" } else { "NotReady" }.into();
        }
    }
}

/// A one-word reason for a container's termination.
fn termination_reason(terminated: &Value) -> String {
    let reason = meta::str_at(terminated, &["reason"]);
    let signal = number(terminated, &["signal"]);
    match (reason, signal) {
        ("", 0) => format!("ExitCode:{}", number(terminated, &["exitCode"])),
        ("", signal) => format!("Signal:{signal}"),
        (reason, _) => reason.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn summarizes_pod_status() {
        let now: Timestamp = "2026-01-01T00:10:00Z".parse().expect("a time");
        let check = |pod: Value, ready: &str, summary: &str, restarts: &str| {
            let cells = cells(&pod, now);
            assert_eq!((&cells[0], &cells[1], &cells[2]), (&json!(ready), &json!(summary), &json!(restarts)), "{pod}");
        };

        let spec = || json!({"containers": [{"name": "c"}]});
        check(json!({"spec": spec(), "status": {"phase": "Pending"}}), "0/1", "Pending", "0");
        check(
            json!({"spec": spec(), "status": {"phase": "Running", "containerStatuses": [{"name": "c", "ready": true, "restartCount": 2,
                "state": {"running": {}}, "lastState": {"terminated": {"finishedAt": "2026-01-01T00:08:00Z"}}}]}}),
            "1/1",
            "Running",
            "2 (2m ago)",
        );
        check(
            json!({"spec": spec(), "status": {"phase": "Running", "containerStatuses": [{"name": "c", "state": {"waiting": {"reason": "CrashLoopBackOff"}}}]}}),
            "0/1",
            "CrashLoopBackOff",
            "0",
        );
        check(
            json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}, "spec": spec(), "status": {"phase": "Running"}}),
            "0/1",
            "Terminating",
            "0",
        );
        check(
            json!({"spec": {"containers": [{"name": "c"}], "initContainers": [{"name": "i"}, {"name": "j"}]},
                "status": {"phase": "Pending", "initContainerStatuses": [{"name": "i", "state": {"terminated": {"exitCode": 0}}}, {"name": "j", "state": {"running": {}}}]}}),
            "0/1",
            "Init:1/2",
            "0",
        );
        check(
            json!({"spec": spec(), "status": {"phase": "Failed", "containerStatuses": [{"name": "c", "state": {"terminated": {"exitCode": 3}}}]}}),
            "0/1",
            "ExitCode:3",
            "0",
        );
    }
}
