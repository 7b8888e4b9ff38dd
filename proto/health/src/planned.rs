//! Maintenance in progress, and the interruptions that its plan has announced.

use crate::Problem;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// An operation as `skiff status` shows it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Running {
    /// Such as "the drain of node a".
    pub summary: String,
    /// This and `waiting` are empty if they are unknown, or hidden from the requester.
    pub started_by: String,
    pub since: Option<Timestamp>,
    /// It may contain tenants' text.
    pub waiting: String,
}

/// A step that has overrun its time adds no machine and no workload.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Planned {
    pub operations: Vec<Running>,
    /// The machines that may be away.
    pub machines: BTreeSet<String>,
    /// The workloads that may lack pods, as `NAMESPACE/KIND/NAME`.
    pub workloads: BTreeSet<String>,
    /// The work that was left undone.
    pub problems: Vec<Problem>,
}
