//! CEL IP address and CIDR library.

use super::{function_error, opaque_type, text};
use cel::common::types::{CelBool, CelInt, CelString};
use cel::{DeclarationError, Env, ExecutionError, add_member_overload, add_overload};
use std::net::IpAddr;

opaque_type!(Ip(IpAddr) = "net.IP");
opaque_type!(
    /// An address and its prefix length.
    Cidr((IpAddr, u8)) = "net.CIDR"
);

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    fn is_ip(value: &CelString<'_>) -> CelBool {
        address(value.inner()).is_some().into()
    }

    fn ip(value: &CelString<'_>) -> Result<Ip, ExecutionError> {
        address(value.inner()).map(Ip).ok_or_else(|| not_an_address(value))
    }

    fn is_canonical(value: &CelString<'_>) -> Result<CelBool, ExecutionError> {
        let ip = address(value.inner()).ok_or_else(|| not_an_address(value))?;
        Ok((ip.to_string() == value.inner()).into())
    }

    fn string(ip: &Ip) -> CelString<'static> {
        text(ip.0.to_string())
    }

    fn family(ip: &Ip) -> CelInt {
        CelInt::from(if ip.0.is_ipv4() { 4 } else { 6 })
    }

    fn is_unspecified(ip: &Ip) -> CelBool {
        ip.0.is_unspecified().into()
    }

    fn is_loopback(ip: &Ip) -> CelBool {
        ip.0.is_loopback().into()
    }

    fn is_link_local_multicast(ip: &Ip) -> CelBool {
        is_local_multicast(ip.0).into()
    }

    fn is_link_local_unicast(ip: &Ip) -> CelBool {
        is_local_unicast(ip.0).into()
    }

    fn is_global_unicast(ip: &Ip) -> CelBool {
        let is_broadcast = matches!(ip.0, IpAddr::V4(ip) if ip.is_broadcast());
        let is_special = ip.0.is_unspecified() || ip.0.is_loopback() || ip.0.is_multicast() || is_local_unicast(ip.0);
        (!is_broadcast && !is_special).into()
    }

    add_overload!(env, fn is_ip: (CelString) -> CelBool, name = "isIP")?;
    add_overload!(env, fn ip: (CelString) -> Result<Ip>)?;
    add_overload!(env, fn is_canonical: (CelString) -> Result<CelBool>, name = "ip.isCanonical")?;
    add_overload!(env, fn string: (Ip) -> CelString)?;
    add_member_overload!(env, fn family: (Ip) -> CelInt)?;
    add_member_overload!(env, fn is_unspecified: (Ip) -> CelBool)?;
    add_member_overload!(env, fn is_loopback: (Ip) -> CelBool)?;
    add_member_overload!(env, fn is_link_local_multicast: (Ip) -> CelBool)?;
    add_member_overload!(env, fn is_link_local_unicast: (Ip) -> CelBool)?;
    add_member_overload!(env, fn is_global_unicast: (Ip) -> CelBool)?;
    declare_cidr_functions(env)
}

fn declare_cidr_functions(env: &mut Env) -> Result<(), DeclarationError> {
    fn is_cidr(value: &CelString<'_>) -> CelBool {
        split_cidr(value.inner()).is_some().into()
    }

    fn cidr(value: &CelString<'_>) -> Result<Cidr, ExecutionError> {
        range(value).map(Cidr)
    }

    fn string(range: &Cidr) -> CelString<'static> {
        text(format!("{}/{}", range.0.0, range.0.1))
    }

    fn ip(range: &Cidr) -> Ip {
        Ip(range.0.0)
    }

    fn masked(range: &Cidr) -> Cidr {
        Cidr((base_address(range.0), range.0.1))
    }

    fn prefix_length(range: &Cidr) -> CelInt {
        CelInt::from(i64::from(range.0.1))
    }

    fn contains_ip(range: &Cidr, ip: &CelString<'_>) -> Result<CelBool, ExecutionError> {
        Ok(range_contains(range.0, address(ip.inner()).ok_or_else(|| not_an_address(ip))?).into())
    }

    fn contains_that_ip(range: &Cidr, ip: &Ip) -> CelBool {
        range_contains(range.0, ip.0).into()
    }

    fn contains_cidr(outer: &Cidr, inner: &CelString<'_>) -> Result<CelBool, ExecutionError> {
        Ok(range_contains_range(outer.0, range(inner)?).into())
    }

    fn contains_that_cidr(outer: &Cidr, inner: &Cidr) -> CelBool {
        range_contains_range(outer.0, inner.0).into()
    }

    add_overload!(env, fn is_cidr: (CelString) -> CelBool, name = "isCIDR")?;
    add_overload!(env, fn cidr: (CelString) -> Result<Cidr>)?;
    add_overload!(env, fn string: (Cidr) -> CelString)?;
    add_member_overload!(env, fn ip: (Cidr) -> Ip)?;
    add_member_overload!(env, fn masked: (Cidr) -> Cidr)?;
    add_member_overload!(env, fn prefix_length: (Cidr) -> CelInt)?;
    add_member_overload!(env, fn contains_ip: (Cidr, CelString) -> Result<CelBool>, name = "containsIP")?;
    add_member_overload!(env, fn contains_that_ip: (Cidr, Ip) -> CelBool, name = "containsIP")?;
    add_member_overload!(env, fn contains_cidr: (Cidr, CelString) -> Result<CelBool>, name = "containsCIDR")?;
    add_member_overload!(env, fn contains_that_cidr: (Cidr, Cidr) -> CelBool, name = "containsCIDR")
}

fn not_an_address(text: &CelString<'_>) -> ExecutionError {
    function_error("ip", format!("{:?} is not an IP address", text.inner()))
}

/// Parses an address. IPv4-mapped IPv6 addresses are rejected.
fn address(text: &str) -> Option<IpAddr> {
    let ip = text.parse().ok()?;
    (!matches!(ip, IpAddr::V6(ip) if ip.to_ipv4_mapped().is_some())).then_some(ip)
}

fn is_local_multicast(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.octets()[..3] == [224, 0, 0],
        IpAddr::V6(ip) => ip.segments()[0] & 0xff0f == 0xff02,
    }
}

fn is_local_unicast(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.segments()[0] & 0xffc0 == 0xfe80,
    }
}

fn range(text: &CelString<'_>) -> Result<(IpAddr, u8), ExecutionError> {
    let message = || format!("not a CIDR range: {}", text.inner());
    split_cidr(text.inner()).ok_or_else(|| function_error("cidr", message()))
}

fn split_cidr(text: &str) -> Option<(IpAddr, u8)> {
    Some((address(text.split_once('/')?.0)?, skiff_types::cidr::parse_network(text)?.prefix_len()))
}

/// The first address of a range.
fn base_address((base, bits): (IpAddr, u8)) -> IpAddr {
    skiff_types::cidr::Cidr::around(base, bits).base()
}

fn range_contains(range: (IpAddr, u8), ip: IpAddr) -> bool {
    range.0.is_ipv4() == ip.is_ipv4() && base_address(range) == base_address((ip, range.1))
}

fn range_contains_range(outer: (IpAddr, u8), inner: (IpAddr, u8)) -> bool {
    outer.1 <= inner.1 && range_contains(outer, inner.0)
}
