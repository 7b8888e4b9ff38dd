//! The annotation by which a pod is asked to leave its node, and in which the controllers report the progress
//! (`docs/decisions/0060-replacement-first.md`).

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};

/// The annotation of a pod, with a [`Move`] as JSON. Removing it calls the move off.
pub const MOVE: &str = "skiff.dev/move";
/// The condition of a Node whose agent waits for spares before it terminates its pods.
pub const SHUTTING_DOWN: &str = "skiff.dev/ShuttingDown";
/// The reason of [`SHUTTING_DOWN`] in a reboot that the leader has requested. The agent then waits for no spares.
pub const REBOOT: &str = "Reboot";
/// The reason of the `Ready` condition of a pod that has stopped for a shutdown, until it starts there again.
pub const AWAITS_MACHINE: &str = "AwaitsMachine";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Move {
    pub cause: Cause,
    pub stage: Stage,
    /// When the stage began, in milliseconds since the epoch.
    #[serde(default)]
    pub since_ms: i64,
    /// What the pod waits for, or why it gets no spare.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// An eviction from a cordoned node. It lasts as long as the cordon.
    Drain,
    /// It lasts as long as the node has the condition [`SHUTTING_DOWN`].
    Shutdown,
    /// It lasts until the spare is stuck.
    Rebalance,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// No controller has responded.
    Requested,
    Creating,
    /// The spare exists, and is not available.
    Starting,
    /// The spare is available.
    Replaced,
    /// No other node takes the spare.
    Unplaced,
    /// The API rejects the spare.
    Rejected,
    /// The spare crashes, or is long overdue.
    Failing,
    /// The pod gets no spare. Other nodes pull its images.
    Pulling,
    /// The pod gets no spare. It waits for the replacement of another pod of its controller.
    Queued,
    /// The pod gets no spare, and has nothing to wait for.
    Released,
}

impl Stage {
    /// Whether the pod's removal would be less disruptive later.
    pub fn is_pending(self) -> bool {
        matches!(self, Stage::Requested | Stage::Creating | Stage::Starting | Stage::Pulling | Stage::Queued)
    }

    /// Whether no spare is expected to serve.
    pub fn is_stuck(self) -> bool {
        matches!(self, Stage::Unplaced | Stage::Rejected | Stage::Failing)
    }
}

impl Move {
    pub fn new(cause: Cause, stage: Stage, now: Timestamp) -> Move {
        Move { cause, stage, since_ms: now.as_millisecond(), message: String::new() }
    }

    /// `None` for an invalid annotation, which requests nothing.
    pub fn parse(annotation: &str) -> Option<Move> {
        skiff_json::from_str(annotation).ok()
    }

    pub fn annotation(&self) -> String {
        skiff_json::json!(self).to_string()
    }

    /// How long the stage has lasted. A time in the future counts alike, so that no wait is unbounded.
    pub fn age(&self, now: Timestamp) -> SignedDuration {
        SignedDuration::from_millis(now.as_millisecond().saturating_sub(self.since_ms).saturating_abs())
    }
}

pub fn is_shutting_down(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == SHUTTING_DOWN && condition.status == "True")
}

/// Whether the machine is in a reboot that the leader has requested, for which its pods wait.
pub fn awaits_reboot(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| {
        condition.type_ == SHUTTING_DOWN && condition.status == "True" && condition.reason.as_deref() == Some(REBOOT)
    })
}

pub fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
}
