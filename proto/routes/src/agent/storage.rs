//! The routes through which servers configure and observe replicated storage.

use crate::Route;
use skiff_json::Value;
use skiff_storage::measured::{MeasureRequest, Measurement};
use skiff_storage::observed::{CephState, NodeReport, Survey};
use skiff_storage::request::SyncRequest;
use std::net::IpAddr;

/// Takes the disk that the machine would give to Ceph.
pub static SURVEY: Route<Option<String>, Survey> = Route::post("/storage/survey");
/// The node's Unix time in seconds.
pub static CLOCK: Route<(), f64> = Route::post("/storage/clock");
pub static SYNC: Route<SyncRequest, NodeReport> = Route::post("/storage/sync");
pub static OBSERVE: Route<(), CephState> = Route::post("/storage/observe");
/// Sends commands to Ceph's monitors.
pub static COMMAND: Route<Vec<Value>, ()> = Route::post("/storage/command");
pub static MEASURE: Route<MeasureRequest, Measurement> = Route::post("/storage/measure");
/// Takes the address of the monitor that the node should not use.
pub static AVOID: Route<Option<IpAddr>, ()> = Route::post("/storage/avoid");

/// Takes an OSD's UUID.
pub static TAKE_OUT: Route<String, ()> = Route::post("/storage/take-out");
/// Takes an OSD's UUID. The response is false while Ceph still hears from its node.
pub static MARK_DOWN: Route<String, bool> = Route::post("/storage/mark-down");
/// Takes a node's name. The response is false while Ceph still hears from that node.
pub static REVOKE: Route<String, bool> = Route::post("/storage/revoke");
/// Takes a node's name.
pub static WITHDRAW: Route<String, ()> = Route::post("/storage/withdraw");
