//! The reports of a server or an agent about its own process: its tasks, its log and its binary.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskState {
    Failing,
    #[default]
    #[serde(other)]
    Running,
}

/// One task that has neither finished nor been cancelled.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TaskStatus {
    pub name: String,
    /// Distinguishes tasks of the same name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub subject: String,
    pub state: TaskState,
    /// The time for which the task has been in this state.
    pub seconds_in_state: u64,
    pub errors: u64,
    /// Stays set after the task has recovered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DebugRequest {
    /// A new log filter in the syntax of `SKIFF_LOG`. An empty one restores the filter that the process started with.
    pub log_filter: Option<String>,
    /// Whether to return the log and the command line.
    pub with_log: bool,
}

/// The state of one process. Its texts have no credentials.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ProcessReport {
    /// `server`, `agent` or `data-plane`.
    pub process: String,
    pub version: String,
    pub log_filter: String,
    pub tasks: Vec<TaskStatus>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub arguments: Vec<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub log: String,
    /// Why the process did not respond, or did not accept the log filter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The response to every request of an upgrade. Other versions of Skiff read it, so fields are only added.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MachineStatus {
    pub version: String,
    /// As in `uname -m`.
    pub architecture: String,
    /// The SHA-256 of the running binary.
    pub sha256: String,
    /// The SHA-256 of each binary that is ready for a trial.
    pub staged: Vec<String>,
    /// The versions that those binaries have printed, by SHA-256.
    pub versions: std::collections::BTreeMap<String, String>,
    /// The SHA-256 of the binary that the running one replaced, until the upgrade is complete.
    pub previous: Option<String>,
    /// The running binary is on trial.
    pub is_on_trial: bool,
    /// A watchdog runs: a trial is starting, running or being rolled back.
    pub is_watched: bool,
    /// Why the watchdog ended the last trial.
    pub trial_failure: Option<String>,
    /// Why the binary cannot be replaced.
    pub blocker: Option<String>,
    /// Why the service is not healthy. The server or agent sets this and the following fields.
    pub problem: Option<String>,
    pub is_leader: bool,
    /// The server runs its own agent, which restarts with it.
    pub has_agent: bool,
}
