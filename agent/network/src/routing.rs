//! The ways to other nodes as the kernel has them: opened and closed as nodes come and go, each as wide as it was found to be.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result};
use skiff_netlink::Cidr;
use skiff_netlink::route::{Neighbour, Route, Rt};
use skiff_netlink::wireguard::Key;

use crate::config::{Config, Overlay, Peer};
use crate::encrypted::{self, Encrypted};
use crate::observed::{Observed, Repairs};
use crate::peers::{self, Uplink, Way};
use crate::pods::PROTOCOL;
use crate::probe::Trial;

/// The state of a peer on the same subnet that its direct route does not reach (see `fallback`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detour {
    /// Only the address of the peer's VXLAN device is routed through the tunnel.
    Testing,
    /// Its whole pod range is.
    Tunnelled,
}

/// A private key that debug output does not show.
struct Private(Key);

impl std::fmt::Debug for Private {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(private key)")
    }
}

#[derive(Debug, Default)]
pub struct Routing {
    pub encrypted: Option<Encrypted>,
    uplinks: Vec<Uplink>,
    /// The overlay's device; 0 while there is none.
    pub tunnel: u32,
    /// For a WireGuard device that has to be created again.
    key: Option<Private>,
    /// None until the servers have named them.
    pub peers: Option<Arc<[Peer]>>,
    pub detours: BTreeMap<Cidr, Detour>,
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
        // The machine behind a WireGuard route is not known until the first list of nodes.
        let observed = Observed::read(rt)?;
        let unknown = Cidr::around(config.node_ips[0], 0).base();
        for route in observed.routes.values().flatten().filter(|route| route.protocol == PROTOCOL) {
            let way = match (route.via, route.device, route.device == Some(routing.tunnel)) {
                (None, _, true) => Way::Encrypted { node_ip: unknown },
                (Some(_), _, true) => match inherited_tunnel(&observed, route) {
                    Some(way) => way,
                    None => continue,
                },
                (Some(node_ip), Some(device), _) => Way::Direct { node_ip, device },
                _ => continue,
            };
            if matches!(way, Way::Tunnel { .. }) {
                routing.detours.insert(route.to, Detour::Tunnelled);
            }
            routing.ways.insert(route.to, way);
            routing.narrow.extend(route.mtu.map(|mtu| (route.to, mtu)));
        }
        Ok(routing)
    }

    pub fn set_nodes(&mut self, rt: &mut Rt, config: &Config, peers: Arc<[Peer]>) -> Result<()> {
        let mut wanted = peers::ways(config, &self.uplinks, &peers);
        self.add_detours(config, &peers, &mut wanted);
        // What one node says of itself must not cost the ways to the others.
        let mut outcome = self.encrypted.as_mut().map_or(Ok(()), |device| device.set_peers(config, &peers, &wanted));
        self.peers = Some(peers);
        if wanted.values().any(|way| matches!(way, Way::Tunnel { .. })) {
            let before = self.tunnel;
            self.tunnel = peers::tunnel_device(rt, config, self.tunnel_mtu(config))?;
            // A new device has no routes yet.
            self.ways.retain(|_, way| self.tunnel == before || !matches!(way, Way::Tunnel { .. }));
        }
        // A way that changes is replaced, not closed first: no packet finds none.
        let stale: Vec<_> =
            self.ways.iter().filter(|(to, _)| !wanted.contains_key(to)).map(|(to, way)| (*to, *way)).collect();
        for (to, way) in stale {
            peers::close(rt, self.tunnel, to, way)?;
            self.ways.remove(&to);
            self.narrow.remove(&to);
            // Another route through the tunnel to that node has lost the entries that the two shared.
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

    /// Applies the detours to the direct routes among `ways`, and forgets the others.
    fn add_detours(&mut self, config: &Config, peers: &[Peer], ways: &mut BTreeMap<Cidr, Way>) {
        self.detours.retain(|to, detour| {
            let is_direct = config.overlay == Overlay::Auto && matches!(ways.get(to), Some(Way::Direct { .. }));
            let peer = peers.iter().filter(|_| is_direct).find(|peer| peer.pod_cidrs.contains(to));
            let tunnel = peer.and_then(|peer| peers::overlay_way(config.overlay, &self.uplinks, peer));
            let through = if *detour == Detour::Testing { Cidr::host(to.base()) } else { *to };
            ways.extend(tunnel.map(|way| (through, way)));
            tunnel.is_some()
        });
    }

    /// Applies the known peers again, after the detours or the uplinks have changed.
    pub fn refresh(&mut self, rt: &mut Rt, config: &Config) -> Result<()> {
        self.peers.clone().map_or(Ok(()), |peers| self.set_nodes(rt, config, peers))
    }

    pub fn set_key(&mut self, private: Key) -> Result<()> {
        self.key = Some(Private(private));
        self.encrypted.as_mut().context("the overlay is not encrypted")?.set_key(private)
    }

    pub fn set_uplinks(&mut self, rt: &mut Rt, config: &Config, uplinks: &[Uplink]) -> Result<()> {
        self.uplinks = uplinks.to_vec();
        self.refresh(rt, config)
    }

    /// Restores the overlay's device. Returns true if it had to.
    pub fn repair_device(&mut self, rt: &mut Rt, config: &Config, observed: &Observed, repairs: &mut Repairs) -> bool {
        let link = observed.links.get(&self.tunnel);
        let has_addresses = config.ranges.iter().all(|ranges| observed.has_address(self.tunnel, ranges.pods.base()));
        let is_encrypted = config.overlay == Overlay::Wireguard;
        let has_mac = is_encrypted || link.and_then(|link| link.mac) == Some(peers::tunnel_mac(config.ranges[0].pods));
        let is_needed = is_encrypted || self.ways.values().any(|way| matches!(way, Way::Tunnel { .. }));
        let mtu = self.tunnel_mtu(config);
        if !is_needed || link.is_some_and(|link| link.up && link.mtu == mtu) && has_addresses && has_mac {
            return false;
        }
        let (name, restored) = match (is_encrypted, link) {
            (false, _) => (peers::DEVICE, peers::tunnel_device(rt, config, mtu).map_err(Into::into)),
            (true, Some(_)) => {
                (encrypted::DEVICE, peers::bring_up(rt, config, encrypted::DEVICE, mtu).map_err(Into::into))
            }
            (true, None) => (encrypted::DEVICE, self.restart_encryption(rt, config)),
        };
        repairs.note(format!("device {name}"), restored.map(|index| self.tunnel = index));
        true
    }

    fn restart_encryption(&mut self, rt: &mut Rt, config: &Config) -> Result<u32> {
        // The userspace implementation must release its port first.
        self.encrypted = None;
        let device = self.encrypted.insert(Encrypted::start(rt, config)?);
        self.key.as_ref().map_or(Ok(()), |key| device.set_key(key.0))?;
        device.set_peers(config, self.peers.as_deref().unwrap_or_default(), &self.ways)?;
        Ok(peers::bring_up(rt, config, encrypted::DEVICE, self.tunnel_mtu(config))?)
    }

    /// Restores the routes to other nodes, with their neighbour and forwarding entries.
    pub fn repair_routes(&self, rt: &mut Rt, config: &Config, observed: &Observed, repairs: &mut Repairs) {
        for (&to, &way) in &self.ways {
            let (route, device) = (peers::route(self.tunnel, to, way), self.tunnel);
            let has_entries = match way {
                Way::Tunnel { node_ip, mac } => {
                    observed.neighbours.contains(&Neighbour { device, ip: peers::gateway(to), mac })
                        && observed.forwardings.contains(&Neighbour { device, ip: node_ip, mac })
                }
                _ => true,
            };
            // A link that is down takes no routes. Its return is another notification.
            if !(has_entries && observed.has_route(&route)) && route.device.is_some_and(|index| observed.is_up(index)) {
                let mtu = self.narrow.get(&to).copied().filter(|mtu| *mtu < self.mtu_max(config, way));
                repairs.note(format!("route to {to}"), peers::open(rt, config, self.tunnel, to, way, mtu));
            }
        }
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
        let others = self
            .peers
            .as_deref()
            .unwrap_or_default()
            .iter()
            .filter(|peer| peer.name != config.node && config.overlay != Overlay::None);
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
            || self.ways.iter().any(|(to, way)| matches!(way, Way::Tunnel { .. }) && to.size() > 1);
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

/// The tunnel behind a route that an earlier process left, from the kernel's neighbour and forwarding entries.
fn inherited_tunnel(observed: &Observed, route: &Route) -> Option<Way> {
    let on_device = |entry: &&Neighbour| Some(entry.device) == route.device;
    let mac = observed.neighbours.iter().filter(on_device).find(|entry| Some(entry.ip) == route.via)?.mac;
    let node_ip = observed.forwardings.iter().filter(on_device).find(|entry| entry.mac == mac)?.ip;
    Some(Way::Tunnel { node_ip, mac })
}
