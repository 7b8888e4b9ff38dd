//! Checks each WireGuard tunnel of a cluster that NAT may divide, and redials a silent peer at its other addresses.
//!
//! The echo requests also keep NAT mappings open, and show the peer this node's new address within a round.
//! A relayed path is checked from end to end, because a relay may respond and still forward nothing.

use crate::config::{Peer, inner_address, tunnel_address};
use crate::encrypted::echo;
pub use crate::encrypted::remotes::Reached;
use crate::encrypted::remotes::relay;
use crate::network::{Inner, Network};
use anyhow::{Context as _, Result};
use skiff_netlink::wireguard::PeerStatus;
use skiff_netlink::{Cidr, netns};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The longest that a round takes.
pub const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// Silent rounds after which a tunnel is down.
const DOWN_AFTER: u32 = 3;
/// Silent rounds before each new handshake. WireGuard itself would wait for 15 s, and try one address only.
const REDIAL_EVERY: u32 = 2;
/// Silent rounds after which the next relay is tried. A dead relay or peer is noticed before that.
const NEXT_RELAY_AFTER: u32 = 2 * DOWN_AFTER;

/// The state of the tunnels, by node name.
#[derive(Debug, Clone, Default)]
pub struct Tunnels(pub BTreeMap<String, Tunnel>);

impl Tunnels {
    /// See [`Peer::relay_turns`].
    pub fn relay_turns(&self) -> BTreeMap<String, u32> {
        let turned = self.0.iter().filter(|(_, tunnel)| tunnel.relay_turn > 0);
        turned.map(|(name, tunnel)| (name.clone(), tunnel.relay_turn)).collect()
    }
}

/// The state of the tunnel to one peer.
#[derive(Debug, Clone, Copy, Default)]
pub struct Tunnel {
    pub is_up: bool,
    /// It ends at the peer's own address, without NAT.
    pub is_on_lan: bool,
    /// The number of responses since it came up.
    pub responses: u32,
    /// See [`Peer::relay_turns`].
    pub relay_turn: u32,
    silent_relayed_rounds: u32,
    silent_rounds: u32,
    redials: usize,
    received_bytes: u64,
    last_working: Option<SocketAddr>,
}

impl Tunnel {
    /// A tunnel that an earlier process reported as working.
    pub fn adopted(is_on_lan: bool) -> Tunnel {
        Tunnel { is_up: true, is_on_lan, ..Tunnel::default() }
    }

    fn record_response(&mut self, status: PeerStatus, peer: &Peer) {
        *self = Tunnel {
            is_up: true,
            is_on_lan: status.endpoint.is_some_and(|endpoint| peer.node_ips.contains(&endpoint.ip())),
            responses: self.responses.saturating_add(1),
            silent_rounds: 0,
            redials: 0,
            received_bytes: status.received_bytes,
            last_working: status.endpoint,
            ..*self
        };
    }

    /// Records a round on the relayed path. `turn` is the higher one of both ends.
    fn record_relayed(&mut self, turn: u32, has_responded: bool) {
        let is_failing = !has_responded && turn == self.relay_turn;
        self.silent_relayed_rounds = if is_failing { self.silent_relayed_rounds + 1 } else { 0 };
        self.relay_turn = turn;

        if self.silent_relayed_rounds >= NEXT_RELAY_AFTER {
            self.relay_turn = turn.saturating_add(1);
            self.silent_relayed_rounds = 0;
        }
    }

    /// Returns the address to redial, if that is due. `endpoints` begins with the one that the peer was set up with.
    fn record_silence(&mut self, status: PeerStatus, endpoints: &[SocketAddr]) -> Option<SocketAddr> {
        self.silent_rounds = self.silent_rounds.wrapping_add(1);
        if self.silent_rounds >= DOWN_AFTER {
            self.is_up = false;
            self.responses = 0;
        }

        // The peer has just dialled this node, and a redial would discard that session.
        let has_received = std::mem::replace(&mut self.received_bytes, status.received_bytes) < status.received_bytes;
        if has_received || !self.silent_rounds.is_multiple_of(REDIAL_EVERY) {
            return None;
        }

        let others = endpoints.iter().copied().filter(|endpoint| Some(*endpoint) != self.last_working);
        let candidates = self.last_working.into_iter().chain(others);
        let endpoint = candidates.cycle().nth(self.redials + usize::from(self.last_working.is_none()))?;
        self.redials = (self.redials + 1) % 60;
        self.received_bytes = 0;
        Some(endpoint)
    }
}

/// The address to probe. COMPAT(0.3): those peers report no tunnels, have no tunnel address and are never relayed.
fn target(peer: &Peer) -> Option<IpAddr> {
    let pods = *peer.pod_cidrs.first()?;
    Some(if peer.reaches.is_some() { tunnel_address(pods) } else { inner_address(pods) })
}

/// The address that takes the same path as a peer's pods.
fn pod_target(peer: &Peer) -> Option<IpAddr> {
    peer.pod_cidrs.first().copied().map(inner_address)
}

/// The peers whose pods are reached through a relay.
fn relayed(Inner { routing, config, .. }: &Inner) -> Vec<&Peer> {
    let mesh = routing.mesh(config);
    mesh.peers.iter().filter(|peer| relay(&config.node, mesh.reached, peer, mesh.peers).is_some()).collect()
}

impl Network {
    /// Whether the overlay is WireGuard, and NAT may separate some nodes.
    pub fn is_spread(&self) -> bool {
        self.inner.lock().routing.is_spread
    }

    /// Chooses relays as an earlier process did, until the first round of checks. Call it before the first
    /// [`Network::set_nodes`].
    pub async fn adopt_tunnels(&self, reached: Reached) -> Result<()> {
        self.with(move |Inner { routing, config, .. }| routing.set_reached(config, reached)).await
    }

    /// Runs one round of checks, and moves the traffic of failed tunnels to relays.
    pub async fn check_tunnels(&self, mut tunnels: Tunnels) -> Result<Tunnels> {
        let prepare = |inner: &mut Inner| {
            let peers = inner.routing.peers.clone().unwrap_or_default();
            Ok((peers, BTreeSet::from_iter(relayed(inner).into_iter().filter_map(pod_target))))
        };
        let (peers, relayed_targets) = self.with(prepare).await?;

        let targets = peers.iter().filter_map(target).collect();
        let (direct, through_relays) =
            tokio::join!(self.silent(tunnel_address, targets), self.silent(inner_address, relayed_targets));
        let silent = &direct? | &through_relays?;

        self.with(move |inner| {
            tunnels.0.retain(|name, _| peers.iter().any(|peer| peer.name == *name));
            apply_round(inner, &mut tunnels, &peers, &silent)?;
            Ok(tunnels)
        })
        .await
    }

    /// The nodes that do not respond through their own tunnel now.
    pub async fn silent_tunnels(&self) -> Result<Vec<String>> {
        let peers = self.with(|inner| Ok(inner.routing.peers.clone().unwrap_or_default())).await?;
        let names: BTreeMap<_, _> =
            peers.iter().filter_map(|peer| Some((tunnel_address(*peer.pod_cidrs.first()?), &peer.name))).collect();

        let targets = names.keys().copied().collect();
        let silent = self.silent(tunnel_address, targets).await?;
        Ok(silent.iter().map(|address| names[address].clone()).collect())
    }

    /// Returns the targets that do not respond to the `source` in this node's pod range.
    async fn silent(&self, source: fn(Cidr) -> IpAddr, targets: BTreeSet<IpAddr>) -> Result<BTreeSet<IpAddr>> {
        if targets.is_empty() {
            return Ok(targets);
        }

        let (namespace, pods) =
            self.with(|inner| Ok((inner.namespace.try_clone()?, inner.config.ranges[0].pods))).await?;
        let probe = move || netns::inside_file(&namespace, || echo::silent(source(pods), targets, ROUND_TIMEOUT));
        tokio::task::spawn_blocking(probe).await??.context("probe the tunnels to other nodes")
    }

    /// Sends a working tunnel's packets to the peer's own address from now on.
    pub async fn move_tunnel_to_lan(&self, peer: Peer) -> Result<()> {
        self.with(move |Inner { routing, config, .. }| {
            let endpoint = peer.node_ips.first().and_then(|ip| routing.mesh(config).endpoint_at(*ip));
            match (&mut routing.encrypted, peer.key, endpoint) {
                (Some(device), Some(key), Some(endpoint)) => device.set_endpoint(key, endpoint),
                _ => Ok(()),
            }
        })
        .await
    }
}

fn apply_round(inner: &mut Inner, tunnels: &mut Tunnels, peers: &[Peer], silent: &BTreeSet<IpAddr>) -> Result<()> {
    let relayed: BTreeSet<_> = relayed(inner).into_iter().map(|peer| peer.name.clone()).collect();
    let Inner { routing, config, .. } = inner;
    // Encryption may have been turned off during the round.
    let Some(device) = &mut routing.encrypted else { return Ok(()) };
    let statuses = device.statuses()?;

    for peer in peers {
        let tunnel = tunnels.0.entry(peer.name.clone()).or_default();
        let was_up = tunnel.is_up;
        let status = peer.key.and_then(|key| statuses.get(&key)).copied().unwrap_or_default();

        if target(peer).is_some_and(|address| !silent.contains(&address)) {
            tunnel.record_response(status, peer);
        } else if let Some(endpoint) = tunnel.record_silence(status, &routing.mesh(config).endpoints(peer))
            && let (Some(device), Some(key)) = (&mut routing.encrypted, peer.key)
        {
            device.redial(key, endpoint)?;
        }

        if relayed.contains(&peer.name) {
            let turn = routing.mesh(config).reached.relay_turn(&config.node, peer);
            tunnel.record_relayed(turn, pod_target(peer).is_some_and(|address| !silent.contains(&address)));
        } else {
            tunnel.record_relayed(0, true);
        }

        match (was_up, tunnel.is_up, status.endpoint) {
            (false, true, Some(endpoint)) => tracing::info!("the tunnel to node {} is up, at {endpoint}", peer.name),
            (true, false, _) => tracing::info!("the tunnel to node {} is down", peer.name),
            _ => {}
        }
    }

    let reached = tunnels.0.iter().filter(|(_, tunnel)| tunnel.is_up).map(|(name, _)| name.clone());
    routing.set_reached(config, Reached { peers: reached.collect(), relay_turns: tunnels.relay_turns() })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In each round the peer responds from port 9 (`r`), is silent (`.`), or is silent but has sent a handshake (`h`).
    /// The results are the ports redialled in each round, and whether the tunnel is up at the end.
    #[test]
    fn silent_peer_is_redialled_at_each_address_in_turn() {
        let at = |port| SocketAddr::from(([192, 0, 2, 1], port));

        for (rounds, ports, expected_redials, is_up) in [
            ("......", &[1, 2][..], "-2-1-2", false),
            ("r..", &[1, 2], "--9", true),
            ("r......", &[1, 2], "--9-1-2", false),
            ("r.h..", &[1], "----9", false),
            ("r...r", &[1], "--9--", true),
            ("....", &[], "----", false),
        ] {
            let endpoints: Vec<_> = ports.iter().copied().map(at).collect();
            let mut tunnel = Tunnel::default();
            let mut status = PeerStatus { endpoint: Some(at(9)), received_bytes: 0 };
            let mut redials = String::new();

            for round in rounds.chars() {
                status.received_bytes += u64::from(round != '.');
                let redial = if round == 'r' {
                    tunnel.record_response(status, &Peer::default());
                    None
                } else {
                    tunnel.record_silence(status, &endpoints)
                };
                status.received_bytes *= u64::from(redial.is_none());
                redials += &redial.map_or("-".into(), |endpoint| endpoint.port().to_string());
            }

            assert_eq!((redials.as_str(), tunnel.is_up), (expected_redials, is_up), "{rounds}");
        }
    }
}
