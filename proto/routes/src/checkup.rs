//! The routes that agents serve for `skiff doctor`, through the API's proxy to a node.

use crate::node::proxy;
use crate::{Method, Route};
use serde::{Deserialize, Serialize};
use skiff_health::placement::Placement;
use skiff_routing::encryption::Stage;
use std::net::{IpAddr, SocketAddr};

const POD_PATH: &str = "/api/v1/nodes/{node}/proxy/checkup/pods/{id}";

pub static NODE: Route<(), NodeDiagnostics, String> =
    Route::get("/api/v1/nodes/{node}/proxy/checkup").needs(proxy("get"));
pub static NETWORK: Route<(), NodeNetwork, String> =
    Route::get("/api/v1/nodes/{node}/proxy/checkup/network").needs(proxy("get"));
/// Creates a temporary pod, from which the node tests the network.
pub static CREATE_POD: Route<(), CreateResponse, (String, u32)> =
    Route::without_body(Method::Put, POD_PATH).needs(proxy("update"));
pub static RUN_CHECKS: Route<Plan, CheckResults, (String, u32)> = Route::post(POD_PATH).needs(proxy("create"));
pub static DELETE_POD: Route<(), (), (String, u32)> =
    Route::without_body(Method::Delete, POD_PATH).needs(proxy("delete"));

/// Each target uses a thread.
pub const TARGETS_MAX: usize = 64;

/// The response to `PUT`: the pod's addresses, or an error.
pub type CreateResponse = Result<Vec<IpAddr>, String>;

/// The response to `POST`: an optional failure for each check of the [`Plan`] in order, or an error if none ran.
pub type CheckResults = Result<Vec<Option<String>>, String>;

/// The checks for one probe pod.
#[derive(Debug, Serialize, Deserialize)]
pub struct Plan {
    /// A name for cluster DNS to resolve.
    pub name: String,
    pub service: SocketAddr,
    /// The probe pods of other nodes.
    pub pods: Vec<IpAddr>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeDiagnostics {
    pub passages: Vec<ProbeResult>,
    /// Problems of the node itself, each with a suggested fix.
    pub faults: Vec<String>,
    /// The node's clock at response time, in Unix milliseconds.
    pub now_ms: i64,
    /// COMPAT(0.3): those agents omit it.
    #[serde(default)]
    pub placement: Option<Placement>,
}

/// How a node is connected to the other machines.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeNetwork {
    pub placement: Placement,
    pub stage: Stage,
    /// It has `--overlay wireguard`.
    pub always_encrypts: bool,
    /// Why it cannot follow the cluster's order about encryption.
    pub obstacle: Option<String>,
    /// In the stage `Prepared`: the nodes that do not respond through WireGuard.
    pub silent_tunnels: Vec<String>,
    /// Those of them that do not respond without it either.
    pub unreachable: Vec<String>,
    /// The subnet of its address. `None` if the network is known to drop addresses that it has not assigned.
    pub subnet: Option<String>,
    pub servers: Vec<ServerConnection>,
}

/// An agent's open connection to a server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ServerConnection {
    pub advertised: IpAddr,
    pub dialed: IpAddr,
}

/// The result of probing one path.
#[derive(Debug, Serialize, Deserialize)]
pub struct ProbeResult {
    pub node: String,
    /// The peer's pod CIDR.
    pub pods: String,
    /// The failure, its likely cause and the fix. `None` if all probes pass.
    pub fault: Option<String>,
    /// The peer's pod address responded to nothing. COMPAT(0.4): those agents omit it.
    #[serde(default)]
    pub is_silent: bool,
}
