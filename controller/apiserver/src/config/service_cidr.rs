//! The `ServiceCidr` type: a CIDR for Service cluster IPs, validated to a size that the allocator supports.

use skiff_types::cidr::Cidr as Range;
use std::net::IpAddr;

skiff_types::message_error! {
    /// A range that cannot hold cluster IPs.
    InvalidServiceCidr
}

/// A range such as `10.43.0.0/16` or `fd00:43::/112`, with a prefix of 8 to 30 bits (to 126 for IPv6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServiceCidr(Range);

impl ServiceCidr {
    /// The number of addresses to allocate from: all of them, up to 2^31.
    pub fn size(&self) -> u32 {
        self.0.size().min(1 << 31) as u32
    }

    /// The address `offset` above the base, even beyond a small range: cluster DNS is always the tenth.
    pub fn nth(&self, offset: u32) -> IpAddr {
        match self.0.base() {
            IpAddr::V4(base) => IpAddr::V4(base.to_bits().saturating_add(offset).into()),
            IpAddr::V6(base) => IpAddr::V6(base.to_bits().saturating_add(offset.into()).into()),
        }
    }

    /// The distance of an address from the base, or `None` if it is outside the range.
    pub fn offset(&self, ip: IpAddr) -> Option<u128> {
        self.0.offset(ip)
    }

    /// `IPv4` or `IPv6`.
    pub fn family(&self) -> &'static str {
        family(self.0.base())
    }
}

/// `IPv4` or `IPv6`, as the API names them.
pub(crate) fn family(ip: IpAddr) -> &'static str {
    if ip.is_ipv4() { "IPv4" } else { "IPv6" }
}

impl Default for ServiceCidr {
    fn default() -> ServiceCidr {
        ServiceCidr(Range::around([10, 43, 0, 0], 16))
    }
}

impl std::fmt::Display for ServiceCidr {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl std::str::FromStr for ServiceCidr {
    type Err = InvalidServiceCidr;

    fn from_str(text: &str) -> Result<ServiceCidr, InvalidServiceCidr> {
        let range = text.parse::<Range>().map_err(|error| error.to_string())?;
        if range.prefix() < 8 || range.size() < 4 {
            return Err(format!("the prefix of {text} must have 8 to 30 bits (to 126 for IPv6)").into());
        }
        Ok(ServiceCidr(range))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ranges_and_maps_offsets_to_addresses() {
        let cidr: ServiceCidr = "10.43.0.0/16".parse().unwrap();
        assert_eq!((cidr.size(), cidr.nth(10).to_string()), (65536, "10.43.0.10".into()));
        assert_eq!(cidr.offset("10.43.1.0".parse().unwrap()), Some(256));
        assert_eq!(cidr.offset("10.44.0.0".parse().unwrap()), None);
        assert_eq!("10.43.0.0/30".parse::<ServiceCidr>().unwrap().nth(10).to_string(), "10.43.0.10");

        let ipv6_cidr: ServiceCidr = "fd43::/64".parse().unwrap();
        assert_eq!((ipv6_cidr.size(), ipv6_cidr.nth(10).to_string()), (1 << 31, "fd43::a".into()));
        assert_eq!(
            ["fd43::1:0:0", "fd43:0:0:1::"].map(|ip| ipv6_cidr.offset(ip.parse().unwrap())),
            [Some(1 << 32), None]
        );
        assert_eq!(cidr.offset("::a2b:1".parse().unwrap()), None);

        for invalid in ["fd43::/127", "fd43::/200", "10.43.0.0", "x/16", "10.43.0.1/16", "10.0.0.0/31"] {
            assert!(invalid.parse::<ServiceCidr>().is_err(), "{invalid}");
        }
    }
}
