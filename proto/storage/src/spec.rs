//! The desired state of the Ceph cluster. The store has it in a Secret, and each node keeps a copy on its disk.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::IpAddr;

pub const POOL: &str = "volumes";
/// The number of copies of each block, and of monitors.
pub const COPIES: usize = 3;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Spec {
    /// Ceph's ID of the cluster.
    pub fsid: String,
    /// Raised by each change. A node takes no older spec than it has.
    pub generation: u64,
    pub phase: Phase,
    /// The image to which the daemons are updated, one at a time.
    pub image: String,
    /// The image of clients. It follows once all daemons run the new one.
    pub client_image: String,
    pub monitors: Vec<Monitor>,
    pub osds: Vec<Osd>,
    /// The IDs of former daemons. A node deletes a daemon's data only if it is listed here.
    pub removed: BTreeSet<String>,
    pub keys: Keys,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Phase {
    /// The pool has yet to become healthy for the first time.
    #[default]
    Starting,
    Running,
    /// Nodes delete everything.
    Disabling,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Daemon {
    /// A monitor's name or an OSD's UUID, which is never used again.
    pub id: String,
    pub node: String,
    pub image: String,
    pub membership: Membership,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Membership {
    /// Only in this state does its node create its data.
    Joining,
    Member,
    Leaving,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Monitor {
    pub daemon: Daemon,
    pub address: IpAddr,
    /// Whether it is in the cluster's first monitor map. Later ones copy the state of the others.
    pub initial: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Osd {
    pub daemon: Daemon,
    /// A block device, or `None` for a preallocated file.
    pub disk: Option<String>,
    pub size_bytes: u64,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Keys {
    /// Uses and fences volumes. Every node has it.
    pub node: String,
    /// These two are empty on nodes without a daemon.
    pub admin: String,
    pub monitor: String,
}

impl std::fmt::Debug for Keys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Keys").finish_non_exhaustive()
    }
}

impl Daemon {
    pub fn is_leaving(&self) -> bool {
        self.membership == Membership::Leaving
    }
}

impl Spec {
    /// Monitors first, which is the order in which Ceph is updated.
    pub fn daemons(&self) -> impl Iterator<Item = &Daemon> {
        self.monitors.iter().map(|monitor| &monitor.daemon).chain(self.osds.iter().map(|osd| &osd.daemon))
    }

    pub fn daemons_mut(&mut self) -> impl Iterator<Item = &mut Daemon> {
        self.monitors
            .iter_mut()
            .map(|monitor| &mut monitor.daemon)
            .chain(self.osds.iter_mut().map(|osd| &mut osd.daemon))
    }

    /// The OSDs that are not leaving.
    pub fn staying(&self) -> impl Iterator<Item = &Osd> {
        self.osds.iter().filter(|osd| !osd.daemon.is_leaving())
    }

    pub fn has_daemon_on(&self, node: &str) -> bool {
        self.daemons().any(|daemon| daemon.node == node)
    }

    /// The spec with only the keys that a node needs.
    pub fn for_node(&self, node: &str) -> Spec {
        let mut spec = self.clone();
        if !self.has_daemon_on(node) {
            spec.keys = Keys { node: spec.keys.node, ..Keys::default() };
        }
        spec
    }
}

/// Generates a CephX key: its type (AES), creation time and length, then the secret.
pub fn new_key() -> String {
    let secret: [u8; 16] = rand::random();
    BASE64_STANDARD.encode([&1u16.to_le_bytes()[..], &[0; 8], &16u16.to_le_bytes(), &secret].concat())
}

pub fn new_uuid() -> String {
    let hex = format!("{:032x}", rand::random::<u128>());
    format!("{}-{}-4{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..])
}

/// Generates a short ID for use in names.
pub fn new_id() -> String {
    format!("{:010x}", rand::random::<u64>() >> 24)
}
