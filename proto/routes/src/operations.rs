//! The routes of the operations that the leader carries out. Reboots have [their own](crate::reboot).

use crate::{Empty, MachineKind, Method, Right, Route};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use skiff_storage::volume_moves::Move;
use std::collections::BTreeSet;
use std::time::Duration;

const PATH: &str = "/skiff/operations";

/// The open and the recent operations, oldest first.
pub static LIST: Route<(), Vec<Progress>> = Route::get(PATH).needs(Right::PerQuery);
/// The status is 404 unless every server could continue the operation as the leader.
pub static START: Route<Start, Plan> = Route::post(PATH).needs(Right::PerQuery);
/// Ends the operation with this ID where it is, and undoes nothing.
pub static CANCEL: Route<u64, Empty> = Route::post("/skiff/operations/cancel").needs(Right::PerQuery);
/// For other servers: succeeds if this one would continue operations.
///
/// COMPAT(0.5): that release's `skiff upgrade` looks for this path in a binary, so it must stay one literal.
pub static PROBE: Route<(), Empty> = Route::without_body(Method::Post, "/skiff/admin/operations/v1/probe");
/// Announces, renews or ends a restore, which its client carries out.
pub static RESTORE: Route<RestoreClaim, Empty> = Route::post("/skiff/admin/operations/restore");

/// A claim expires after four of these without a renewal.
pub const RENEW_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Start {
    pub request: Request,
    pub dry_run: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Request {
    Drain(DrainRequest),
    /// The margin is in thousandths of a node's capacity.
    Rebalance {
        margin: i64,
        max: usize,
    },
    /// Drains a machine if it can, waits until it is uninstalled, and deletes it.
    Removal {
        drain: DrainRequest,
        is_drainable: bool,
        force: bool,
    },
    /// Deletes the server and the Node of a machine that is uninstalled or lost.
    Deletion {
        name: String,
    },
    Upgrade(UpgradeRequest),
}

impl Request {
    /// Whether both come from the same command. The volumes that are left to move may differ.
    pub fn repeats(&self, other: &Request) -> bool {
        self.without_moves() == other.without_moves()
    }

    fn without_moves(&self) -> Request {
        let mut request = self.clone();
        if let Request::Drain(drain) | Request::Removal { drain, .. } = &mut request {
            drain.moves.clear();
        }
        request
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DrainRequest {
    pub node: String,
    pub move_volumes: bool,
    /// They run in this order, before the cordon.
    pub moves: Vec<VolumeMove>,
    pub delete_emptydir_data: bool,
    pub no_downtime: bool,
    /// Deletes the pods that would hold the drain up.
    pub force: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeMove {
    /// PersistentVolumes that pods use together.
    pub volumes: Vec<String>,
    pub to: String,
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeRequest {
    /// It includes the machines that an interrupted upgrade has switched, because a rollback covers them too.
    pub targets: Vec<Target>,
    pub timeout_seconds: u64,
    pub min_ready_seconds: u64,
}

/// A machine that runs its new binary, or has staged it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Target {
    pub kind: MachineKind,
    pub name: String,
    pub sha256: String,
    pub is_pending: bool,
    pub is_on_trial: bool,
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.kind.noun(), self.name)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Plan {
    /// `None` after a dry run, and if there is nothing to do.
    pub id: Option<u64>,
    /// An operation that waits for its turn is planned then, and reports that plan as progress.
    pub lines: Vec<Line>,
}

/// It may contain tenants' text.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Line {
    Stdout(String),
    Stderr(String),
    /// A finished step, which `--quiet` hides.
    Step(String),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum State {
    /// The text is empty between two steps.
    Waiting(String),
    Done,
    Failed(String),
}

impl State {
    pub const NEXT_STEP: State = State::Waiting(String::new());

    pub fn is_open(&self) -> bool {
        matches!(self, State::Waiting(_))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    pub id: u64,
    pub request: Request,
    pub state: State,
    /// Lines are only appended.
    pub lines: Vec<Line>,
    /// It changes about once a minute while a leader attends to the operation.
    pub touched: Timestamp,
    pub awaits_uninstall: bool,
    /// The current move of volumes, with its size in bytes.
    pub moving: Option<(Move, u64)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreClaim {
    /// The client picks it at random.
    pub id: u32,
    pub nodes: BTreeSet<String>,
    /// PersistentVolumes.
    pub volumes: BTreeSet<String>,
    pub is_over: bool,
}
