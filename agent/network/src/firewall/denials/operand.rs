//! The content of an nftables register, and the condition that a comparison with it stands for. Pure.
//!
//! The keys are those of include/uapi/linux/netfilter/nf_tables.h.

use super::rule::{Condition, Field, POD_DEVICE, STATE_NEW, SYN};
use crate::values::{Values, largest, number};
use skiff_netlink::nft::Family;
use std::collections::BTreeMap;

/// Device names by index.
pub type Devices = BTreeMap<u32, String>;

#[derive(Debug, Clone)]
pub enum Operand {
    /// The first `loaded` of a field's `bytes`, with the field's `ignored` low bits left out or cleared.
    Field {
        field: Field,
        bytes: usize,
        loaded: usize,
        ignored: u128,
    },
    /// Two adjacent fields of one size, which nft compares at once.
    Pair(Field, Field),
    Constant(Vec<u8>),
    DeviceName,
    DeviceIndex,
    Unknown {
        name: &'static str,
        is_selective: bool,
    },
}

impl Operand {
    pub fn unknown(name: &'static str) -> Operand {
        Operand::Unknown { name, is_selective: false }
    }

    fn field(field: Field, bytes: usize, loaded: usize) -> Operand {
        Operand::Field { field, bytes, loaded, ignored: largest(bytes - loaded) }
    }

    pub fn constant(value: u32) -> Operand {
        Operand::Constant(value.to_ne_bytes().to_vec())
    }

    pub fn payload(family: Family, header: u32, offset: u32, length: usize) -> Operand {
        const LINK: u32 = 0;
        const IP: u32 = 1;
        const TRANSPORT: u32 = 2;

        let address = family.address().1 as usize;
        match (family, header, offset, length) {
            (Family::Ipv4, IP, 9, 1) | (Family::Ipv6, IP, 6, 1) => Operand::field(Field::Protocol, 1, 1),
            (Family::Ipv4, IP, 12, 1..=4) | (Family::Ipv6, IP, 8, 1..=16) => {
                Operand::field(Field::Source, address, length)
            }
            (Family::Ipv4, IP, 16, 1..=4) | (Family::Ipv6, IP, 24, 1..=16) => {
                Operand::field(Field::Destination, address, length)
            }
            (Family::Ipv4, IP, 12, 8) => Operand::Pair(Field::Source, Field::Destination),
            (_, TRANSPORT, 0, 2) => Operand::field(Field::SourcePort, 2, 2),
            (_, TRANSPORT, 2, 2) => Operand::field(Field::Port, 2, 2),
            (_, TRANSPORT, 0, 4) => Operand::Pair(Field::SourcePort, Field::Port),
            (_, TRANSPORT, 13, 1) => Operand::Constant(vec![SYN]),
            (_, LINK, 6, _) => Operand::Unknown { name: "ether saddr", is_selective: true },
            _ => Operand::unknown("payload"),
        }
    }

    pub fn meta(family: Family, key: u32) -> Operand {
        let ether_type = if family == Family::Ipv4 { libc::ETH_P_IP } else { libc::ETH_P_IPV6 };
        match key as libc::c_int {
            libc::NFT_META_PROTOCOL => Operand::Constant((ether_type as u16).to_be_bytes().to_vec()),
            libc::NFT_META_NFPROTO => Operand::Constant(vec![family as u8]),
            libc::NFT_META_L4PROTO => Operand::field(Field::Protocol, 1, 1),
            libc::NFT_META_IIF => Operand::DeviceIndex,
            libc::NFT_META_IIFNAME => Operand::DeviceName,
            libc::NFT_META_OIFNAME => Operand::Constant(POD_DEVICE.to_vec()),
            libc::NFT_META_OIF | libc::NFT_META_PKTTYPE => Operand::constant(0),
            libc::NFT_META_MARK => Operand::unknown("mark"),
            _ => Operand::unknown("meta"),
        }
    }

    /// The connection counts as untranslated, as if a program of the host had the port.
    pub fn conntrack(key: u32, is_reply: bool) -> Operand {
        match key as libc::c_int {
            libc::NFT_CT_STATE => Operand::constant(STATE_NEW),
            libc::NFT_CT_DIRECTION | libc::NFT_CT_STATUS => Operand::constant(0),
            libc::NFT_CT_PROTO_DST if !is_reply => Operand::field(Field::Port, 2, 2),
            _ => Operand::unknown("ct"),
        }
    }

    pub fn is_selective(&self) -> bool {
        match self {
            Operand::Field { field, .. } => field.is_selective(),
            Operand::Pair(..) => true,
            Operand::Unknown { is_selective, .. } => *is_selective,
            _ => false,
        }
    }

    /// The result of an operation that Skiff cannot follow.
    pub fn obscured(&self, name: &'static str) -> Operand {
        match self {
            Operand::Unknown { .. } => self.clone(),
            _ => Operand::Unknown { name, is_selective: self.is_selective() },
        }
    }

    /// `(self & mask) ^ flip`.
    pub fn masked(&self, mask: &[u8], flip: &[u8]) -> Operand {
        match *self {
            Operand::Constant(ref value) if !mask.is_empty() => Operand::Constant(
                value.iter().zip(mask).zip(flip).map(|((byte, mask), flip)| (byte & mask) ^ flip).collect(),
            ),
            Operand::Field { field, bytes, loaded, ignored } if mask.len() == loaded && number(flip) == 0 => {
                let ignored = ignored | (largest(bytes) ^ (number(mask) << (8 * (bytes - loaded))));
                let is_prefix = ignored & ignored.wrapping_add(1) == 0;
                if is_prefix { Operand::Field { field, bytes, loaded, ignored } } else { self.obscured("bitwise") }
            }
            _ => self.obscured("bitwise"),
        }
    }

    /// The conditions under which the first `length` bytes are among `values`, or are not.
    pub fn among(&self, values: &Values, length: usize, is_inverted: bool, devices: &Devices) -> Vec<Condition> {
        let intervals = values.intervals();
        let encode = |value: u128| value.to_be_bytes()[16 - length.min(16)..].to_vec();

        let condition = match (self, intervals) {
            (&Operand::Field { field, bytes, loaded, ignored }, _) if loaded == length => {
                let shift = 8 * (bytes - loaded);
                let widened = intervals.iter().map(|(first, last)| (first << shift, (last << shift) | ignored));
                Condition::In(field, Values::new(bytes, widened).inverted_if(is_inverted))
            }
            (Operand::Pair(left, right), [(first, last)]) if first == last && !is_inverted => {
                let value = encode(*first);
                let halves = [*left, *right].into_iter().zip(value.chunks(length.div_ceil(2)).map(number));
                return halves
                    .map(|(field, half)| Condition::In(field, Values::new(length / 2, [(half, half)])))
                    .collect();
            }
            (Operand::Constant(value), _) if value.len() >= length => {
                Condition::Constant(values.contains(number(&value[..length])) != is_inverted)
            }
            (Operand::DeviceName, _) => {
                let prefixes =
                    intervals.iter().flat_map(|(first, last)| name_prefixes(&encode(*first), &encode(*last)));
                Condition::Device { prefixes: prefixes.collect(), is_inverted }
            }
            (Operand::DeviceIndex, _) => {
                let listed = devices.iter().filter(|(index, _)| values.contains(number(&index.to_ne_bytes())));
                Condition::Device {
                    prefixes: listed.map(|(_, name)| format!("{name}\0").into()).collect(),
                    is_inverted,
                }
            }
            (Operand::Unknown { name, is_selective }, _) => {
                Condition::Unknown { name: (*name).into(), is_selective: *is_selective && !is_inverted }
            }
            _ => Condition::Unknown { name: "payload".into(), is_selective: self.is_selective() },
        };
        vec![condition]
    }
}

/// The prefixes of a range of device names. In a set, a name with a wildcard is a range, and adjacent ones merge.
fn name_prefixes(first: &[u8], last: &[u8]) -> Vec<Vec<u8>> {
    if first == last {
        return first.split_inclusive(|byte| *byte == 0).take(1).map(<[u8]>::to_vec).collect();
    }

    let end = first.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    (first[end]..=last[end]).map(|byte| [&first[..end], &[byte]].concat()).collect()
}
