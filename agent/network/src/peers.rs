//! Routes to the pods of other nodes: direct, VXLAN or WireGuard.

use crate::config::{Config, Overlay, Peer};
use crate::pods::PROTOCOL;
use sha2::{Digest as _, Sha256};
use skiff_netlink::route::{Address, Mac, Route, Rt};
use skiff_netlink::{Cidr, Result, octets};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Name prefix of overlay devices.
pub const DEVICES: &str = "skiff.";
/// The overlay's device, VXLAN network and UDP port (IANA's, RFC 7348).
pub const DEVICE: &str = "skiff.vx";
pub(crate) const NETWORK_ID: u32 = 0x5f;
pub const UDP_PORT: u16 = 4789;

/// Per-packet overlay overhead: IP and UDP, then WireGuard's header and tag, or VXLAN's header and Ethernet.
pub fn overhead_bytes(config: &Config) -> u32 {
    let outer_headers = if config.node_ips.first().is_some_and(IpAddr::is_ipv6) { 48 } else { 28 };
    outer_headers + if config.overlay == Overlay::Wireguard { 32 } else { 22 }
}

/// The device and subnet of a node address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Uplink {
    pub device: u32,
    pub subnet: Cidr,
    pub mtu: u32,
}

/// The path to one node's pods of one IP family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerPath {
    Direct { node_ip: IpAddr, device: u32 },
    Tunnel { node_ip: IpAddr, mac: Mac },
    Encrypted { node_ip: IpAddr },
}

impl PeerPath {
    /// The peer's node address.
    pub fn node_ip(self) -> IpAddr {
        let (PeerPath::Direct { node_ip, .. } | PeerPath::Tunnel { node_ip, .. } | PeerPath::Encrypted { node_ip }) =
            self;
        node_ip
    }
}

/// The desired paths by pod CIDR. Skips this node, ranges that overlap its own, and families that it lacks.
pub fn desired_paths(config: &Config, uplinks: &[Uplink], peers: &[Peer]) -> BTreeMap<Cidr, PeerPath> {
    // Machines behind different routers may have the same address. Only WireGuard can tell them apart, by their keys.
    let is_distinct = |peer: &Peer| {
        config.overlay == Overlay::Wireguard || !peer.node_ips.iter().any(|ip| config.node_ips.contains(ip))
    };
    let is_other = |peer: &&Peer| peer.name != config.node && is_distinct(peer);
    let peer_ranges =
        peers.iter().filter(is_other).flat_map(|peer| peer.pod_cidrs.iter().map(move |pod_cidr| (peer, *pod_cidr)));
    peer_ranges
        .filter(|(_, pod_cidr)| own_pods(config, *pod_cidr).is_some_and(|local_range| !local_range.overlaps(pod_cidr)))
        .filter_map(|(peer, pod_cidr)| Some((pod_cidr, peer_path(config.overlay, uplinks, peer, pod_cidr)?)))
        .collect()
}

/// A plain route needs both nodes to have an address of the pods' family; the overlay carries either.
fn peer_path(overlay: Overlay, uplinks: &[Uplink], peer: &Peer, pod_cidr: Cidr) -> Option<PeerPath> {
    let address = |uplink: &Uplink| peer.node_ips.iter().copied().find(|ip| uplink.subnet.is_of_family(*ip));
    if let Some(uplink) = uplinks.iter().find(|uplink| uplink.subnet.is_of_family(pod_cidr.base()))
        && let Some(node_ip) = address(uplink)
        && (overlay == Overlay::Direct || overlay == Overlay::Auto && uplink.subnet.contains(node_ip))
    {
        return Some(PeerPath::Direct { node_ip, device: uplink.device });
    }
    overlay_path(overlay, uplinks, peer)
}

/// The path to a peer through the overlay, if there can be one.
pub(crate) fn overlay_path(overlay: Overlay, uplinks: &[Uplink], peer: &Peer) -> Option<PeerPath> {
    // Each node's overlay listens in its first family only.
    let node_ip =
        *peer.node_ips.first().filter(|ip| uplinks.first().is_some_and(|uplink| uplink.subnet.is_of_family(**ip)))?;
    match overlay {
        Overlay::None => None,
        Overlay::Wireguard => Some(PeerPath::Encrypted { node_ip }),
        _ => Some(PeerPath::Tunnel { node_ip, mac: tunnel_mac(*peer.pod_cidrs.first()?) }),
    }
}

/// This node's pod CIDR in the family of `range`.
pub(crate) fn own_pods(config: &Config, range: Cidr) -> Option<Cidr> {
    config.ranges.iter().map(|ranges| ranges.pods).find(|local_range| local_range.is_of_family(range.base()))
}

/// Derives the overlay device's MAC address from the node's first pod CIDR, so that it need not be published.
pub fn tunnel_mac(pod_cidr: Cidr) -> Mac {
    let mut mac = [0x0e, 0x5c, 0, 0, 0, 0];
    match pod_cidr.base() {
        IpAddr::V4(base) => mac[2..].copy_from_slice(&base.octets()),
        // Subnets of different IPv6 ranges may differ in any bit.
        base => mac[1..].copy_from_slice(&Sha256::digest(octets(base))[..5]),
    }
    mac
}

/// Creates the overlay device if needed, and returns its index.
pub fn tunnel_device(rt: &mut Rt, config: &Config, mtu: u32) -> Result<u32> {
    if let ([node_ip, ..], [first_ranges, ..]) = (&config.node_ips[..], &config.ranges[..]) {
        let existing = rt.link(DEVICE)?;
        let mac = tunnel_mac(first_ranges.pods);
        if existing.as_ref().is_none_or(|link| link.mac != Some(mac) || link.tunnel_source != Some(*node_ip)) {
            existing.map_or(Ok(()), |link| rt.delete_link(link.index))?;
            rt.add_vxlan(DEVICE, NETWORK_ID, UDP_PORT, *node_ip, mac, mtu)?;
        }
    }
    bring_up(rt, config, DEVICE, mtu)
}

/// Brings up an overlay device, with the source addresses that the node uses to reach remote pods.
pub(crate) fn bring_up(rt: &mut Rt, config: &Config, device: &str, mtu: u32) -> Result<u32> {
    let index = rt.link(device)?.map(|link| link.index).unwrap_or_default();
    rt.set_mtu(index, mtu)?;
    rt.set_up(index)?;
    for ranges in &config.ranges {
        rt.add_address(Address::host(index, ranges.pods.base(), libc::RT_SCOPE_UNIVERSE))?;
    }
    Ok(index)
}

/// The overlay next hop, which exists only as a neighbour entry. For IPv6 it must be link-local.
pub(crate) fn gateway(pod_cidr: Cidr) -> IpAddr {
    let link_local: u128 =
        0xfe80 << 112 | tunnel_mac(pod_cidr).into_iter().fold(0, |bits, byte| bits << 8 | u128::from(byte));
    if pod_cidr.base().is_ipv4() { pod_cidr.base() } else { IpAddr::V6(link_local.into()) }
}

pub(crate) fn route(tunnel: u32, pod_cidr: Cidr, peer_path: PeerPath) -> Route {
    match peer_path {
        PeerPath::Direct { node_ip, device } => {
            Route { via: Some(node_ip), ..Route::direct(pod_cidr, device, PROTOCOL) }
        }
        PeerPath::Encrypted { .. } => Route::direct(pod_cidr, tunnel, PROTOCOL),
        PeerPath::Tunnel { .. } => Route {
            via: Some(gateway(pod_cidr)),
            onlink: pod_cidr.base().is_ipv4(),
            ..Route::direct(pod_cidr, tunnel, PROTOCOL)
        },
    }
}

/// Installs a path, replacing any other to that range. `tunnel` is the overlay device. This node sends ICMP errors for
/// packets larger than `mtu`.
pub fn open(
    rt: &mut Rt,
    config: &Config,
    tunnel: u32,
    pod_cidr: Cidr,
    peer_path: PeerPath,
    mtu: Option<u32>,
) -> Result<()> {
    let mut route = Route { mtu, ..route(tunnel, pod_cidr, peer_path) };
    if let PeerPath::Tunnel { node_ip, mac } = peer_path {
        rt.add_forwarding(tunnel, mac, node_ip)?;
        rt.add_neighbour(tunnel, gateway(pod_cidr), mac)?;
    }
    if !matches!(peer_path, PeerPath::Direct { .. }) {
        route.source = own_pods(config, pod_cidr).map(|local_range| local_range.base());
    }
    rt.add_route(&route)
}

/// Removes a path.
pub fn close(rt: &mut Rt, tunnel: u32, pod_cidr: Cidr, peer_path: PeerPath) -> Result<()> {
    rt.delete_route(&route(tunnel, pod_cidr, peer_path))?;
    match peer_path {
        PeerPath::Tunnel { node_ip, mac } if tunnel != 0 => {
            rt.delete_neighbour(tunnel, gateway(pod_cidr))?;
            rt.delete_forwarding(tunnel, mac, node_ip)
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Ranges;

    #[test]
    fn on_link_node_uses_direct_route() {
        let cidrs = |text: &str| Cidr::of_each_family(text).unwrap();
        let ips = |text: &str| text.split(',').map(|ip| ip.parse().unwrap()).collect::<Vec<IpAddr>>();

        let check = |overlay, own: &str, (node_ips, pod_cidrs): (&str, &str), expected: &str| {
            let ranges = cidrs("10.42.1.0/24,fd42:1::/64").into_iter().map(|pods| Ranges {
                pods,
                cluster: pods,
                services: pods,
            });
            let node = "a1".into();
            let ranges = ranges.collect();
            let state_dir = "/nowhere".into();
            let config = Config {
                node,
                ranges,
                node_ips: ips(own),
                external_ips: vec![],
                mtu: None,
                dns_ip: None,
                state_dir,
                overlay,
                extra_cidrs: vec![],
                plugins: false,
            };
            let uplinks: Vec<_> =
                ips(own).iter().map(|ip| Uplink { device: 2, subnet: Cidr::around(*ip, 24), mtu: 1500 }).collect();
            let peer =
                Peer { name: "a2".into(), node_ips: ips(node_ips), pod_cidrs: cidrs(pod_cidrs), ..Peer::default() };
            let describe = |peer_path| match peer_path {
                PeerPath::Direct { node_ip, .. } => format!("by {node_ip}"),
                PeerPath::Tunnel { node_ip, .. } => format!("tunnel to {node_ip}"),
                PeerPath::Encrypted { node_ip } => format!("encrypted to {node_ip}"),
            };

            assert_eq!(
                desired_paths(&config, &uplinks, &[peer]).into_values().map(describe).collect::<Vec<_>>().join(", "),
                expected
            );
        };

        let own = "172.31.0.1,fd31::1";
        let ipv4_only = "10.42.2.0/24";
        let dual_stack = "10.42.2.0/24,fd42:2::/64";
        check(Overlay::Auto, own, ("172.31.0.2", ipv4_only), "by 172.31.0.2");
        check(Overlay::Auto, own, ("192.168.7.7", ipv4_only), "tunnel to 192.168.7.7");
        check(Overlay::Vxlan, own, ("172.31.0.2", ipv4_only), "tunnel to 172.31.0.2");
        check(Overlay::Auto, own, ("172.31.0.2,fd31::2", dual_stack), "by 172.31.0.2, by fd31::2");
        check(Overlay::Auto, own, ("172.31.0.2", dual_stack), "by 172.31.0.2, tunnel to 172.31.0.2");
        check(Overlay::Auto, "fd31::1", ("fd99::2,172.31.0.2", dual_stack), "tunnel to fd99::2, tunnel to fd99::2");
        check(Overlay::Wireguard, own, ("172.31.0.2", ipv4_only), "encrypted to 172.31.0.2");
        check(Overlay::Wireguard, own, ("172.31.0.1", ipv4_only), "encrypted to 172.31.0.1");
        check(Overlay::None, own, ("172.31.0.2", ipv4_only), "");
        assert_ne!(tunnel_mac(cidrs("fd00:42:0:1::/64")[0]), tunnel_mac(cidrs("fd00:43::/64")[0]));

        // Another family first; this node's own address; its own pods.
        check(Overlay::Auto, "fd31::1", ("172.31.0.2,fd99::2", dual_stack), "");
        check(Overlay::Auto, own, ("172.31.0.1", ipv4_only), "");
        check(Overlay::Auto, own, ("172.31.0.9", "10.42.0.0/16"), "");
    }
}
