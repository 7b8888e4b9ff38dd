//! The routes for the tasks, log levels and logs of every machine. They need no quorum.

use crate::{MachineKind, Route};
use serde::{Deserialize, Serialize};
pub use skiff_base::reports::{DebugRequest, ProcessReport};

pub static LIST: Route<(), Vec<MachineReport>> = Route::get("/skiff/admin/debug");
pub static QUERY: Route<DebugRequest, Vec<ProcessReport>, (MachineKind, String)> =
    Route::post_up_to("/skiff/admin/debug/{kind}/{name}", 16 << 10);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MachineReport {
    /// A server that runs pods has one report of each kind.
    pub kind: MachineKind,
    pub name: String,
    pub processes: Vec<ProcessReport>,
    /// Why the machine did not respond.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
