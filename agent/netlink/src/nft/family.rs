//! nftables table families, with the address size and header offsets of IPv4 and IPv6.

use std::net::IpAddr;

/// The protocol family of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// Both IPv4 and IPv6. Only for rules that read no address.
    Inet = 1,
    Ipv4 = 2,
    /// All packets on a device, regardless of protocol.
    Netdev = 5,
    Ipv6 = 10,
}

impl Family {
    pub fn of(address: IpAddr) -> Family {
        if address.is_ipv4() { Family::Ipv4 } else { Family::Ipv6 }
    }

    pub(super) fn from_number(number: u8) -> Option<Family> {
        [Family::Inet, Family::Ipv4, Family::Netdev, Family::Ipv6].into_iter().find(|family| *family as u8 == number)
    }

    /// Its name in nft's syntax.
    pub(super) fn keyword(self) -> &'static str {
        match self {
            Family::Inet => "inet",
            Family::Ipv4 => "ip",
            Family::Netdev => "netdev",
            Family::Ipv6 => "ip6",
        }
    }

    pub fn has(self, address: IpAddr) -> bool {
        Family::of(address) == self
    }

    /// nft's type ID and the size in bytes of an address.
    pub fn address(self) -> (u32, u32) {
        if self == Family::Ipv6 { (8, 16) } else { (7, 4) }
    }

    /// The first register after an address that starts at `register`.
    pub fn register_after(self, register: u32) -> u32 {
        register + self.address().1 / 4
    }

    /// The offset of the source address in the IP header. The destination follows it.
    pub(super) fn source_offset(self) -> u32 {
        if self == Family::Ipv6 { 8 } else { 12 }
    }

    /// The ICMP code for "port unreachable" (RFC 792; RFC 4443, 3.1).
    pub(super) fn port_unreachable(self) -> u8 {
        if self == Family::Ipv6 { 4 } else { 3 }
    }
}
