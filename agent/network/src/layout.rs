//! Static chains, sets and maps of the nftables table `skiff`, which implements Services, host ports and masquerading
//! for one IP family.
//!
//! ```text
//! nat prerouting                                from a pod, with a spoofed source      drop
//! nat prerouting, nat output  ->  services:  @own-addresses        return (cluster DNS is served here)
//!                                            address.protocol.port  -> @service-ips   -> one-of/N -> @endpoints
//!                                            (or the service port's chain)
//!                                            address -> @all-ports, source.address -> @fixed-ips -> a chain
//!                                            in the service range   -> refuse
//!                                            protocol.port on an address of the node -> @node-ports, @host-ports
//! nat postrouting  ->  postrouting:          hairpin                       source: the node
//!                                            marked, to another node       masquerade
//!                                            translated, into VXLAN, not from a pod  masquerade
//!                                            from a pod, out of the cluster  masquerade
//! filter prerouting (`reset_deleted_pods`)                established TCP to a deleted pod       reset
//! ```
//!
//! NAT chains see only a connection's first packet. Later packets pay only for the last line, and the reject chain can
//! be reached from the NAT hook.

use crate::config::Ranges;
use crate::{peers, pods};
use skiff_netlink::nft::{Batch, Chain, Expr, Family, Hook, Kind, Load, Map, REG, REG_1, REG_AFTER_NAME, Verdict};
use skiff_netlink::{Cidr, octets};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The table's name.
pub const TABLE: &str = "skiff";
/// address . protocol . port : verdict
pub const SERVICE_IPS: &str = "service-ips";
/// address . protocol . port . number from 0 : address . port
pub const ENDPOINTS: &str = "endpoints";
/// address : verdict
pub const ALL_PORTS: &str = "all-ports";
/// source address . address : verdict
pub const FIXED_IPS: &str = "fixed-ips";
/// The largest endpoint count with a [`one_of`] chain.
pub const ONE_OF_MAX: usize = 32;
/// protocol . port : verdict
pub const NODE_PORTS: &str = "node-ports";
/// protocol . port : verdict
pub const HOST_PORTS: &str = "host-ports";
/// address . the same address, of this node's pods
pub const OWN_PODS: &str = "own-pods";
/// device . address: the source addresses that this node's pods may use
pub const OWN_SOURCES: &str = "own-sources";
/// Service addresses that this node serves itself.
pub const OWN_ADDRESSES: &str = "own-addresses";
/// The reject chain: a reset for TCP, port unreachable otherwise.
pub const REJECT_CHAIN: &str = "refuse";
/// Marks external packets that may be forwarded to another node and whose replies must return through this one.
pub const MARK: u32 = 0x4000;

/// `IPS_DST_NAT`: the destination of the connection was translated.
pub(crate) const STATUS_DNAT: u32 = 1 << 5;
/// ESTABLISHED and RELATED (enum ip_conntrack_info, as bits).
pub(crate) const ESTABLISHED_OR_RELATED: u32 = 1 << 1 | 1 << 2;

const PREROUTING: &str = "prerouting";
const SERVICES: &str = "services";
const POSTROUTING: &str = "postrouting";
const DEPARTED: &str = "departed";
const SYN: u8 = 0x02;
/// An nft type number, and its size in bytes within a concatenation.
const PROTOCOL: (u32, u32) = (12, 4);
/// Uses the mark type, because nft cannot concatenate plain integers.
const NUMBER: (u32, u32) = (19, 4);
pub(crate) const PORT: (u32, u32) = (13, 4);
pub(crate) const DEVICE: (u32, u32) = (41, 16);

/// The type number and size of a concatenation.
pub fn concat_types(types: &[(u32, u32)]) -> (u32, u32) {
    types.iter().fold((0, 0), |(bits, total), &(kind, length)| ((bits << 6) | kind, total + length))
}

/// A set whose keys have these types.
pub(crate) fn set(name: &str, types: &[(u32, u32)]) -> Map {
    let (key_type, key_length) = concat_types(types);
    Map { name: name.to_owned(), key_type, key_length, data: None }
}

/// A map from such keys to verdicts.
pub(crate) fn verdicts(name: &str, types: &[(u32, u32)]) -> Map {
    Map { data: Some(None), ..set(name, types) }
}

/// The bytes of a mark as a register holds them.
pub fn mark_bytes() -> [u8; 4] {
    MARK.to_ne_bytes()
}

/// Creates the table without any Services.
pub fn base(batch: &mut Batch, ranges: &Ranges, cluster: &[Cidr], node_ip: IpAddr) {
    batch.add_table();
    let address = batch.family().address();
    batch.add_map(&verdicts(SERVICE_IPS, &[address, PROTOCOL, PORT]));
    batch.add_map(&verdicts(ALL_PORTS, &[address]));
    batch.add_map(&verdicts(FIXED_IPS, &[address, address]));
    batch.add_map(&verdicts(NODE_PORTS, &[PROTOCOL, PORT]));
    batch.add_map(&verdicts(HOST_PORTS, &[PROTOCOL, PORT]));
    batch.add_map(&set(OWN_PODS, &[address, address]));
    batch.add_map(&set(OWN_ADDRESSES, &[address]));
    batch.add_map(&set(OWN_SOURCES, &[DEVICE, address]));

    for name in [REJECT_CHAIN, SERVICES] {
        batch.add_chain(&Chain { name: name.to_owned(), hook: None });
    }
    for (name, number, priority) in [(PREROUTING, 0, -100), ("output", 3, -100), (POSTROUTING, 4, 100)] {
        let hook = Hook { kind: Kind::Nat, number, priority, device: None, drop: false };
        batch.add_chain(&Chain { name: name.to_owned(), hook: Some(hook) });
    }

    add_reject_rules(batch);
    balance(batch);
    services(batch, ranges.services);
    drop_spoofed_sources(batch);
    for name in [PREROUTING, "output"] {
        batch.add_rule(name, &[Expr::Verdict(Verdict::Jump(SERVICES.to_owned()))]);
    }
    postrouting(batch, ranges, cluster, node_ip);
}

/// Resets connections to deleted pods. "No route" does not close a connection (RFC 1122, 4.2.3.9), so the client would
/// wait for minutes, and its node's conntrack entry would misroute the next connection from the same port.
pub fn reset_deleted_pods(batch: &mut Batch, own_range: Cidr) {
    // After translation.
    let hook = Hook { kind: Kind::Filter, number: 0, priority: 0, device: None, drop: false };
    batch.add_chain(&Chain { name: DEPARTED.to_owned(), hook: Some(hook) });

    let mut rule = Expr::within(Load::Destination, own_range, true);
    rule.extend([
        Expr::Load(Load::Destination, REG_1),
        Expr::Load(Load::Destination, batch.family().register_after(REG_1)),
        Expr::NotInSet(OWN_PODS.to_owned(), REG_1),
        Expr::Load(Load::Protocol, REG_1),
        Expr::Equal(REG_1, vec![6]),
        Expr::Load(Load::TcpFlags, REG_1),
        Expr::only(REG_1, &[SYN]),
        Expr::Equal(REG_1, vec![0]),
        Expr::Load(Load::DestinationKind, REG_1),
        Expr::NotEqual(REG_1, u32::from(libc::RTN_LOCAL).to_ne_bytes().to_vec()),
        Expr::RejectTcp,
    ]);
    batch.add_rule(DEPARTED, &rule);
}

/// Drops spoofed pod traffic, because policies match on source addresses.
fn drop_spoofed_sources(batch: &mut Batch) {
    batch.add_rule(
        PREROUTING,
        &[
            Expr::Load(Load::InputName, REG_1),
            Expr::Equal(REG_1, pods::DEVICES.as_bytes().to_vec()),
            Expr::NotEqual(REG_1, peers::DEVICES.as_bytes().to_vec()),
            Expr::Load(Load::Source, REG_AFTER_NAME),
            Expr::NotInSet(OWN_SOURCES.to_owned(), REG_1),
            Expr::Verdict(Verdict::Drop),
        ],
    );
}

/// The chain shared by all plain Service ports with this many endpoints. Such ports are only map elements, because the
/// kernel scans all rules for each new rule and all maps for each new map.
pub fn one_of(endpoints: usize) -> String {
    format!("one-of/{endpoints}")
}

fn balance(batch: &mut Batch) {
    let address = batch.family().address();
    let after_address = batch.family().register_after(REG_1);
    let map =
        Map { data: Some(Some(concat_types(&[address, PORT]))), ..set(ENDPOINTS, &[address, PROTOCOL, PORT, NUMBER]) };
    batch.add_map_with_typeof(&map, &skiff_netlink::nft::typeof_data::random_endpoint(batch.family()));

    for count in 1..=ONE_OF_MAX {
        let name = one_of(count);
        batch.add_chain(&Chain { name: name.clone(), hook: None });
        let rule = [
            Expr::Load(Load::Destination, REG_1),
            Expr::Load(Load::Protocol, after_address),
            Expr::Load(Load::DestinationPort, after_address + 1),
            Expr::Random { register: after_address + 2, modulus: count as u32 },
            Expr::Lookup { map: ENDPOINTS.to_owned(), from: REG_1, to: REG_1 },
            Expr::DestinationNat { address: REG_1, port: after_address },
        ];
        batch.add_rule(&name, &rule);
        // Fallback for a packet that races with an update between the two map lookups.
        batch.add_rule(&name, &[Expr::Verdict(if count == 1 { Verdict::Drop } else { Verdict::Goto(one_of(1)) })]);
    }
}

fn add_reject_rules(batch: &mut Batch) {
    batch.add_rule(REJECT_CHAIN, &[Expr::Load(Load::Protocol, REG_1), Expr::Equal(REG_1, vec![6]), Expr::RejectTcp]);
    batch.add_rule(REJECT_CHAIN, &[Expr::Reject]);
}

fn services(batch: &mut Batch, service_cidr: Cidr) {
    let after_address = batch.family().register_after(REG_1);
    let loopback = match batch.family() {
        Family::Ipv6 => Cidr::host(Ipv6Addr::LOCALHOST.into()),
        _ => Cidr::around(Ipv4Addr::LOCALHOST, 8),
    };

    batch.add_rule(
        SERVICES,
        &[
            Expr::Load(Load::Destination, REG_1),
            Expr::InSet(OWN_ADDRESSES.to_owned(), REG_1),
            Expr::Verdict(Verdict::Return),
        ],
    );
    batch.add_rule(
        SERVICES,
        &[
            Expr::Load(Load::Destination, REG[0]),
            Expr::Load(Load::Protocol, after_address),
            Expr::Load(Load::DestinationPort, after_address + 1),
            Expr::Verdicts(SERVICE_IPS.to_owned(), REG[0]),
        ],
    );

    batch.add_rule(SERVICES, &[Expr::Load(Load::Destination, REG_1), Expr::Verdicts(ALL_PORTS.to_owned(), REG_1)]);
    batch.add_rule(
        SERVICES,
        &[
            Expr::Load(Load::Source, REG[0]),
            Expr::Load(Load::Destination, after_address),
            Expr::Verdicts(FIXED_IPS.to_owned(), REG[0]),
        ],
    );

    // Reject unassigned Service addresses, because the route for the range loops back here.
    let mut rule = Expr::within(Load::Destination, service_cidr, true);
    rule.push(Expr::Verdict(Verdict::Goto(REJECT_CHAIN.to_owned())));
    batch.add_rule(SERVICES, &rule);

    for map in [NODE_PORTS, HOST_PORTS] {
        let mut rule = Expr::within(Load::Destination, loopback, false);
        rule.extend([
            Expr::Load(Load::DestinationKind, REG_1),
            Expr::Equal(REG_1, u32::from(libc::RTN_LOCAL).to_ne_bytes().to_vec()),
            Expr::Load(Load::Protocol, REG[0]),
            Expr::Load(Load::DestinationPort, REG[1]),
            Expr::Verdicts(map.to_owned(), REG[0]),
        ]);
        batch.add_rule(SERVICES, &rule);
    }
}

fn postrouting(batch: &mut Batch, ranges: &Ranges, cluster: &[Cidr], node_ip: IpAddr) {
    let after_address = batch.family().register_after(REG_1);
    batch.add_rule(
        POSTROUTING,
        &[
            Expr::Load(Load::Source, REG[0]),
            Expr::Load(Load::Destination, after_address),
            Expr::InSet(OWN_PODS.to_owned(), REG[0]),
            Expr::Put(REG_1, octets(node_ip)),
            Expr::SourceNat { address: REG_1 },
        ],
    );

    let mut rule = vec![
        Expr::Load(Load::Mark, REG_1),
        Expr::only(REG_1, &mark_bytes()),
        Expr::Equal(REG_1, mark_bytes().to_vec()),
    ];
    rule.extend(Expr::within(Load::Destination, ranges.pods, false));
    rule.push(Expr::Masquerade);
    batch.add_rule(POSTROUTING, &rule);

    // With the node's own address as the source, the reply would bypass the tunnel: a source check or rp_filter would
    // drop it.
    let tunnelled = [
        Expr::name_starts_with(Load::OutputName, peers::DEVICE),
        Expr::any_bit(Load::ConnectionStatus, STATUS_DNAT),
        Expr::within(Load::Source, ranges.pods, false),
        vec![Expr::Masquerade],
    ];
    batch.add_rule(POSTROUTING, &tunnelled.concat());

    let mut rule = Expr::within(Load::Source, ranges.pods, true);
    rule.extend(cluster.iter().flat_map(|range| Expr::within(Load::Destination, *range, false)));
    rule.push(Expr::Masquerade);
    batch.add_rule(POSTROUTING, &rule);
}
