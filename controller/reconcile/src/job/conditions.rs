//! A Job's terminal conditions. Each outcome has an interim condition and a final one.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{JobCondition, JobStatus};

/// The interim and the final condition.
pub const FAILED: [&str; 2] = ["FailureTarget", "Failed"];
pub const COMPLETE: [&str; 2] = ["SuccessCriteriaMet", "Complete"];
pub const SUSPENDED: &str = "Suspended";

/// The condition of this type, if it is true.
pub fn true_condition<'s>(status: &'s JobStatus, kind: &str) -> Option<&'s JobCondition> {
    status.conditions.iter().flatten().find(|condition| condition.type_ == kind && condition.status == "True")
}

/// Whether the outcome is decided, so no more pods are started.
pub fn is_decided(status: &JobStatus) -> bool {
    [FAILED[0], COMPLETE[0]].iter().any(|kind| true_condition(status, kind).is_some())
}

/// The time at which the Job finished.
pub fn finished_at(status: &JobStatus) -> Option<Timestamp> {
    let terminal = [FAILED[1], COMPLETE[1]].iter().find_map(|kind| true_condition(status, kind))?;
    Some(terminal.last_transition_time.as_ref().map_or(Timestamp::UNIX_EPOCH, |time| time.0))
}
