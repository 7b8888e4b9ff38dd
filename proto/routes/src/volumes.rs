//! The routes of `skiff volume`, and of restores into a running cluster.

use crate::{Empty, Route, Stream};
use serde::{Deserialize, Serialize};
use skiff_json::Value;
use skiff_storage::volume_classes::Class;
use skiff_storage::volume_moves::{Move, Survey, TrashEntry};
use skiff_storage::volume_restores::{ReplicatedRequest, RestoreRequest, RestoreStatus};

pub static MOVE: Route<MoveRequest, Move> = Route::post("/skiff/admin/volumes/move");
/// Rolls back the move of a PersistentVolume.
pub static CANCEL: Route<String, Move> = Route::post("/skiff/admin/volumes/cancel");
/// For other servers: a release that moves volumes rejects an empty body with 400, and an older one with 404.
pub static PROBE: Route<(), ()> = Route::post("/skiff/admin/volumes");

/// Reports a node's space and trash, and measures these directories.
pub static SURVEY: Route<Vec<String>, Survey, String> = Route::post("/skiff/admin/volumes/survey/{node}");
/// Takes the ID of an entry of the node's trash.
pub static UNDELETE: Route<String, (), String> = Route::post("/skiff/admin/volumes/undelete/{node}");
pub static RESTORE: Route<RestoreRequest, RestoreStatus, String> = Route::post("/skiff/admin/volumes/restore/{node}");
pub static FOLDER: Route<skiff_compose_proto::folders::Request, skiff_compose_proto::folders::Response, String> =
    Route::post("/skiff/admin/volumes/folder/{node}");
/// Streams a volume from a backup to its node.
pub static UPLOAD: Route<Stream, Empty, (String, String)> = Route::upload("/skiff/admin/volumes/upload/{node}/{*copy}");

/// The type of the response depends on the request's action.
pub static REPLICATED: Route<ReplicatedRequest, Value, String> = Route::post("/skiff/admin/volumes/replicated/{node}");
pub static REPLICATED_TRASH: Route<(), Vec<TrashEntry>> = Route::post("/skiff/admin/volumes/replicated-trash");
/// Takes the ID of an entry of that trash.
pub static REPLICATED_UNDELETE: Route<String, ()> = Route::post("/skiff/admin/volumes/replicated-undelete");

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MoveRequest {
    /// PersistentVolumes of one node.
    pub volumes: Vec<String>,
    /// Empty for a move to the class `replicated`.
    pub to: String,
    /// The new class of a single volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<Class>,
    pub dry_run: bool,
}
