//! The nftables table that sets a packet mark on cluster traffic, which Skiff's rules in the host firewall then accept.
//! These chains change no verdict; those of `denials`, in the same table, do.
//!
//! ```text
//! input:    from a member: ICMP, or to one of Skiff's ports
//!           across NAT: to WireGuard's port from anywhere
//!           from a local pod; from any pod to the node's address in its pod range
//! forward:  from a local pod
//!           to a local pod from a pod or a member
//!           to a pod after DNAT (Services, NodePorts, hostPorts)
//!           to or from a pod on an established connection
//!           across NAT: from one WireGuard peer to another
//! ```

use super::denials::Enforcement;
use super::placement::{Hook, MARK};
use crate::config::Protocol;
use crate::{encrypted, layout, pods};
use anyhow::Result;
use skiff_netlink::nft::{self, Batch, Chain, Data, Expr, Family, Kind, Load, Nft, REG_1};
use skiff_netlink::{Cidr, octets};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

const MEMBERS: &str = "members";
/// Before the filter chains of iptables (0) and firewalld (10), and after mangle (-150), which may overwrite the mark.
const PRIORITY: i32 = -90;
const FAMILIES: [Family; 2] = [Family::Ipv4, Family::Ipv6];

/// The traffic that the host's firewall must accept.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Traffic {
    /// One for each address family of pods.
    pub pods: Vec<PodTraffic>,
    /// The addresses of the cluster's nodes and servers.
    pub members: BTreeSet<IpAddr>,
    /// Open to members.
    pub ports: BTreeSet<(Protocol, u16)>,
    /// WireGuard peers may come from any address, and this node may relay for them.
    pub crosses_nat: bool,
    /// The kernel removes the table when this process exits.
    pub is_temporary: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodTraffic {
    pub own: Cidr,
    pub cluster: Vec<Cidr>,
    /// Local pods can be recognised by the names of their devices; with CNI plugins they cannot.
    pub by_device: bool,
}

impl Traffic {
    pub fn hooks(&self) -> Vec<Hook> {
        let input = (!self.pods.is_empty() || !self.members.is_empty()).then_some(Hook::Input);
        input.into_iter().chain((!self.pods.is_empty()).then_some(Hook::Forward)).collect()
    }

    pub fn families(&self) -> BTreeSet<Family> {
        self.sources().into_iter().map(|source| Family::of(source.base())).collect()
    }

    /// The pod ranges and the members.
    pub fn sources(&self) -> BTreeSet<Cidr> {
        let pods = self.pods.iter().flat_map(|pods| pods.cluster.iter().copied());
        pods.chain(self.members.iter().map(|ip| Cidr::host(*ip))).collect()
    }
}

/// The default means that there is no table.
#[derive(Debug, Default, PartialEq)]
pub struct Contents {
    pub traffic: Traffic,
    pub denials: BTreeMap<Family, Enforcement>,
}

/// Replaces the table of each family that has contents, and removes the others.
pub fn write(nft: &mut Nft, table: &str, Contents { traffic, denials }: &Contents) -> Result<()> {
    for family in FAMILIES {
        if traffic.families().contains(&family) || denials.contains_key(&family) {
            let mut batch = batch(family, table, traffic);
            if let Some(denials) = denials.get(&family) {
                denials.write(&mut batch);
            }
            nft.commit(&format!("the nftables table {table}"), batch)?;
        } else if nft.has_table(family, table)? {
            let mut batch = Batch::new(family, table);
            batch.delete_table();
            nft.commit(&format!("the nftables table {table}"), batch)?;
        }
    }
    Ok(())
}

pub fn exists(nft: &mut Nft, table: &str) -> Result<bool> {
    Ok(nft.has_table(Family::Ipv4, table)? || nft.has_table(Family::Ipv6, table)?)
}

pub fn remove(nft: &mut Nft, table: &str) -> Result<()> {
    write(nft, table, &Contents::default())
}

fn batch(family: Family, table: &str, traffic: &Traffic) -> Batch {
    let mut batch = Batch::new(family, table);
    let add_table = if traffic.is_temporary { Batch::add_owned_table } else { Batch::add_table };
    add_table(&mut batch);
    batch.delete_table();
    add_table(&mut batch);

    batch.add_map(&layout::set(MEMBERS, &[family.address()]));
    let members = traffic.members.iter().filter(|ip| family.has(**ip));
    batch.add_elements(MEMBERS, &members.map(|ip| (octets(*ip), Data::None)).collect::<Vec<_>>());

    let name = |hook: Hook| hook.chain().to_lowercase();
    for hook in traffic.hooks() {
        let base_hook =
            nft::Hook { kind: Kind::Filter, number: hook as u32, priority: PRIORITY, device: None, drop: false };
        batch.add_chain(&Chain { name: name(hook), hook: Some(base_hook) });
    }

    let mut mark = |hook, conditions: &[&[Expr]]| {
        batch.add_rule(&name(hook), &[conditions.concat(), Expr::add_to_mark(MARK)].concat());
    };
    let from_member = [Expr::Load(Load::Source, REG_1), Expr::InSet(MEMBERS.into(), REG_1)];
    if !traffic.members.is_empty() {
        // Required by path MTU discovery, and by the probes that distinguish a dead node from a blocked path.
        let icmp = if family == Family::Ipv4 { libc::IPPROTO_ICMP } else { libc::IPPROTO_ICMPV6 };
        mark(Hook::Input, &[&[Expr::Load(Load::Protocol, REG_1), Expr::Equal(REG_1, vec![icmp as u8])], &from_member]);
    }

    let to_port = |protocol: Protocol, port: u16| {
        [
            Expr::Load(Load::Protocol, REG_1),
            Expr::Equal(REG_1, vec![protocol.number()]),
            Expr::Load(Load::DestinationPort, REG_1),
            Expr::Equal(REG_1, port.to_be_bytes().to_vec()),
        ]
    };
    for (protocol, port) in &traffic.ports {
        mark(Hook::Input, &[&to_port(*protocol, *port), &from_member]);
    }

    if traffic.crosses_nat {
        let [from_peer, to_peer] =
            [Load::InputName, Load::OutputName].map(|device| Expr::name_starts_with(device, encrypted::DEVICE));
        mark(Hook::Input, &[&to_port(Protocol::Udp, encrypted::UDP_PORT)]);
        mark(Hook::Forward, &[&from_peer, &to_peer]);
    }

    for PodTraffic { own, cluster, by_device } in traffic.pods.iter().filter(|pods| family.has(pods.own.base())) {
        let device = if *by_device { Expr::name_starts_with(Load::InputName, pods::DEVICES) } else { Vec::new() };
        let [from_own, to_own] = [Load::Source, Load::Destination].map(|field| Expr::within(field, *own, true));
        let established = Expr::any_bit(Load::ConnectionState, layout::ESTABLISHED_OR_RELATED);
        mark(Hook::Input, &[&device, &from_own]);
        mark(Hook::Forward, &[&device, &from_own]);
        mark(Hook::Forward, &[&to_own, &from_member]);
        for range in cluster {
            let [from_pod, to_pod] = [Load::Source, Load::Destination].map(|field| Expr::within(field, *range, true));
            mark(Hook::Input, &[&to_own, &from_pod]);
            mark(Hook::Forward, &[&to_own, &from_pod]);
            mark(Hook::Forward, &[&to_pod, &Expr::any_bit(Load::ConnectionStatus, layout::STATUS_DNAT)]);
            mark(Hook::Forward, &[&to_pod, &established]);
            mark(Hook::Forward, &[&from_pod, &established]);
        }
    }

    batch
}
