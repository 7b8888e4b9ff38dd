//! nftables rule expressions.
//!
//! Expressions pass data through 4-byte registers numbered from [`REG_1`] (`NFT_REG32_00` in the kernel header). Longer
//! values span consecutive registers.

use crate::nft::data::{Data, Verdict, write_data};
use crate::nft::family::Family;
use crate::wire::Message;
use skiff_types::cidr::{Cidr, octets};
use std::net::IpAddr;

/// The first register.
pub const REG_1: u32 = 8;

/// The first register after a device name, which occupies four.
pub const REG_AFTER_NAME: u32 = 12;

/// The first four registers.
pub const REG: [u32; 4] = [8, 9, 10, 11];

/// A packet field or metadata value to load into a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Load {
    Source,
    Destination,
    /// One byte: TCP 6, UDP 17, SCTP 132.
    Protocol,
    /// The TCP, UDP or SCTP port, in network byte order.
    DestinationPort,
    SourcePort,
    /// One byte of a TCP header (RFC 9293, 3.1).
    TcpFlags,
    /// The network identifier in a UDP datagram, three bytes (RFC 7348, 5).
    VxlanNetwork,
    /// The connection's destination before NAT.
    OriginalDestination,
    OriginalPort,
    /// The input device's index, in host byte order.
    InputIndex,
    Mark,
    /// The conntrack state bits, in host byte order.
    ConnectionState,
    /// The conntrack status bits (`enum ip_conntrack_status`), in host byte order.
    ConnectionStatus,
    /// The destination's address type in host byte order: `RTN_LOCAL` for an address of this node.
    DestinationKind,
    /// The same for the source.
    SourceKind,
    /// The input device name, 16 bytes.
    InputName,
    /// The output device name, 16 bytes.
    OutputName,
}

/// An nftables expression.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expr {
    Load(Load, u32),
    /// Matches if the register equals the bytes.
    Equal(u32, Vec<u8>),
    NotEqual(u32, Vec<u8>),
    /// Matches if the register is in an inclusive range.
    Between(u32, Vec<u8>, Vec<u8>),
    /// Computes `(register & mask) ^ flip` in place.
    Bits {
        register: u32,
        mask: Vec<u8>,
        flip: Vec<u8>,
    },
    /// Loads a constant into a register.
    Put(u32, Vec<u8>),
    SetMark(u32),
    /// Overwrites the source address with a register and updates the checksums, without connection tracking.
    SetSource(u32),
    /// Like [`Expr::SetSource`], for the destination address.
    SetDestination(u32),
    /// Matches if the packet mark has these bits. Uses the xtables match, which every version of iptables-nft can list.
    XtMark(u32),
    /// Matches if the set contains the key in the register.
    InSet(String, u32),
    /// Matches if the set does not contain the key.
    NotInSet(String, u32),
    /// [`Expr::InSet`] with an anonymous set of this batch.
    InAnonymous {
        set: u32,
        from: u32,
    },
    /// Adds or refreshes the register's key in a set, with a timeout. Does not match if the set is full.
    Remember {
        set: String,
        from: u32,
        seconds: u32,
    },
    /// Applies the verdict from a map. Does not match if the key is missing.
    Verdicts(String, u32),
    /// Looks up a key in an anonymous map of this batch and stores the value in a register.
    LookupAnonymous {
        set: u32,
        from: u32,
        to: u32,
    },
    /// Looks up a key in a named map and stores the value in a register.
    Lookup {
        map: String,
        from: u32,
        to: u32,
    },
    /// A random number below the modulus, in host byte order.
    Random {
        register: u32,
        modulus: u32,
    },
    /// A hash of an address, below the modulus.
    Hash {
        from: u32,
        to: u32,
        modulus: u32,
    },
    /// DNAT to the address and port in these registers.
    DestinationNat {
        address: u32,
        port: u32,
    },
    /// DNAT of any protocol to the address in this register, which keeps the port.
    DestinationAddressNat {
        address: u32,
    },
    SourceNat {
        address: u32,
    },
    Masquerade,
    /// Like [`Expr::Masquerade`], with the address in this register.
    MasqueradeAs {
        address: u32,
    },
    RejectTcp,
    /// ICMP port unreachable.
    Reject,
    Verdict(Verdict),
}

impl Expr {
    /// Applies a bit mask to a register.
    pub fn only(register: u32, mask: &[u8]) -> Expr {
        Expr::Bits { register, mask: mask.to_vec(), flip: vec![0; mask.len()] }
    }

    /// Matches if a 32-bit field in host byte order has any of these bits.
    pub fn any_bit(field: Load, bits: u32) -> Vec<Expr> {
        vec![Expr::Load(field, REG_1), Expr::only(REG_1, &bits.to_ne_bytes()), Expr::NotEqual(REG_1, vec![0; 4])]
    }

    /// Matches if a device name starts with `prefix`.
    pub fn name_starts_with(device: Load, prefix: &str) -> Vec<Expr> {
        vec![Expr::Load(device, REG_1), Expr::Equal(REG_1, prefix.into())]
    }

    /// Sets bits of the packet mark, preserving the others.
    pub fn add_to_mark(bits: u32) -> Vec<Expr> {
        let mask = (!bits).to_ne_bytes().to_vec();
        let flip = bits.to_ne_bytes().to_vec();
        vec![Expr::Load(Load::Mark, REG_1), Expr::Bits { register: REG_1, mask, flip }, Expr::SetMark(REG_1)]
    }

    /// Matches if an address field is inside (or outside) a range.
    pub fn within(field: Load, range: Cidr, inside: bool) -> Vec<Expr> {
        let base = octets(range.base());
        vec![
            Expr::Load(field, REG_1),
            Expr::only(REG_1, &octets(range.mask())),
            if inside { Expr::Equal(REG_1, base) } else { Expr::NotEqual(REG_1, base) },
        ]
    }

    /// Matches if an address field equals `address`.
    pub fn address_is(field: Load, address: impl Into<IpAddr>) -> Vec<Expr> {
        vec![Expr::Load(field, REG_1), Expr::Equal(REG_1, octets(address.into()))]
    }

    pub(super) fn write(&self, message: &mut Message, family: Family) {
        let mut emit = |name: &str, fill: &dyn Fn(&mut Message)| {
            message.text(1, name).nest(2, |data| fill(data));
        };

        match self {
            Expr::Load(load, register) => write_load(*load, *register, family, &mut emit),
            Expr::Equal(register, bytes) => emit("cmp", &|data| compare(data, *register, 0, bytes)),
            Expr::NotEqual(register, bytes) => emit("cmp", &|data| compare(data, *register, 1, bytes)),
            Expr::Between(register, first, last) => emit("range", &|data| {
                compare(data, *register, 0, first);
                data.nest(4, |value| write_data(value, &Data::Value(last.clone())));
            }),
            Expr::Bits { register, mask, flip } => emit("bitwise", &|data| {
                data.number_be(1, *register).number_be(2, *register).number_be(3, mask.len() as u32);
                data.nest(4, |value| write_data(value, &Data::Value(mask.to_vec())));
                data.nest(5, |value| write_data(value, &Data::Value(flip.to_vec())));
            }),
            Expr::Put(register, bytes) => emit("immediate", &|data| {
                data.number_be(1, *register).nest(2, |value| write_data(value, &Data::Value(bytes.clone())));
            }),
            Expr::SetMark(register) => set_mark(&mut emit, *register),
            Expr::SetSource(register) => set_address(&mut emit, *register, family, 0),
            Expr::SetDestination(register) => set_address(&mut emit, *register, family, family.address().1),
            Expr::XtMark(bits) => xt_mark(&mut emit, *bits),
            Expr::InSet(set, from) => lookup(&mut emit, set, *from, &|_| {}),
            Expr::NotInSet(set, from) => lookup(&mut emit, set, *from, &|data| {
                data.number_be(5, LOOKUP_INVERTED);
            }),
            Expr::InAnonymous { set, from } => lookup(&mut emit, "__set%d", *from, &|data| {
                data.number_be(4, *set);
            }),
            Expr::Verdicts(set, from) => lookup(&mut emit, set, *from, &|data| {
                data.number_be(3, 0);
            }),
            Expr::LookupAnonymous { set, from, to } => lookup(&mut emit, "__map%d", *from, &|data| {
                data.number_be(3, *to).number_be(4, *set);
            }),
            Expr::Lookup { map, from, to } => lookup(&mut emit, map, *from, &|data| {
                data.number_be(3, *to);
            }),
            Expr::Random { register, modulus } => emit("numgen", &|data| {
                data.number_be(1, *register).number_be(2, *modulus).number_be(3, 1).number_be(4, 0);
            }),
            Expr::Hash { from, to, modulus } => emit("hash", &|data| {
                data.number_be(1, *from).number_be(2, *to).number_be(3, family.address().1).number_be(4, *modulus);
                // A fixed seed, so that rewriting the rules preserves each client's endpoint.
                data.number_be(5, 0x5ca1_ab1e).number_be(6, 0).number_be(7, 0);
            }),
            Expr::DestinationNat { address, port } => emit("nat", &|data| {
                data.number_be(1, 1).number_be(2, family as u32).number_be(3, *address).number_be(5, *port);
            }),
            Expr::DestinationAddressNat { address } => emit("nat", &|data| {
                data.number_be(1, 1).number_be(2, family as u32).number_be(3, *address);
            }),
            Expr::SourceNat { address } => emit("nat", &|data| {
                data.number_be(1, 0).number_be(2, family as u32).number_be(3, *address);
            }),
            Expr::Masquerade => emit("masq", &|data| {
                data.number_be(1, RANDOM_PORTS);
            }),
            Expr::MasqueradeAs { address } => emit("nat", &|data| {
                data.number_be(1, 0).number_be(2, family as u32).number_be(3, *address).number_be(7, RANDOM_PORTS);
            }),
            Expr::RejectTcp => reject(&mut emit, 1, 0),
            Expr::Reject => reject(&mut emit, 0, family.port_unreachable()),
            Expr::Remember { set, from, seconds } => remember(&mut emit, set, *from, *seconds),
            Expr::Verdict(verdict) => emit("immediate", &|data| {
                data.number_be(1, 0).nest(2, |value| write_data(value, &Data::Verdict(verdict.clone())));
            }),
        }
    }
}

/// NFT_LOOKUP_F_INV: inverts the lookup.
const LOOKUP_INVERTED: u32 = 1;
/// Randomizes source ports, so that two flows do not race for the same one.
const RANDOM_PORTS: u32 = 16;
const CT_PORT: u32 = 12;
const CT_DESTINATION_IPV4: u32 = 20;
const CT_DESTINATION_IPV6: u32 = 22;
const META_MARK: u32 = 3;
const META_INPUT_INDEX: u32 = 4;
const META_INPUT_NAME: u32 = 6;
const META_OUTPUT_NAME: u32 = 7;
const META_L4PROTO: u32 = 16;
const NETWORK: u32 = 1;
const TRANSPORT: u32 = 2;

fn compare(data: &mut Message, register: u32, operation: u32, bytes: &[u8]) {
    data.number_be(1, register).number_be(2, operation);
    data.nest(3, |value| write_data(value, &Data::Value(bytes.to_vec())));
}

/// Writes a named expression whose data is filled in by the closure.
type Writer<'a> = dyn FnMut(&str, &dyn Fn(&mut Message)) + 'a;

fn lookup(emit: &mut Writer<'_>, set: &str, from: u32, add_attributes: &dyn Fn(&mut Message)) {
    emit("lookup", &|data| {
        data.text(1, set).number_be(2, from);
        add_attributes(data);
    });
}

fn set_mark(emit: &mut Writer<'_>, register: u32) {
    emit("meta", &|data| {
        data.number_be(2, META_MARK).number_be(3, register);
    });
}

/// `offset` counts from the source address.
fn set_address(emit: &mut Writer<'_>, register: u32, family: Family, offset: u32) {
    const IN_PSEUDO_HEADER: u32 = 1;
    // Only IPv4 has a header checksum (NFT_PAYLOAD_CSUM_INET).
    let (checksum, checksum_offset) = if family == Family::Ipv4 { (1, 10) } else { (0, 0) };
    emit("payload", &|data| {
        data.number_be(5, register).number_be(2, NETWORK).number_be(3, family.source_offset() + offset);
        data.number_be(4, family.address().1).number_be(6, checksum).number_be(7, checksum_offset);
        data.number_be(8, IN_PSEUDO_HEADER);
    });
}

fn xt_mark(emit: &mut Writer<'_>, bits: u32) {
    emit("match", &|data| {
        // struct xt_mark_mtinfo1: mark, mask, invert, padding.
        data.text(1, "mark").number_be(2, 1).attr(3, [bits, bits, 0, 0].map(u32::to_ne_bytes).as_flattened());
    });
}

fn reject(emit: &mut Writer<'_>, reject_type: u32, code: u8) {
    emit("reject", &|data| {
        data.number_be(1, reject_type).attr(2, &[code]);
    });
}

fn remember(emit: &mut Writer<'_>, set: &str, from: u32, seconds: u32) {
    const UPDATE: u32 = 1;
    emit("dynset", &|data| {
        data.text(1, set).number_be(3, UPDATE).number_be(4, from).attr(6, &(u64::from(seconds) * 1000).to_be_bytes());
    });
}

fn write_load(load: Load, register: u32, family: Family, emit: &mut Writer<'_>) {
    let source_offset = family.source_offset();
    let (_, address_length) = family.address();
    let mut payload = |base: u32, offset: u32, length: u32| {
        emit("payload", &|data| {
            data.number_be(1, register).number_be(2, base).number_be(3, offset).number_be(4, length);
        });
    };

    match load {
        Load::Source => payload(NETWORK, source_offset, address_length),
        Load::Destination => payload(NETWORK, source_offset + address_length, address_length),
        Load::DestinationPort => payload(TRANSPORT, 2, 2),
        Load::SourcePort => payload(TRANSPORT, 0, 2),
        Load::TcpFlags => payload(TRANSPORT, 13, 1),
        Load::VxlanNetwork => payload(TRANSPORT, 12, 3),
        Load::OriginalDestination | Load::OriginalPort => emit("ct", &|data| {
            let key = match (load, family) {
                (Load::OriginalPort, _) => CT_PORT,
                (_, Family::Ipv6) => CT_DESTINATION_IPV6,
                _ => CT_DESTINATION_IPV4,
            };
            data.number_be(1, register).number_be(2, key).attr(3, &[0]);
        }),
        Load::Protocol | Load::Mark | Load::InputIndex | Load::InputName | Load::OutputName => emit("meta", &|data| {
            let key = match load {
                Load::Protocol => META_L4PROTO,
                Load::Mark => META_MARK,
                Load::InputIndex => META_INPUT_INDEX,
                Load::InputName => META_INPUT_NAME,
                _ => META_OUTPUT_NAME,
            };
            data.number_be(1, register).number_be(2, key);
        }),
        Load::ConnectionState | Load::ConnectionStatus => emit("ct", &|data| {
            data.number_be(1, register).number_be(2, if load == Load::ConnectionState { 0 } else { 2 });
        }),
        Load::SourceKind => emit("fib", &|data| {
            data.number_be(1, register).number_be(2, 3).number_be(3, 1);
        }),
        Load::DestinationKind => emit("fib", &|data| {
            data.number_be(1, register).number_be(2, 3).number_be(3, 2);
        }),
    }
}
