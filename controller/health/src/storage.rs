//! The problem of replicated storage.

use jiff::Timestamp;
use skiff_health::{Kind, Problem, Severity, Subject, SubjectKind};
use skiff_storage::status::{Health, MachineState, Status, size};

const FULL_PERCENT: u64 = 85;

pub fn subject() -> Subject {
    Subject::new(SubjectKind::Storage, "", "")
}

/// Its cause is a machine that is down, whether or not that machine has a problem of its own.
pub fn problem(status: &Status, now: Timestamp) -> Option<Problem> {
    let is_full = status.used_bytes.saturating_mul(100).checked_div(status.capacity_bytes) >= Some(FULL_PERCENT);
    let (kind, severity) = match status.health {
        Health::Unavailable => (Kind::StorageUnavailable, Severity::Critical),
        _ if status.has_stalled_volumes => (Kind::StorageUnavailable, Severity::Critical),
        Health::Degraded => (Kind::StorageDegraded, Severity::Warning),
        _ if !status.problems.is_empty() => (Kind::StorageDegraded, Severity::Warning),
        _ if is_full => (Kind::VolumeFull, Severity::Warning),
        Health::Starting | Health::Rebuilding => (Kind::StorageDegraded, Severity::Notice),
        Health::Healthy | Health::Disabled => return None,
    };

    let (state, next_step) = match kind {
        Kind::VolumeFull => (
            format!("{} of {} are used", size(status.used_bytes), size(status.capacity_bytes)),
            "delete claims or snapshots, or run `skiff storage add`",
        ),
        _ if let (Health::Healthy, Some(first)) = (status.health, status.problems.first()) => {
            (first.clone(), "`skiff storage status` lists all its problems")
        }
        _ => (status.summary.trim_end_matches('.').into(), "`skiff storage status` shows each machine"),
    };
    let problem = Problem::new(kind, subject(), severity, now, format!("replicated storage: {state}"), next_step);

    let down = status.machines.iter().find(|machine| machine.state == MachineState::Down && !status.is_unobserved);
    let problem = Problem {
        action: status.activity.clone(),
        cause: down.map(|daemon| Subject::machine(&daemon.node)),
        ..problem
    };
    Some(problem.with_evidence(status.problems.iter().cloned()))
}
