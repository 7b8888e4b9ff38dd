//! WireGuard between nodes: the kernel's, or, where it has none, the same protocol spoken by this process (docs/decisions/0035-ways-between-nodes.md).
//!
//! A key is good for the ranges that the control plane gave its node, and for nothing that the node says of itself.

mod guard;
pub mod keys;
mod sessions;
mod userspace;

use std::collections::BTreeMap;

use anyhow::Result;
use skiff_netlink::Cidr;
use skiff_netlink::route::Rt;
use skiff_netlink::wireguard::{Key, Remote, Wireguard};

use crate::config::{Config, Peer};
use crate::peers::Way;
pub use guard::DEVICE;
pub(crate) use guard::{TABLE as GUARD_TABLE, guard, keep as keep_guard};
use userspace::{Order, Userspace};

/// Not the customary 51820: the machine may have a WireGuard of its own.
pub const UDP_PORT: u16 = 51830;

#[derive(Debug)]
pub(crate) enum Encrypted {
    /// With the peers that it has; None for those of an earlier process.
    Kernel(Wireguard, BTreeMap<Key, Option<Remote>>),
    Userspace(Userspace),
}

impl Encrypted {
    /// Makes the device in the calling thread's namespace, or finds it; from now on nothing passes beside it.
    pub fn start(rt: &mut Rt, config: &Config) -> Result<Encrypted> {
        guard(config)?;
        let Some(mut kernel) = Wireguard::open(DEVICE)? else {
            return Ok(Encrypted::Userspace(Userspace::start((config.node_ips[0], UDP_PORT).into())?));
        };
        // There is none, or one from before the kernel had its module.
        if kernel.listen(UDP_PORT).is_err() {
            rt.link(DEVICE)?.map_or(Ok(()), |link| rt.delete_link(link.index))?;
            rt.add_link("wireguard", DEVICE)?;
            kernel.listen(UDP_PORT)?;
        }
        let found = kernel.peers()?.into_iter().map(|key| (key, None)).collect();
        Ok(Encrypted::Kernel(kernel, found))
    }

    pub fn set_key(&mut self, private: Key) -> Result<()> {
        match self {
            Encrypted::Kernel(kernel, _) => Ok(kernel.set_key(&private)?),
            Encrypted::Userspace(thread) => thread.order(Order::Key(private)),
        }
    }

    pub fn set_peers(&mut self, config: &Config, peers: &[Peer], ways: &BTreeMap<Cidr, Way>) -> Result<()> {
        let wanted = remotes(config, peers, ways);
        let (kernel, has) = match self {
            Encrypted::Kernel(kernel, has) => (kernel, has),
            Encrypted::Userspace(thread) => return thread.order(Order::Peers(wanted)),
        };
        let gone: Vec<_> = has.keys().filter(|key| !wanted.contains_key(*key)).copied().collect();
        // The new ones first: a range passes from a node's last key to its next without being nobody's.
        for (key, remote) in wanted {
            if has.get(&key).and_then(Option::as_ref) != Some(&remote) {
                kernel.set_peer(&key, Some(&remote))?;
                has.insert(key, Some(remote));
            }
        }
        for key in gone {
            kernel.set_peer(&key, None)?;
            has.remove(&key);
        }
        Ok(())
    }
}

/// Takes away what a node that encrypted has left in the calling thread's namespace.
pub(crate) fn remove(rt: &mut Rt) -> Result<()> {
    if let Some(link) = rt.link(DEVICE)? {
        tracing::warn!("what pods send to other nodes was encrypted here, and is no more: see --overlay");
        rt.delete_link(link.index)?;
    }
    guard::remove()
}

/// Nodes without a key are left out, and those that say they are inside the cluster: packets for them would be wrapped again and again.
fn remotes(config: &Config, peers: &[Peer], ways: &BTreeMap<Cidr, Way>) -> BTreeMap<Key, Remote> {
    let own = config.ranges.iter().flat_map(|ranges| [ranges.cluster, ranges.services]);
    let inside: Vec<_> = own.chain(config.further.iter().copied()).collect();
    let remote = |peer: &Peer| {
        let allowed: Vec<_> = peer.pod_cidrs.iter().copied().filter(|to| ways.contains_key(to)).collect();
        let at = ways.get(allowed.first()?)?.node_ip();
        let key = peer.key.filter(|_| !inside.iter().any(|range| range.contains(at)))?;
        Some((key, Remote { endpoint: (at, UDP_PORT).into(), allowed }))
    };
    peers.iter().filter_map(remote).collect()
}
