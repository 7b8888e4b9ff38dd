//! The table `skiff`, of which each family of addresses has one: what is in it whatever services there are.
//!
//! ```text
//! nat prerouting                                from a pod, by another's address       drop
//! nat prerouting, nat output  ->  services:  @own-addresses        leave alone (cluster DNS answers here)
//!                                            address.protocol.port  -> @service-ips   -> one-of/N -> @endpoints; or a chain of that service port
//!                                            in the service range   -> refuse
//!                                            protocol.port on an address of the node -> @node-ports, @host-ports
//! nat postrouting  ->  postrouting:          a pod that meets itself       source: the node
//!                                            marked, to another node       masquerade
//!                                            translated, into VXLAN, not from a pod  masquerade
//!                                            from a pod, out of the cluster  masquerade
//! filter prerouting (`departed`)                TCP under way to a pod that is gone    reset
//! ```
//!
//! nat chains see only a connection's first packet, so the others pay for the last line alone, and `refuse` may stand here too.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use skiff_netlink::nft::{Batch, Chain, Expr, Family, Hook, Kind, Load, Map, REG, REG_1, REG_BEHIND_NAME, Verdict};
use skiff_netlink::{Cidr, octets};

use crate::config::Ranges;
use crate::{peers, pods};

/// The table's name.
pub const TABLE: &str = "skiff";
/// address . protocol . port : verdict
pub const SERVICE_IPS: &str = "service-ips";
/// address . protocol . port . number from 0 : address . port
pub const ENDPOINTS: &str = "endpoints";
/// There is a chain [`one_of`] for up to so many endpoints.
pub const ONE_OF_MAX: usize = 32;
/// protocol . port : verdict
pub const NODE_PORTS: &str = "node-ports";
/// protocol . port : verdict
pub const HOST_PORTS: &str = "host-ports";
/// address . the same address, of this node's pods
pub const OWN_PODS: &str = "own-pods";
/// device . address, of this node's pods: by what each may send
pub const OWN_SOURCES: &str = "own-sources";
/// Addresses of services that this node itself answers.
pub const OWN_ADDRESSES: &str = "own-addresses";
/// Refuses at once: a reset for TCP, port unreachable for the rest.
pub const REFUSE: &str = "refuse";
/// Set on packets from outside that may be sent to another node, whose answer must come back here.
pub const MARK: u32 = 0x4000;

/// `IPS_DST_NAT`: the destination of the connection was translated.
pub(crate) const STATUS_DNAT: u32 = 1 << 5;

const PREROUTING: &str = "prerouting";
const SERVICES: &str = "services";
const POSTROUTING: &str = "postrouting";
const DEPARTED: &str = "departed";
const SYN: u8 = 0x02;
/// nft's number for a type, and the bytes that it takes among others.
const PROTOCOL: (u32, u32) = (12, 4);
/// That of a mark: nft joins no plain integers.
const NUMBER: (u32, u32) = (19, 4);
pub(crate) const PORT: (u32, u32) = (13, 4);
pub(crate) const DEVICE: (u32, u32) = (41, 16);

/// The same of types that are joined.
pub fn joined(types: &[(u32, u32)]) -> (u32, u32) {
    types.iter().fold((0, 0), |all, one| ((all.0 << 6) | one.0, all.1 + one.1))
}

/// A set whose keys have these types.
pub(crate) fn set(name: &str, types: &[(u32, u32)]) -> Map {
    let (key_type, key_length) = joined(types);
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

/// Makes the table with no services in it.
pub fn base(batch: &mut Batch, ranges: &Ranges, cluster: &[Cidr], node_ip: IpAddr) {
    batch.add_table();
    let address = batch.family().address();
    batch.add_map(&verdicts(SERVICE_IPS, &[address, PROTOCOL, PORT]));
    batch.add_map(&verdicts(NODE_PORTS, &[PROTOCOL, PORT]));
    batch.add_map(&verdicts(HOST_PORTS, &[PROTOCOL, PORT]));
    batch.add_map(&set(OWN_PODS, &[address, address]));
    batch.add_map(&set(OWN_ADDRESSES, &[address]));
    batch.add_map(&set(OWN_SOURCES, &[DEVICE, address]));
    for name in [REFUSE, SERVICES] {
        batch.add_chain(&Chain { name: name.to_owned(), hook: None });
    }
    for (name, number, priority) in [(PREROUTING, 0, -100), ("output", 3, -100), (POSTROUTING, 4, 100)] {
        let hook = Hook { kind: Kind::Nat, number, priority, device: None, drop: false };
        batch.add_chain(&Chain { name: name.to_owned(), hook: Some(hook) });
    }
    refuse(batch);
    balance(batch);
    services(batch, ranges.services);
    own_sources_only(batch);
    for name in [PREROUTING, "output"] {
        batch.add_rule(name, &[Expr::Verdict(Verdict::Jump(SERVICES.to_owned()))]);
    }
    postrouting(batch, ranges, cluster, node_ip);
}

/// Resets the connections of pods that are gone, as their own kernel would have. "No route" does not end one (RFC 1122, 4.2.3.9): its client would wait for
/// minutes, the client's node would go on tracking it, and send the next connection from the same port where this one went.
pub fn departed(batch: &mut Batch, own_range: Cidr) {
    // After translation.
    let hook = Hook { kind: Kind::Filter, number: 0, priority: 0, device: None, drop: false };
    batch.add_chain(&Chain { name: DEPARTED.to_owned(), hook: Some(hook) });
    let mut rule = Expr::within(Load::Destination, own_range, true);
    rule.extend([
        Expr::Load(Load::Destination, REG_1),
        Expr::Load(Load::Destination, batch.family().behind(REG_1)),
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

/// Policies let in by addresses: nobody may send by one that is not its own.
fn own_sources_only(batch: &mut Batch) {
    batch.add_rule(
        PREROUTING,
        &[
            Expr::Load(Load::InputName, REG_1),
            Expr::Equal(REG_1, pods::DEVICES.as_bytes().to_vec()),
            Expr::NotEqual(REG_1, peers::DEVICES.as_bytes().to_vec()),
            Expr::Load(Load::Source, REG_BEHIND_NAME),
            Expr::NotInSet(OWN_SOURCES.to_owned(), REG_1),
            Expr::Verdict(Verdict::Drop),
        ],
    );
}

/// The chain of all plain service ports that have so many endpoints. They are elements only, because the kernel goes through all rules when one is added,
/// and through all maps for each new one.
pub fn one_of(endpoints: usize) -> String {
    format!("one-of/{endpoints}")
}

fn balance(batch: &mut Batch) {
    let (address, behind) = (batch.family().address(), batch.family().behind(REG_1));
    let map = Map { data: Some(Some(joined(&[address, PORT]))), ..set(ENDPOINTS, &[address, PROTOCOL, PORT, NUMBER]) };
    batch.add_map_with_typeof(&map, &skiff_netlink::nft::typeof_data::random_endpoint(batch.family()));
    for count in 1..=ONE_OF_MAX {
        let name = one_of(count);
        batch.add_chain(&Chain { name: name.clone(), hook: None });
        let rule = [
            Expr::Load(Load::Destination, REG_1),
            Expr::Load(Load::Protocol, behind),
            Expr::Load(Load::DestinationPort, behind + 1),
            Expr::Random { register: behind + 2, modulus: count as u32 },
            Expr::Lookup { map: ENDPOINTS.to_owned(), from: REG_1, to: REG_1 },
            Expr::DestinationNat { address: REG_1, port: behind },
        ];
        batch.add_rule(&name, &rule);
        // For a packet that a change has overtaken between the two maps.
        batch.add_rule(&name, &[Expr::Verdict(if count == 1 { Verdict::Drop } else { Verdict::Goto(one_of(1)) })]);
    }
}

fn refuse(batch: &mut Batch) {
    batch.add_rule(REFUSE, &[Expr::Load(Load::Protocol, REG_1), Expr::Equal(REG_1, vec![6]), Expr::RejectTcp]);
    batch.add_rule(REFUSE, &[Expr::Reject]);
}

fn services(batch: &mut Batch, service_cidr: Cidr) {
    let behind = batch.family().behind(REG_1);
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
            Expr::Load(Load::Protocol, behind),
            Expr::Load(Load::DestinationPort, behind + 1),
            Expr::Verdicts(SERVICE_IPS.to_owned(), REG[0]),
        ],
    );
    // A service address that no service has must not wander on: the route to the range leads back here.
    let mut rule = Expr::within(Load::Destination, service_cidr, true);
    rule.push(Expr::Verdict(Verdict::Goto(REFUSE.to_owned())));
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
    let behind = batch.family().behind(REG_1);
    batch.add_rule(
        POSTROUTING,
        &[
            Expr::Load(Load::Source, REG[0]),
            Expr::Load(Load::Destination, behind),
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
    // With the node's own address as the source, the reply would bypass the tunnel: a source check or rp_filter would drop it.
    let tunnelled = [
        Expr::name_begins(Load::OutputName, peers::DEVICE),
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
