//! The addresses at which a cluster's API responds, as a server reports them.

use crate::{Right, Route};
use serde::{Deserialize, Serialize};

/// It needs no quorum.
pub static GET: Route<(), ClusterAddresses> = Route::get("/skiff/addresses").needs(Right::Authenticated);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterAddresses {
    /// `host:port` of each server.
    pub servers: Vec<String>,
    #[serde(rename = "virtualIP")]
    pub virtual_ip: Option<VirtualIpStatus>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VirtualIpStatus {
    pub address: String,
    /// `host:port` of the API on that address.
    pub api: String,
    /// The names of the running servers that have the address; normally one.
    pub holders: Vec<String>,
    /// The running servers that could hold it, with the holder.
    pub candidates: Vec<String>,
    /// Each starts with the name of the server that reports it.
    pub problems: Vec<String>,
    pub reach: Reach,
}

/// Whether another machine has connected to the virtual IP on its current holder. The best state is the greatest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Reach {
    /// No other node can try. COMPAT(0.4): those servers test no address.
    #[default]
    Untested,
    Unreached,
    Pending,
    Reached,
}
