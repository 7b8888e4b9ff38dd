//! The table `skiff-policies`: there only while a pod of this node is isolated, so that nobody else pays for it.
//!
//! ```text
//! filter forward:  of a connection that is established   accept
//!                  from a pod to itself                  accept
//!                  device it came by   -> @from-pods     -> what may leave the pod: a line returns, the end drops
//!                  destination         -> @to-pods       -> what may reach the pod: the same
//! ```
//!
//! A pod is known by its device where it sends, not by the source that it writes. Services are translated before packets are forwarded: what counts is the pod at the end.

use skiff_netlink::nft::{
    Batch, Chain, Data, Expr, Family, Hook, Kind, Load, Map, REG, REG_1, REG_BEHIND_NAME, Verdict,
};

use crate::layout::{DEVICE, PORT, set, verdicts};
use crate::policies::allowed::{Line, Peers, Ports};
use crate::policies::intervals::{Interval, of_family};
use crate::policies::state::Member;

/// The table's name.
pub const TABLE: &str = "skiff-policies";
/// device : verdict
pub const FROM_PODS: &str = "from-pods";
/// address : verdict
pub const TO_PODS: &str = "to-pods";
/// device . address, of isolated pods
pub const SELVES: &str = "selves";

const FORWARD: &str = "forward";
/// ESTABLISHED and RELATED (enum ip_conntrack_info, as bits).
const GOES_ON: u32 = 1 << 1 | 1 << 2;

/// Which way a chain looks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// To a pod.
    In,
    /// From a pod.
    Out,
}

/// Makes the table with nobody isolated in it.
pub fn base(batch: &mut Batch) {
    batch.add_table();
    let address = batch.family().address();
    batch.add_map(&verdicts(FROM_PODS, &[DEVICE]));
    batch.add_map(&verdicts(TO_PODS, &[address]));
    batch.add_map(&set(SELVES, &[DEVICE, address]));
    let hook = Hook { kind: Kind::Filter, number: 2, priority: 0, device: None, drop: false };
    batch.add_chain(&Chain { name: FORWARD.to_owned(), hook: Some(hook) });
    let accept = || Expr::Verdict(Verdict::Accept);
    let established = [
        Expr::Load(Load::ConnectionState, REG_1),
        Expr::only(REG_1, &GOES_ON.to_ne_bytes()),
        Expr::NotEqual(REG_1, vec![0; 4]),
        accept(),
    ];
    let to_itself = [
        Expr::Load(Load::InputName, REG_1),
        Expr::Load(Load::Destination, REG_BEHIND_NAME),
        Expr::InSet(SELVES.to_owned(), REG[0]),
        accept(),
    ];
    batch.add_rule(FORWARD, &established);
    batch.add_rule(FORWARD, &to_itself);
    batch.add_rule(FORWARD, &[Expr::Load(Load::InputName, REG_1), Expr::Verdicts(FROM_PODS.to_owned(), REG_1)]);
    batch.add_rule(FORWARD, &[Expr::Load(Load::Destination, REG_1), Expr::Verdicts(TO_PODS.to_owned(), REG_1)]);
}

/// The set that holds a group, with ports or without.
pub fn group_set(name: &str, with_ports: bool, family: Family) -> Map {
    set(&group_name(name), &[family.address(), PORT][..if with_ports { 2 } else { 1 }])
}

pub fn group_name(name: &str) -> String {
    format!("peers/{name}")
}

/// A member as its group's set has it.
pub fn member(member: &Member, with_ports: bool) -> Vec<u8> {
    let mut key = skiff_netlink::octets(member.ip);
    if with_ports {
        key.extend(member.port.to_be_bytes());
        key.extend([0, 0]);
    }
    key
}

/// Writes what may pass into a chain; whatever matches nothing is dropped.
pub fn write(batch: &mut Batch, chain: &str, direction: Direction, lines: &[Line]) {
    for line in lines {
        let Some(mut rule) = peers(batch, direction, &line.peers) else { continue };
        rule.extend(ports(batch, &line.ports));
        rule.push(Expr::Verdict(Verdict::Return));
        batch.add_rule(chain, &rule);
    }
    batch.add_rule(chain, &[Expr::Verdict(Verdict::Drop)]);
}

/// None where nobody of the table's family is meant.
fn peers(batch: &mut Batch, direction: Direction, peers: &Peers) -> Option<Vec<Expr>> {
    let other_end = Expr::Load(if direction == Direction::In { Load::Source } else { Load::Destination }, REG_1);
    match peers {
        Peers::Anybody => Some(Vec::new()),
        Peers::Group(name) => Some(vec![other_end, Expr::InSet(group_name(name), REG_1)]),
        Peers::Blocks(all) => {
            let family = batch.family();
            let all: Vec<_> = all.iter().flat_map(|block| of_family(*block, family == Family::Ipv4)).collect();
            (!all.is_empty()).then(|| vec![other_end, among(batch, family.address(), &all)])
        }
    }
}

fn ports(batch: &mut Batch, ports: &Ports) -> Vec<Expr> {
    let (Ports::Numbers(protocol, _) | Ports::Named(protocol, _)) = ports else { return Vec::new() };
    let mut rule = vec![Expr::Load(Load::Protocol, REG_1), Expr::Equal(REG_1, vec![protocol.number()])];
    match ports {
        Ports::Every => {}
        Ports::Numbers(_, all) => {
            rule.extend([Expr::Load(Load::DestinationPort, REG_1), among(batch, (PORT.0, 2), all)]);
        }
        Ports::Named(_, group) => rule.extend([
            Expr::Load(Load::Destination, REG[0]),
            Expr::Load(Load::DestinationPort, batch.family().behind(REG[0])),
            Expr::InSet(group_name(group), REG[0]),
        ]),
    }
    rule
}

/// Ends the rule unless the first register is in one of the intervals.
fn among(batch: &mut Batch, key: (u32, u32), all: &[Interval]) -> Expr {
    let bytes = |number: u128| number.to_be_bytes()[16 - key.1 as usize..].to_vec();
    match all {
        [(only, last)] if only == last => Expr::Equal(REG_1, bytes(*only)),
        _ => {
            let ranges: Vec<_> = all.iter().map(|(first, last)| (bytes(*first), bytes(*last))).collect();
            Expr::InAnonymous { set: batch.add_anonymous_ranges(key, &ranges), from: REG_1 }
        }
    }
}

/// An element that leads to a chain.
pub fn leads_to(chain: &str) -> Data {
    Data::Verdict(Verdict::Jump(chain.to_owned()))
}
