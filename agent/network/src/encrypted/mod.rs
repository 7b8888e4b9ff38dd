//! WireGuard overlay between nodes, in the kernel or else in user space (docs/decisions/0035-inter-node-network.md).
//!
//! A key's allowed IPs are the ranges that the control plane assigned to its node, never values that the node reports.

mod guard;
pub mod keys;
mod sessions;
mod userspace;

use crate::config::{Config, Peer};
use crate::peers::PeerPath;
use anyhow::Result;
pub use guard::DEVICE;
pub(crate) use guard::{TABLE as GUARD_TABLE, guard, keep as keep_guard};
use skiff_netlink::Cidr;
use skiff_netlink::route::Rt;
use skiff_netlink::wireguard::{Key, Remote, Wireguard};
use std::collections::BTreeMap;
use userspace::{Command, Userspace};

/// Differs from the usual 51820, which the host's own WireGuard may use.
pub const UDP_PORT: u16 = 51830;

#[derive(Debug)]
pub(crate) enum WireguardOverlay {
    /// The kernel device and its peers. `None` marks peers from an earlier process.
    Kernel(Wireguard, BTreeMap<Key, Option<Remote>>),
    Userspace(Userspace),
}

impl WireguardOverlay {
    /// Creates or adopts the device in the calling thread's namespace, and blocks unencrypted pod traffic.
    pub fn start(rt: &mut Rt, config: &Config) -> Result<WireguardOverlay> {
        guard(config)?;
        let Some(mut kernel) = Wireguard::open(DEVICE)? else {
            return Ok(WireguardOverlay::Userspace(Userspace::start((config.node_ips[0], UDP_PORT).into())?));
        };

        // The device is missing, or is a TUN device from before the kernel module was loaded.
        if kernel.listen(UDP_PORT).is_err() {
            rt.link(DEVICE)?.map_or(Ok(()), |link| rt.delete_link(link.index))?;
            rt.add_link("wireguard", DEVICE)?;
            kernel.listen(UDP_PORT)?;
        }

        let peers = kernel.peers()?.into_iter().map(|key| (key, None)).collect();
        Ok(WireguardOverlay::Kernel(kernel, peers))
    }

    pub fn set_key(&mut self, private: Key) -> Result<()> {
        match self {
            WireguardOverlay::Kernel(kernel, _) => Ok(kernel.set_key(&private)?),
            WireguardOverlay::Userspace(thread) => thread.send_command(Command::Key(private)),
        }
    }

    pub fn set_peers(&mut self, config: &Config, peers: &[Peer], paths: &BTreeMap<Cidr, PeerPath>) -> Result<()> {
        let desired = remotes(config, peers, paths);
        let (kernel, applied) = match self {
            WireguardOverlay::Kernel(kernel, applied) => (kernel, applied),
            WireguardOverlay::Userspace(thread) => return thread.send_command(Command::Peers(desired)),
        };

        let removed_keys: Vec<_> = applied.keys().filter(|key| !desired.contains_key(*key)).copied().collect();
        // Add new peers first, so that a range always has a peer during key rotation.
        for (key, remote) in desired {
            if applied.get(&key).and_then(Option::as_ref) != Some(&remote) {
                kernel.set_peer(&key, Some(&remote))?;
                applied.insert(key, Some(remote));
            }
        }

        for key in removed_keys {
            kernel.set_peer(&key, None)?;
            applied.remove(&key);
        }
        Ok(())
    }
}

/// Removes the WireGuard device and guard table from the calling thread's namespace.
pub(crate) fn remove(rt: &mut Rt) -> Result<()> {
    if let Some(link) = rt.link(DEVICE)? {
        tracing::warn!("pod traffic to other nodes is no longer encrypted; see --overlay");
        rt.delete_link(link.index)?;
    }
    guard::remove()
}

/// Skips nodes without a key, and nodes with an address inside the cluster ranges, which would cause an encapsulation
/// loop.
fn remotes(config: &Config, peers: &[Peer], paths: &BTreeMap<Cidr, PeerPath>) -> BTreeMap<Key, Remote> {
    let cluster_ranges = config.ranges.iter().flat_map(|ranges| [ranges.cluster, ranges.services]);
    let internal_ranges: Vec<_> = cluster_ranges.chain(config.extra_cidrs.iter().copied()).collect();
    let remote = |peer: &Peer| {
        let allowed: Vec<_> = peer.pod_cidrs.iter().copied().filter(|cidr| paths.contains_key(cidr)).collect();
        let node_ip = paths.get(allowed.first()?)?.node_ip();
        let key = peer.key.filter(|_| !internal_ranges.iter().any(|range| range.contains(node_ip)))?;
        Some((key, Remote { endpoint: (node_ip, UDP_PORT).into(), allowed }))
    };
    peers.iter().filter_map(remote).collect()
}
