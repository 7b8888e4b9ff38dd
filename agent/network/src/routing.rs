//! The ways to other nodes as the kernel has them: opened and closed as nodes come and go, each as wide as it was found to be.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use skiff_netlink::Cidr;
use skiff_netlink::route::Rt;

use crate::config::{Config, Overlay, Peer};
use crate::encrypted::{self, Encrypted};
use crate::peers::{self, Uplink, Way};
use crate::pods::PROTOCOL;
use crate::probe::Trial;

#[derive(Debug, Default)]
pub struct Routing {
    pub encrypted: Option<Encrypted>,
    uplinks: Vec<Uplink>,
    /// The overlay's device; 0 while there is none.
    tunnel: u32,
    peers: Vec<Peer>,
    ways: BTreeMap<Cidr, Way>,
    /// The MTUs of those that carry less than their devices say.
    narrow: BTreeMap<Cidr, u32>,
}

impl Routing {
    /// Takes over what an earlier process left in the calling thread's namespace, but for the device of another overlay.
    pub fn start(rt: &mut Rt, config: &Config, uplinks: &[Uplink]) -> Result<Routing> {
        let mut routing = Routing { uplinks: uplinks.to_vec(), ..Routing::default() };
        let vxlan = rt.link(peers::DEVICE)?.map(|link| link.index);
        if config.overlay == Overlay::Wireguard {
            vxlan.map_or(Ok(()), |index| rt.delete_link(index))?;
            routing.encrypted = Some(Encrypted::start(rt, config).context("start the encrypted overlay")?);
            routing.tunnel = peers::bring_up(rt, config, encrypted::DEVICE, routing.tunnel_mtu(config))?;
        } else {
            encrypted::remove(rt)?;
            routing.tunnel = vxlan.unwrap_or_default();
        }
        // Behind which machine a tunnel ends is not in the route; an unknown one is replaced by the first list of nodes.
        let unknown = Cidr::around(config.node_ips[0], 0).base();
        for route in rt.routes()?.iter().filter(|route| route.protocol == PROTOCOL) {
            let way = match (route.via, route.device, route.device == Some(routing.tunnel)) {
                (None, _, true) => Way::Encrypted { node_ip: unknown },
                (Some(_), _, true) => Way::Tunnel { node_ip: unknown, mac: peers::tunnel_mac(route.to) },
                (Some(node_ip), Some(device), _) => Way::Direct { node_ip, device },
                _ => continue,
            };
            routing.ways.insert(route.to, way);
            routing.narrow.extend(route.mtu.map(|mtu| (route.to, mtu)));
        }
        Ok(routing)
    }

    pub fn set_nodes(&mut self, rt: &mut Rt, config: &Config, peers: Vec<Peer>) -> Result<()> {
        let wanted = peers::ways(config, &self.uplinks, &peers);
        // What one node says of itself must not cost the ways to the others.
        let mut outcome = self.encrypted.as_mut().map_or(Ok(()), |device| device.set_peers(config, &peers, &wanted));
        self.peers = peers;
        if wanted.values().any(|way| matches!(way, Way::Tunnel { .. })) {
            self.tunnel = peers::tunnel_device(rt, config, self.tunnel_mtu(config))?;
        }
        // A way that changes is replaced, not closed first: no packet finds none.
        let stale: Vec<_> =
            self.ways.iter().filter(|(to, _)| !wanted.contains_key(to)).map(|(to, way)| (*to, *way)).collect();
        for (to, way) in stale {
            peers::close(rt, self.tunnel, to, way)?;
            self.ways.remove(&to);
            self.narrow.remove(&to);
            // The other family's way to that node has lost what the two shared.
            self.ways.retain(|to, other| *other != way || !wanted.contains_key(to));
        }
        for (to, way) in wanted {
            if self.ways.get(&to) != Some(&way) {
                let mtu = self.narrow.get(&to).copied().filter(|mtu| *mtu < self.mtu_max(config, way));
                match peers::open(rt, config, self.tunnel, to, way, mtu) {
                    Ok(()) => drop(self.ways.insert(to, way)),
                    failed => outcome = failed.with_context(|| format!("open the way to {to}")),
                }
            }
        }
        outcome
    }

    /// The ways to the nodes whose names are chosen.
    pub fn trials(&self, config: &Config, is_chosen: impl Fn(&str) -> bool) -> Vec<Trial> {
        let pod_mtu = self.pod_mtu(config);
        let trial = |(peer, to): (&Peer, Cidr)| {
            let (from, way) = (peers::own_pods(config, to)?, self.ways.get(&to).copied());
            let mtu_max = way.map_or(pod_mtu, |way| self.mtu_max(config, way));
            let mtu = self.narrow.get(&to).map_or(pod_mtu, |found| pod_mtu.min(*found));
            Some(Trial { node: peer.name.clone(), from, to, way, mtu, mtu_max })
        };
        let others = self.peers.iter().filter(|peer| peer.name != config.node && config.overlay != Overlay::None);
        let chosen = others.filter(|peer| is_chosen(&peer.name));
        chosen.flat_map(|peer| peer.pod_cidrs.iter().map(move |to| (peer, *to))).filter_map(trial).collect()
    }

    /// Holds a way to the MTU that was found, unless it has become another meanwhile.
    pub fn set_mtu(&mut self, rt: &mut Rt, config: &Config, trial: &Trial) -> Result<()> {
        let Trial { node, to, mtu, mtu_max, .. } = trial;
        let narrow = (mtu < mtu_max).then_some(mtu);
        let way = trial.way.filter(|way| self.ways.get(to) == Some(way) && self.narrow.get(to) != narrow);
        let Some(way) = way else { return Ok(()) };
        peers::open(rt, config, self.tunnel, *to, way, narrow.copied())?;
        tracing::info!("the way to {node} ({to}) carries packets of {mtu} bytes; its device says {mtu_max}");
        self.narrow.remove(to);
        self.narrow.extend(narrow.map(|mtu| (*to, *mtu)));
        Ok(())
    }

    pub fn pod_mtu(&self, config: &Config) -> u32 {
        let wraps = matches!(config.overlay, Overlay::Vxlan | Overlay::Wireguard)
            || self.ways.values().any(|way| matches!(way, Way::Tunnel { .. }));
        let room = if wraps { peers::overhead_bytes(config) } else { 0 };
        let narrowest = self.uplinks.iter().map(|uplink| uplink.mtu).min().unwrap_or_default();
        config.mtu.unwrap_or(narrowest.saturating_sub(room))
    }

    fn tunnel_mtu(&self, config: &Config) -> u32 {
        self.uplinks[0].mtu.saturating_sub(peers::overhead_bytes(config))
    }

    /// What the device of a way takes.
    fn mtu_max(&self, config: &Config, way: Way) -> u32 {
        let is_taken = |uplink: &&Uplink| matches!(way, Way::Direct { device, .. } if device == uplink.device);
        self.uplinks.iter().find(is_taken).map_or(self.tunnel_mtu(config), |uplink| uplink.mtu).min(u16::MAX.into())
    }

    /// Removes the overlay from the calling thread's namespace.
    pub fn end(&mut self, rt: &mut Rt) -> Result<()> {
        *self = Routing { uplinks: self.uplinks.clone(), ..Routing::default() };
        rt.link(peers::DEVICE)?.map_or(Ok(()), |link| rt.delete_link(link.index))?;
        encrypted::remove(rt)
    }
}
