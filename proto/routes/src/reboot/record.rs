//! The stored state of a run of reboots. Versions are mixed, so these types may only gain fields.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use skiff_health::{Kind, Problem, Severity, Subject};
use std::collections::{BTreeMap, BTreeSet};

/// The latest run. It stays in the store after its end, until the next one replaces it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Run {
    /// Identifies the run.
    pub started: Timestamp,
    pub selection: Selection,
    /// The limit for each step of a machine.
    pub timeout_seconds: u64,
    pub machines: Vec<Machine>,
    /// What the current step waits for. It may contain tenants' text.
    pub waiting: String,
    pub stop: Option<Stop>,
    pub cancel: Option<Cancel>,
    pub is_over: bool,
    /// Why the replicas could not be spread at the end.
    pub not_spread: Option<String>,
    pub history: History,
    /// The pods that were down with their machines while no other replica served, and those that have ended for good.
    pub interrupted: BTreeSet<String>,
    pub lost: BTreeSet<String>,
}

/// What each run passes on to the next.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct History {
    /// How long the last reboot took.
    pub reboot_seconds: Option<u64>,
    /// When the maintenance window last opened for a run, and the machines that it has selected since.
    pub window_opened: Timestamp,
    pub window_machines: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Selection {
    Named(BTreeSet<String>),
    All,
    #[default]
    Needed,
    /// Like `Needed`, while the maintenance window is open.
    Window,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Machine {
    pub name: String,
    /// The only boot that this run may end.
    pub boot_id: String,
    pub step: Step,
    /// When the step began.
    pub since: Timestamp,
    pub was_cordoned: bool,
    /// The number of ready pods that each of the machine's workloads had in the cluster, by UID.
    pub ready_before: BTreeMap<String, usize>,
    /// Its agent starts the pods that stay on it again. COMPAT(0.5): only those leaders read it.
    pub keeps_pods: bool,
    /// Why an unattended run has left it out.
    pub skipped_because: Option<String>,
}

impl Machine {
    /// A sentence that may contain tenants' text.
    pub fn state(&self) -> String {
        let name = &self.name;
        match self.step {
            Step::Pending => format!("{name} waits for its turn"),
            Step::Draining => format!("{name} is being drained"),
            Step::Rebooting => format!("{name} is rebooting"),
            Step::Settling => format!("{name} is back, and recovers"),
            Step::Done if self.was_cordoned => format!("{name} was rebooted, and stays cordoned as before"),
            Step::Done => format!("{name} was rebooted"),
            Step::Skipped => match &self.skipped_because {
                Some(reason) => format!("{name} was not rebooted, because {reason}"),
                None => format!("{name} was not rebooted"),
            },
            Step::Abandoned => format!("{name} stays cordoned; when it is back, run `skiff uncordon {name}`"),
            Step::Unknown => format!("{name} is at a step of a newer release"),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Step {
    #[default]
    Pending,
    Draining,
    /// Lasts until the node and its server are back.
    Rebooting,
    /// It is uncordoned, and its pods and its copies of volumes return.
    Settling,
    Done,
    /// The run was cancelled, the window closed, or an unattended reboot would have lost something.
    Skipped,
    /// The run was cancelled while it was away. It stays cordoned.
    Abandoned,
    /// A value of a newer release.
    #[serde(other)]
    Unknown,
}

impl Step {
    pub fn is_active(self) -> bool {
        matches!(self, Step::Draining | Step::Rebooting | Step::Settling)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Cancel {
    /// A machine that is rebooting is still taken back into use.
    AfterMachine,
    /// The run had stopped, so nothing is waited for again.
    AtOnce,
}

/// Why a run waits for an administrator.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stop {
    pub since: Timestamp,
    /// It names no tenant's object, because other tenants may see it.
    pub summary: String,
    pub detail: String,
}

impl Stop {
    pub const NEXT_STEP: &str = "correct the cause that `skiff reboot --status` shows, then run `skiff reboot --resume` or `skiff reboot --cancel`";
}

impl Run {
    /// The index of the machine whose turn it is. The leader goes last, so that the leadership moves only once.
    pub fn current(&self, leader: &str) -> Option<usize> {
        let open = self.machines.iter().enumerate();
        let open = open.filter(|(_, machine)| machine.step.is_active() || machine.step == Step::Pending);
        open.min_by_key(|(_, machine)| (!machine.step.is_active(), machine.name == leader)).map(|(index, _)| index)
    }

    /// What the run does now.
    pub fn activity(&self) -> String {
        let subject = match self.machines.iter().find(|machine| machine.step.is_active()) {
            Some(machine) => machine.state(),
            None if self.machines.iter().any(|machine| machine.step == Step::Pending) => "checking the cluster".into(),
            None => "spreading the replicas".into(),
        };
        if self.waiting.is_empty() { subject } else { format!("{subject}: {}", self.waiting) }
    }

    pub fn problem(&self) -> Option<Problem> {
        let stop = self.stop.as_ref()?;
        let summary = format!("the reboot of machines has stopped, because {}", stop.summary);
        let problem = Problem::new(
            Kind::RebootStopped,
            Subject::cluster(),
            Severity::Warning,
            stop.since,
            summary,
            Stop::NEXT_STEP,
        );
        Some(Problem { action: Some("reboots no other machine".into()), ..problem })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Step::{Done, Draining, Pending, Skipped};

    #[test]
    fn one_machine_at_a_time_and_the_leader_last() {
        for (steps, leader, expected) in [
            ([Pending, Pending, Pending], "0", Some(1)),
            ([Pending, Done, Pending], "0", Some(2)),
            ([Pending, Done, Done], "0", Some(0)),
            ([Pending, Pending, Draining], "2", Some(2)),
            ([Done, Skipped, Done], "0", None),
        ] {
            let machine =
                |(index, step): (usize, Step)| Machine { name: index.to_string(), step, ..Machine::default() };
            let run = Run { machines: steps.into_iter().enumerate().map(machine).collect(), ..Run::default() };

            assert_eq!(run.current(leader), expected, "{steps:?}");
        }
    }
}
