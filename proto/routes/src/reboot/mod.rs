//! The routes of `skiff reboot`.

mod record;

pub use record::{Cancel, History, Machine, Run, Selection, Step, Stop};

use crate::{Method, Route};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

const PATH: &str = "/skiff/admin/reboot";

pub static STATUS: Route<(), Overview> = Route::get(PATH);
/// Any server forwards the request to the leader.
pub static CHANGE: Route<Request, Overview> = Route::post(PATH);
/// For other servers: like [`CHANGE`], but not forwarded again.
pub static FORWARDED: Route<Request, Overview> = Route::post("/skiff/admin/reboot/forwarded");
/// For other servers: succeeds if this one is ready, and has caught up with the leader.
pub static PROBE: Route<(), Overview> = Route::without_body(Method::Post, "/skiff/admin/reboot/probe");

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Request {
    /// If a run with this selection is in progress, the response has that run and no plan.
    Start {
        selection: Selection,
        timeout_seconds: u64,
        dry_run: bool,
        #[serde(default)]
        no_downtime: bool,
        /// The user's name, which the first server fills in.
        #[serde(default)]
        requester: String,
    },
    Resume,
    Cancel,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Overview {
    pub run: Option<Run>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<Plan>,
    /// The current or next opening of the maintenance window.
    pub window: Option<std::ops::Range<Timestamp>>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Plan {
    /// In the expected order.
    pub machines: Vec<PlannedMachine>,
    /// The machines that are left out, each with the reason.
    pub notes: Vec<String>,
    /// How long the cluster's last reboot took.
    pub reboot_seconds: Option<u64>,
    /// The leader interrupts nothing that the plan does not name. COMPAT(0.5): only those clients read it.
    pub is_enforced: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PlannedMachine {
    pub name: String,
    /// The number of pods that move without an interruption.
    pub replaced: usize,
    /// The pods that stop before they start on another node.
    pub restarted: Vec<String>,
    /// What is down for as long as the machine, each with the reason.
    pub interrupted: Vec<String>,
    /// The pods that no controller starts again.
    pub lost: Vec<String>,
    /// What else a user would not expect, each as a sentence.
    pub warnings: Vec<String>,
}
