//! What differs between tables for IPv4 and for IPv6: how long an address is, and where it stands.

use std::net::IpAddr;

/// The protocol family of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// Both IPv4 and IPv6. Only for rules that read no address.
    Inet = 1,
    Ipv4 = 2,
    /// Packets at a device, whatever they carry.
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

    /// nft's number for the type of an address, and its bytes.
    pub fn address(self) -> (u32, u32) {
        if self == Family::Ipv6 { (8, 16) } else { (7, 4) }
    }

    /// The register behind an address that begins at this one.
    pub fn behind(self, register: u32) -> u32 {
        register + self.address().1 / 4
    }

    /// Where the source stands in a header; the destination follows it.
    pub(super) fn source_offset(self) -> u32 {
        if self == Family::Ipv6 { 8 } else { 12 }
    }

    /// The code of ICMP for "port unreachable" (RFC 792; RFC 4443, 3.1).
    pub(super) fn port_unreachable(self) -> u8 {
        if self == Family::Ipv6 { 4 } else { 3 }
    }
}
