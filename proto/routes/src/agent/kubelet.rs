//! Skiff's additions to the kubelet API that servers call. Commands call [others](crate::node) through the node proxy.

use crate::checkup::NodeNetwork;
use crate::history::{NodeQuery, NodeReport};
use crate::{Route, Stream};
use std::net::SocketAddr;

pub static HISTORY: Route<NodeQuery, NodeReport> = Route::post("/history");
/// The protocol and the address of each socket on which a program of the machine listens.
pub static LISTENERS: Route<(), Vec<(String, SocketAddr)>> = Route::get("/listeners");
/// Streams [`skiff_logs::Record`]s.
pub static LOGS: Route<skiff_logs::NodeQuery, Stream> = Route::post("/podLogs");
pub static NETWORK: Route<(), NodeNetwork> = Route::get("/checkup/network");
