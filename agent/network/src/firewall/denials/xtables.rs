//! Decodes the xtables matches that iptables-nft stores in nftables rules. Pure.
//!
//! The layouts are those of include/uapi/linux/netfilter/xt_*.h, in host byte order.

use super::rule::{Condition, Field, STATE_NEW, SYN};
use crate::values::{Values, number};
use skiff_netlink::nft::Family;

/// `None` for a match or an option that Skiff cannot evaluate.
pub fn conditions(name: &str, revision: u32, info: &[u8], family: Family) -> Option<Vec<Condition>> {
    match (name, revision) {
        ("comment", _) => Some(Vec::new()),
        ("tcp", 0) => {
            let &[0, mask, flags, inverted] = info.get(8..12)? else { return None };
            let has_flags = Condition::Constant((SYN & mask == flags) != (inverted & 4 != 0));
            Some([port_ranges(info, inverted)?, vec![has_flags]].concat())
        }
        ("udp", 0) => port_ranges(info, *info.get(8)?),
        ("multiport", 1) => Some(vec![multiport(info)?]),
        ("conntrack", 3) => conntrack(info),
        ("addrtype", 1) => {
            let inverted = u32::from_ne_bytes(*info.get(4..)?.first_chunk()?);
            let has_kind = |kinds: u16, kind: u8, flag: u32| {
                Condition::Constant(kinds == 0 || (kinds & (1 << kind) != 0) != (inverted & flag != 0))
            };
            Some(vec![has_kind(short(info, 0)?, libc::RTN_UNICAST, 1), has_kind(short(info, 2)?, libc::RTN_LOCAL, 2)])
        }
        ("iprange", 1) => address_ranges(info, family.address().1 as usize),
        _ => None,
    }
}

fn short(info: &[u8], offset: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*info.get(offset..)?.first_chunk()?))
}

/// The ports between those at two offsets.
fn ports(info: &[u8], first: usize, last: usize) -> Option<Values> {
    Some(Values::new(2, [(short(info, first)?.into(), short(info, last)?.into())]))
}

/// The start of `xt_tcp` and `xt_udp`.
fn port_ranges(info: &[u8], inverted: u8) -> Option<Vec<Condition>> {
    Some(vec![
        Condition::In(Field::SourcePort, ports(info, 0, 2)?.inverted_if(inverted & 1 != 0)),
        Condition::In(Field::Port, ports(info, 4, 6)?.inverted_if(inverted & 2 != 0)),
    ])
}

/// `xt_multiport_v1`: the direction, a count, 15 ports, for each whether it starts a range, and the inversion.
fn multiport(info: &[u8]) -> Option<Condition> {
    let &[direction, count] = info.first_chunk()?;
    let mut intervals = Vec::new();
    for index in 0..usize::from(count) {
        let last = index + usize::from(*info.get(32 + index)? != 0);
        intervals.push((short(info, 2 + 2 * index)?.into(), short(info, 2 + 2 * last)?.into()));
    }

    let field = if direction == 0 { Field::SourcePort } else { Field::Port };
    Some(Condition::In(field, Values::new(2, intervals).inverted_if(*info.get(47)? != 0)))
}

/// `xt_conntrack_mtinfo3`.
fn conntrack(info: &[u8]) -> Option<Vec<Condition>> {
    const STATE: u16 = 1;
    const ORIGINAL_PORT: u16 = 1 << 9;
    const DIRECTION: u16 = 1 << 12;
    const STATE_ALIAS: u16 = 1 << 13;

    let options = short(info, 146)?;
    let inverted = short(info, 148)?;
    let mut conditions = Vec::new();
    for option in (0..16).map(|bit| 1 << bit).filter(|option| options & option != 0) {
        let is_inverted = inverted & option != 0;
        conditions.push(match option {
            STATE => Condition::Constant((u32::from(short(info, 150)?) & STATE_NEW != 0) != is_inverted),
            ORIGINAL_PORT => Condition::In(Field::Port, ports(info, 140, 156)?.inverted_if(is_inverted)),
            DIRECTION => Condition::Constant(!is_inverted),
            STATE_ALIAS => continue,
            _ => Condition::unknown("conntrack"),
        });
    }
    Some(conditions)
}

/// `xt_iprange_mtinfo`: four addresses of 16 bytes, and flags.
fn address_ranges(info: &[u8], bytes: usize) -> Option<Vec<Condition>> {
    let flags = *info.get(64)?;
    let mut conditions = Vec::new();
    for (field, offset, flag) in [(Field::Source, 0, 1), (Field::Destination, 32, 2)] {
        if flags & flag != 0 {
            let range = (number(&info[offset..][..bytes]), number(&info[offset + 16..][..bytes]));
            conditions.push(Condition::In(field, Values::new(bytes, [range]).inverted_if(flags & (flag << 4) != 0)));
        }
    }
    Some(conditions)
}
