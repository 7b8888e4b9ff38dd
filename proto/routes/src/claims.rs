//! The route by which a deploy learns who has the ports and the hosts that it is about to publish.

use crate::capabilities::Capability;
use crate::{Right, Route};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// It needs `create` for the namespace's Services, changes nothing, and names only the holders that the requester may
/// read.
pub static CHECK: Route<Claims, Conflicts, String> =
    Route::post_up_to("/skiff/claims/{namespace}", 2 << 20).needs(Right::PerQuery).added_with(Capability::PortTable);

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Claims {
    pub ports: Vec<PortClaim>,
    /// The hosts of Ingresses.
    pub hosts: Vec<String>,
    /// The Services of the namespace that give way to these claims.
    pub own_services: BTreeSet<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PortClaim {
    pub protocol: String,
    /// The unspecified address stands for those of every node.
    pub address: SocketAddr,
    pub is_in_range: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Conflicts {
    pub ports: Vec<Conflict>,
    pub hosts: Vec<Conflict>,
    /// Says for each of the proxy's ports which pods take it on some node. Empty unless there are hosts.
    pub proxy_ports: Vec<String>,
    /// The nodes whose programs could not be checked. Empty for a user who may not list nodes.
    pub silent_nodes: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Conflict {
    /// The claim's position in the request.
    pub index: usize,
    /// It completes "is taken by".
    pub holder: String,
    /// Otherwise the deploy goes on without that port.
    pub is_rejected: bool,
}
