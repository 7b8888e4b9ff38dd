//! What every node needs to know about NetworkPolicies, to filter the requests that it sends on a tenant's behalf.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The resource name under which agents receive [`Fact`]s. A cluster without NetworkPolicies has none.
pub const RESOURCE: &str = "isolation";

/// The namespace of a fact is that of its object.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Fact {
    /// Its labels.
    Namespace(BTreeMap<String, String>),
    /// The JSON of its spec.
    Policy(String),
    /// Only for namespaces that have a policy.
    Pod(Pod),
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pod {
    pub node: String,
    pub addresses: Vec<IpAddr>,
    pub labels: BTreeMap<String, String>,
    pub ports: Vec<PodPort>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PodPort {
    pub name: Option<String>,
    pub protocol: String,
    pub number: u16,
    pub host_port: Option<u16>,
}
