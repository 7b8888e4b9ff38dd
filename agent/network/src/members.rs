//! The nftables table `skiff-members`, which closes the pod network to machines that are no nodes. It outlives the
//! agent, and is written before the VXLAN device or a route to a new peer exists.
//!
//! ```text
//! input:        Skiff's VXLAN, unless it comes straight from a member            drop
//! forward:      Skiff's VXLAN, if this node might give it a member's address     drop
//! prerouting:   a new connection to a pod or cluster IP, from no member or pod   drop
//! postrouting:  from this node to a pod, on a direct route                       source: the node's address
//! ```
//!
//! On a machine with a public or an external address, Ceph's ports are closed in the same way.
//!
//! VXLAN has no authentication (RFC 7348, 7), so a member is known by its source address only.

use crate::config::{Config, Overlay, Protocol, Ranges};
use crate::routing::Routing;
use crate::rules::ServiceState;
use crate::values::Values;
use crate::{layout, peers, pods};
use anyhow::Result;
use skiff_netlink::nft::{Batch, Chain, Expr, Family, Hook, Kind, Load, Nft, REG_1, Table, Verdict};
use skiff_netlink::{Cidr, octets};
use skiff_storage::replicated::{MONITOR_PORT, OSD_PORTS};
use skiff_types::cidr::is_public;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub const TABLE: &str = "skiff-members";
/// The set of the sources whose connections to pods or cluster IPs were dropped, and how long it keeps one.
const OUTSIDERS: &str = "outsiders";
const OUTSIDER_SECONDS: u32 = 600;
const FAMILIES: [Family; 2] = [Family::Ipv4, Family::Ipv6];

/// A node's part in replicated storage.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum StorageRole {
    None,
    Client,
    /// It also runs a monitor or an OSD.
    Server,
}

/// Maintains the table.
#[derive(Debug)]
pub struct MemberFilter {
    /// `None` without nftables, or if other software carries the traffic between nodes.
    nft: Option<Nft>,
    /// Further sources that count as members.
    pub admitted: Vec<Cidr>,
    pub storage: StorageRole,
    /// The cluster IPs from added ServiceCIDRs, whose ranges a node does not know, and the number of uses of each.
    further_ips: BTreeMap<IpAddr, isize>,
    state: State,
}

#[derive(Debug, PartialEq)]
enum State {
    /// The table of an earlier process stays until the nodes are known.
    Inherited,
    Outdated,
    Written(Contents),
}

#[derive(Debug, PartialEq)]
struct Contents {
    machines: Vec<Cidr>,
    remote_pods: Vec<Cidr>,
    /// The destinations that only members and pods may reach.
    closed: Vec<Cidr>,
    uplinks: BTreeSet<u32>,
    storage: StorageRole,
}

impl MemberFilter {
    /// Opens it in the calling thread's namespace.
    pub fn open(config: &Config) -> Result<MemberFilter> {
        let nft = Nft::open_if_supported()?;
        let mut filter = MemberFilter {
            nft,
            admitted: Vec::new(),
            storage: StorageRole::None,
            further_ips: BTreeMap::new(),
            state: State::Inherited,
        };
        if matches!(config.overlay, Overlay::Direct | Overlay::None) {
            filter.remove()?;
        }

        let Some(nft) = &mut filter.nft else { return Ok(filter) };
        for family in families(config) {
            if !nft.has_table(family, TABLE)? {
                filter.state = State::Outdated;
            }
        }
        Ok(filter)
    }

    /// Makes the next [`MemberFilter::sync`] replace the table. False if there is none to maintain.
    pub fn invalidate(&mut self) -> bool {
        self.state = State::Outdated;
        self.nft.is_some()
    }

    /// Records a change of the Services. Returns true if the table needs a [`MemberFilter::sync`].
    pub fn follow_services(&mut self, config: &Config, before: &ServiceState, after: &ServiceState) -> bool {
        let mut changes = before.cluster_ip_changes(after);
        changes.retain(|ip, change| *change != 0 && !config.ranges.iter().any(|ranges| ranges.services.contains(*ip)));

        for (ip, change) in &changes {
            let uses = self.further_ips.remove(ip).unwrap_or(0) + change;
            if uses > 0 {
                self.further_ips.insert(*ip, uses);
            }
        }
        !changes.is_empty()
    }

    /// Replaces the table if its contents have changed, in one transaction per family.
    pub fn sync(&mut self, config: &Config, routing: &Routing) -> Result<()> {
        let Some(nft) = &mut self.nft else { return Ok(()) };
        if self.state == State::Inherited && routing.peers.is_none() {
            return Ok(());
        }

        let ranges = config.ranges.iter().flat_map(|ranges| [config.cluster(*ranges), vec![ranges.services]].concat());
        let contents = Contents {
            machines: [routing.peer_addresses(), self.admitted.clone()].concat(),
            remote_pods: routing.peer_ranges(),
            closed: ranges.chain(self.further_ips.keys().copied().map(Cidr::host)).collect(),
            uplinks: routing.uplinks.iter().map(|uplink| uplink.device).collect(),
            // After a boot, Ceph must not depend on a server that lists the nodes.
            storage: if routing.peers.is_some() { self.storage } else { StorageRole::None },
        };
        if matches!(&self.state, State::Written(written) if *written == contents) {
            return Ok(());
        }

        self.state = State::Outdated;
        for family in FAMILIES {
            if families(config).contains(&family) {
                nft.commit("create the nftables table skiff-members", batch(family, config, &contents))?;
            } else if nft.has_table(family, TABLE)? {
                nft.drop_table(family, TABLE)?;
            }
        }
        self.state = State::Written(contents);
        Ok(())
    }

    /// The sources whose connections to pods or cluster IPs the table has recently dropped.
    pub fn outsiders(&mut self, config: &Config) -> Result<Vec<IpAddr>> {
        let (Some(nft), State::Written(contents)) = (&mut self.nft, &self.state) else { return Ok(Vec::new()) };

        let mut sources = Vec::new();
        for ranges in &config.ranges {
            let set = nft.set(&Table::new(Family::of(ranges.pods.base()), TABLE), OUTSIDERS)?;
            sources.extend(set.elements.into_iter().filter_map(|element| match <[u8; 4]>::try_from(element.key) {
                Ok(octets) => Some(IpAddr::from(octets)),
                Err(key) => <[u8; 16]>::try_from(key).ok().map(IpAddr::from),
            }));
        }

        // A pod of a node that this one does not know yet is no outsider.
        sources.retain(|ip| !contents.closed.iter().any(|range| range.contains(*ip)));
        Ok(sources)
    }

    /// Removes the table for good.
    pub fn remove(&mut self) -> Result<()> {
        let Some(mut nft) = self.nft.take() else { return Ok(()) };
        for family in FAMILIES {
            if nft.has_table(family, TABLE)? {
                nft.drop_table(family, TABLE)?;
            }
        }
        Ok(())
    }
}

/// The families of the pods and of the tunnel.
fn families(config: &Config) -> BTreeSet<Family> {
    config.ranges.iter().map(|ranges| ranges.pods.base()).chain([config.node_ips[0]]).map(Family::of).collect()
}

fn batch(family: Family, config: &Config, contents: &Contents) -> Batch {
    let mut batch = Batch::new(family, TABLE);
    batch.add_table();
    batch.delete_table();
    batch.add_table();

    if config.overlay != Overlay::Wireguard {
        close_tunnel(&mut batch, config, contents);
    }
    if let Some(ranges) = config.ranges.iter().find(|ranges| family.has(ranges.pods.base())) {
        close_routes(&mut batch, config, contents);
        if config.overlay == Overlay::Auto {
            send_as_member(&mut batch, config, *ranges);
        }
    }

    let is_exposed = is_public(config.node_ips[0]) || !config.external_ips.is_empty();
    if is_exposed && contents.storage != StorageRole::None && family.has(config.node_ips[0]) {
        close_storage(&mut batch, config.node_ips[0], contents);
    }
    batch
}

fn close_storage(batch: &mut Batch, node_ip: IpAddr, contents: &Contents) {
    const INPUT: &str = "storage-input";
    const SOURCE: &str = "storage-source";
    const STORAGE: &str = "storage";
    add_hook(batch, INPUT, Kind::Filter, 1, -160);
    add_hook(batch, SOURCE, Kind::Nat, 4, 98);
    batch.add_chain(&Chain { name: STORAGE.into(), hook: None });

    // A machine with several addresses must connect from the one that the others know.
    let as_member = [
        Expr::Load(Load::SourceKind, REG_1),
        Expr::Equal(REG_1, u32::from(libc::RTN_LOCAL).to_ne_bytes().to_vec()),
        Expr::Put(REG_1, octets(node_ip)),
        Expr::MasqueradeAs { address: REG_1 },
    ];
    for ports in [MONITOR_PORT..=MONITOR_PORT, OSD_PORTS] {
        let to_ceph = [
            Expr::Load(Load::Protocol, REG_1),
            Expr::Equal(REG_1, vec![Protocol::Tcp.number()]),
            Expr::Load(Load::DestinationPort, REG_1),
            Expr::Between(REG_1, ports.start().to_be_bytes().to_vec(), ports.end().to_be_bytes().to_vec()),
        ];
        if contents.storage == StorageRole::Server {
            add_rule(batch, INPUT, &[&to_ceph], Verdict::Goto(STORAGE.into()));
        }

        // A pod's connection would be masqueraded, and pass for a node's.
        let from_pod = Expr::name_starts_with(Load::InputName, pods::DEVICES);
        for action in [[from_pod, vec![Expr::Verdict(Verdict::Drop)]].concat(), as_member.to_vec()] {
            if let Some(to_member) = among(batch, Load::Destination, &contents.machines) {
                batch.add_rule(SOURCE, &[&to_ceph[..], &to_member, &action].concat());
            }
        }
    }

    add_rule(batch, STORAGE, &[&Expr::any_bit(Load::ConnectionState, layout::ESTABLISHED_OR_RELATED)], Verdict::Accept);
    add_rule(batch, STORAGE, &[&Expr::name_starts_with(Load::InputName, "lo\0")], Verdict::Accept);
    if let Some(from_member) = among(batch, Load::Source, &contents.machines) {
        add_rule(batch, STORAGE, &[&from_member], Verdict::Accept);
    }
    add_rule(batch, STORAGE, &[], Verdict::Drop);
}

fn close_tunnel(batch: &mut Batch, config: &Config, contents: &Contents) {
    const TUNNEL: &str = "tunnel";
    add_hook(batch, "input", Kind::Filter, 1, -160);
    add_hook(batch, "forward", Kind::Filter, 2, -160);
    batch.add_chain(&Chain { name: TUNNEL.into(), hook: None });

    // Other software may use the port with another network identifier. Conntrack has reassembled any fragments.
    let is_ours = [
        Expr::Load(Load::Protocol, REG_1),
        Expr::Equal(REG_1, vec![Protocol::Udp.number()]),
        Expr::Load(Load::DestinationPort, REG_1),
        Expr::Equal(REG_1, peers::UDP_PORT.to_be_bytes().to_vec()),
        Expr::Load(Load::VxlanNetwork, REG_1),
        Expr::Equal(REG_1, peers::NETWORK_ID.to_be_bytes()[1..].to_vec()),
    ];
    let translated = Expr::any_bit(Load::ConnectionStatus, layout::STATUS_DNAT);
    for chain in ["input", "forward"] {
        add_rule(batch, chain, &[&is_ours, &translated], Verdict::Drop);
    }

    // Packets between pods keep their source, so pods may run a cluster of their own.
    for ranges in &config.ranges {
        let cluster = config.cluster(*ranges);
        let [from_pod, to_pod] = [Load::Source, Load::Destination].map(|field| among(batch, field, &cluster));
        if let Some((from_pod, to_pod)) = from_pod.zip(to_pod) {
            add_rule(batch, "forward", &[&is_ours, &from_pod, &to_pod], Verdict::Accept);
        }
    }
    for chain in ["input", "forward"] {
        add_rule(batch, chain, &[&is_ours], Verdict::Goto(TUNNEL.into()));
    }

    add_rule(batch, TUNNEL, &[&Expr::name_starts_with(Load::InputName, pods::DEVICES)], Verdict::Drop);
    if let Some(from_member) = among(batch, Load::Source, &contents.machines) {
        add_rule(batch, TUNNEL, &[&from_member], Verdict::Accept);
    }
    add_rule(batch, TUNNEL, &[], Verdict::Drop);
}

fn close_routes(batch: &mut Batch, config: &Config, contents: &Contents) {
    const PREROUTING: &str = "prerouting";
    const ROUTED: &str = "routed";
    // After conntrack and before NAT, so a published port still has its outside address.
    add_hook(batch, PREROUTING, Kind::Filter, 0, -160);
    batch.add_chain(&Chain { name: ROUTED.into(), hook: None });

    let established = Expr::any_bit(Load::ConnectionState, layout::ESTABLISHED_OR_RELATED);
    add_rule(batch, PREROUTING, &[&established], Verdict::Accept);
    if let Some(to_cluster) = among(batch, Load::Destination, &contents.closed) {
        add_rule(batch, PREROUTING, &[&to_cluster], Verdict::Goto(ROUTED.into()));
    }

    // The overlay's device has the same name prefix as those of pods.
    for device in [pods::DEVICES, "lo\0"] {
        add_rule(batch, ROUTED, &[&Expr::name_starts_with(Load::InputName, device)], Verdict::Accept);
    }
    if config.plugins {
        // Any other device may be a plugin's.
        let mut elsewhere = Vec::new();
        for uplink in &contents.uplinks {
            elsewhere
                .extend([Expr::Load(Load::InputIndex, REG_1), Expr::NotEqual(REG_1, uplink.to_ne_bytes().to_vec())]);
        }
        add_rule(batch, ROUTED, &[&elsewhere], Verdict::Accept);
    }

    for sources in [&contents.remote_pods, &contents.machines] {
        if let Some(from_member) = among(batch, Load::Source, sources) {
            add_rule(batch, ROUTED, &[&from_member], Verdict::Accept);
        }
    }

    // It has a rule of its own, because it does not match while the set is full.
    let remember = Expr::Remember { set: OUTSIDERS.into(), from: REG_1, seconds: OUTSIDER_SECONDS };
    batch.add_dynamic_set(OUTSIDERS);
    batch.add_rule(ROUTED, &[Expr::Load(Load::Source, REG_1), remember]);
    add_rule(batch, ROUTED, &[], Verdict::Drop);
}

/// On a machine with several addresses, the kernel or a program may choose a source that the peers do not know.
fn send_as_member(batch: &mut Batch, config: &Config, ranges: Ranges) {
    const SOURCE: &str = "source";
    let Some(node_ip) = config.node_ips.iter().find(|ip| ranges.pods.is_of_family(**ip)) else { return };
    // Before the table `skiff` masquerades.
    add_hook(batch, SOURCE, Kind::Nat, 4, 99);
    add_rule(batch, SOURCE, &[&Expr::name_starts_with(Load::OutputName, pods::DEVICES)], Verdict::Return);
    add_rule(batch, SOURCE, &[&Expr::within(Load::Destination, ranges.pods, true)], Verdict::Return);

    let mut from_other_address = Expr::within(Load::Source, ranges.pods, false);
    from_other_address.extend([
        Expr::Load(Load::Source, REG_1),
        Expr::NotEqual(REG_1, octets(*node_ip)),
        Expr::Load(Load::SourceKind, REG_1),
        Expr::Equal(REG_1, u32::from(libc::RTN_LOCAL).to_ne_bytes().to_vec()),
    ]);
    let translate = [Expr::Put(REG_1, octets(*node_ip)), Expr::MasqueradeAs { address: REG_1 }];

    for condition in [Expr::any_bit(Load::Mark, layout::MARK), from_other_address] {
        if let Some(to_pod) = among(batch, Load::Destination, &config.cluster(ranges)) {
            batch.add_rule(SOURCE, &[&to_pod[..], &condition, &translate].concat());
        }
    }
}

/// Matches an address in `ranges`, for one rule. `None` if none of them has the batch's family.
fn among(batch: &mut Batch, field: Load, ranges: &[Cidr]) -> Option<Vec<Expr>> {
    let family = batch.family();
    let addresses = Values::addresses(family, ranges.iter().copied());
    (!addresses.is_empty()).then(|| addresses.matcher(batch, field, family.address()))
}

fn add_hook(batch: &mut Batch, name: &str, kind: Kind, number: u32, priority: i32) {
    batch.add_chain(&Chain {
        name: name.into(),
        hook: Some(Hook { kind, number, priority, device: None, drop: false }),
    });
}

fn add_rule(batch: &mut Batch, chain: &str, conditions: &[&[Expr]], verdict: Verdict) {
    batch.add_rule(chain, &[conditions.concat(), vec![Expr::Verdict(verdict)]].concat());
}
