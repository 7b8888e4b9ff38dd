//! The client of the servers' debug API, and the failing tasks in its reports.

use crate::admin;
use crate::timeout::within;
use serde::Serialize;
use skiff_base::escape::Escape as _;
use skiff_client::Api;
use skiff_health::{Problem, observed};
use skiff_routes::debug::{DebugRequest, LIST, MachineReport, ProcessReport, QUERY};
use std::time::Duration;

/// A server waits 2 s for the other machines.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
const LOG_TIMEOUT: Duration = Duration::from_secs(60);

/// Lists every server and node with its processes, without their logs. This needs no quorum.
pub async fn machines(api: &Api) -> anyhow::Result<Vec<MachineReport>> {
    within(REQUEST_TIMEOUT, api.request(&LIST, &())).await.map_err(admin::explain)
}

/// Sends `request` to the processes of one server or node.
pub async fn query(api: &Api, machine: &MachineReport, request: &DebugRequest) -> anyhow::Result<Vec<ProcessReport>> {
    // A machine that missed the list's deadline may only be slow, so it gets a second, short chance.
    let limit = if request.with_log && machine.error.is_none() { LOG_TIMEOUT } else { REQUEST_TIMEOUT };
    Ok(within(limit, api.request(&QUERY.at((machine.kind, machine.name.clone())), request)).await?)
}

/// Names each part of a machine that reported an error, as in `node a1: no response within 2 s`.
pub fn errors(machine: &MachineReport) -> Vec<String> {
    let name = &machine.name;
    let kind = machine.kind.noun();
    let of_process = |report: &ProcessReport| Some(format!("{} of {name}: {}", report.process, report.error.as_ref()?));

    let of_machine = machine.error.iter().map(|error| format!("{kind} {name}: {error}"));
    of_machine.chain(machine.processes.iter().filter_map(of_process)).collect()
}

#[derive(Debug, Serialize)]
pub struct FailingTask {
    machine: String,
    #[serde(flatten)]
    task: observed::FailingTask,
    /// Whether the task has failed for long enough to count as a fault.
    pub persistent: bool,
}

impl FailingTask {
    pub fn problem(&self) -> Problem {
        skiff_health_controller::tasks::problem(&self.machine, &self.task, jiff::Timestamp::now())
    }
}

impl std::fmt::Display for FailingTask {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Text from another machine must not control the terminal.
        f.write_str(&format!("{}: {}", self.problem().summary, self.task.last_error).one_line())
    }
}

pub fn failing_tasks(machines: &[MachineReport]) -> Vec<FailingTask> {
    let mut failing = Vec::new();
    for machine in machines {
        let tasks =
            machine.processes.iter().flat_map(|report| observed::FailingTask::among(&report.process, &report.tasks));
        failing.extend(tasks.map(|task| FailingTask {
            machine: machine.name.clone(),
            persistent: task.is_persistent(),
            task,
        }));
    }
    failing
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn only_a_task_that_keeps_failing_is_persistent() {
        let tasks = json!([
            {"name": "recovered", "state": "Running", "secondsInState": 90, "lastError": "old"},
            {"name": "timeline", "state": "Failing", "secondsInState": 29, "lastError": "no leader"},
            {"name": "peer", "subject": "s2", "state": "Failing", "secondsInState": 30, "lastError": "a\nb"},
        ]);
        let machine = json!({"name": "s1", "processes": [{"process": "server", "tasks": tasks}]});

        let failing = failing_tasks(&[skiff_json::from_value(machine).unwrap()]);
        let found: Vec<_> = failing.iter().map(|task| (task.to_string(), task.persistent)).collect();
        let expected = [
            ("s1: server task timeline has been failing for 29 s: no leader".to_owned(), false),
            ("s1: server task peer (s2) has been failing for 30 s: a b".to_owned(), true),
        ];
        assert_eq!(found, expected);
    }
}
