//! The requests with which administrators change replicated storage, and servers pass it on to nodes.

use crate::spec::Spec;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Request {
    /// Without machines, the server chooses three. Without an image, it only checks them.
    Enable {
        machines: Vec<Machine>,
        size_bytes: Option<u64>,
        image: Option<String>,
    },
    Add {
        machine: Machine,
        size_bytes: Option<u64>,
        replace: Option<String>,
    },
    Remove {
        node: String,
    },
    Update {
        image: String,
    },
    Disable {
        dry_run: bool,
    },
    /// Fails if the node must not go offline now.
    CheckStop {
        node: String,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Machine {
    pub node: String,
    pub disk: Option<String>,
}

/// The body of a node's `POST /storage/sync`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SyncRequest {
    pub spec: Spec,
    /// The nodes whose storage leases to observe.
    pub nodes: Vec<String>,
    /// The addresses of the machines that have an OSD, by name.
    #[serde(default)]
    pub addresses: BTreeMap<String, IpAddr>,
}
