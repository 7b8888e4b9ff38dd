//! The destination filter, for requests that a node sends from its own network to an address that a tenant chose.
//!
//! [`check_address`] blocks the addresses that are meant for the machine alone. Private networks are allowed, because
//! companies run their services there. In a cluster, the agent adds the tenant's NetworkPolicies.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

/// Metadata services whose addresses are not link-local: Alibaba's, Azure's and Oracle's.
const METADATA_V4: [Ipv4Addr; 3] =
    [Ipv4Addr::new(100, 100, 100, 200), Ipv4Addr::new(168, 63, 129, 16), Ipv4Addr::new(192, 0, 0, 192)];
const GOOGLE_METADATA: Ipv6Addr = Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254);
/// Amazon's instance services are in fd00:ec2::/32.
const AMAZON_PREFIX: [u16; 2] = [0xfd00, 0xec2];
/// RFC 6052, section 2.1.
const NAT64_PREFIX: [u16; 6] = [0x64, 0xff9b, 0, 0, 0, 0];

/// Why a request must not go to an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.reason())]
pub enum Blocked {
    Metadata,
    NoHost,
    Loopback,
    IngressPolicy,
    EgressPolicy,
}

impl Blocked {
    pub fn reason(self) -> &'static str {
        match self {
            Blocked::Metadata => "that is where clouds keep a machine's metadata and keys",
            Blocked::NoHost => "it is no address of a host",
            Blocked::Loopback => "it is on this machine",
            Blocked::IngressPolicy => {
                "a NetworkPolicy isolates the pod there; add an ingress rule for the requesting namespace to it"
            }
            Blocked::EgressPolicy => "a NetworkPolicy isolates the requesting namespace; add an egress rule to it",
        }
    }
}

/// Checks the address that will be dialled, after any DNS lookup.
pub fn check_address(address: IpAddr) -> Result<(), Blocked> {
    match address.to_canonical() {
        IpAddr::V6(v6) if v6.segments().starts_with(&NAT64_PREFIX) => {
            check_address(Ipv4Addr::from_bits(v6.to_bits() as u32).into())
        }
        IpAddr::V4(v4) if v4.is_link_local() || METADATA_V4.contains(&v4) => Err(Blocked::Metadata),
        IpAddr::V6(v6) if v6.is_unicast_link_local() || v6 == GOOGLE_METADATA => Err(Blocked::Metadata),
        IpAddr::V6(v6) if v6.segments().starts_with(&AMAZON_PREFIX) => Err(Blocked::Metadata),
        IpAddr::V4(v4) if v4.octets()[0] == 0 || v4.is_broadcast() => Err(Blocked::NoHost),
        address if address.is_unspecified() || address.is_multicast() => Err(Blocked::NoHost),
        address if address.is_loopback() => Err(Blocked::Loopback),
        _ => Ok(()),
    }
}

/// The filter with the rights of one tenant.
pub type TenantFilter = Arc<dyn Fn(SocketAddr) -> Result<(), Blocked> + Send + Sync>;

tokio::task_local! {
    static TENANT: Option<TenantFilter>;
}

/// Applies a tenant's filter to the registry clients that `work` creates in this task.
pub fn on_behalf_of<F: Future>(tenant: Option<TenantFilter>, work: F) -> impl Future<Output = F::Output> {
    TENANT.scope(tenant, work)
}

pub(crate) fn current_tenant() -> Option<TenantFilter> {
    TENANT.try_with(Clone::clone).ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_the_machine_are_blocked_in_every_form() {
        for (addresses, expect) in [
            ("192.0.2.1 10.0.0.9 100.100.100.100 fd00::1 64:ff9b::c000:201", Ok(())),
            ("127.0.0.2 ::1 ::ffff:127.0.0.1", Err(Blocked::Loopback)),
            ("0.0.0.0 0.1.2.3 :: 224.0.0.1 ff02::1 255.255.255.255", Err(Blocked::NoHost)),
            ("169.254.0.1 ::ffff:169.254.0.1 64:ff9b::a9fe:1 fe80::1", Err(Blocked::Metadata)),
            ("100.100.100.200 168.63.129.16 192.0.0.192 fd00:ec2::23 fd20:ce::254", Err(Blocked::Metadata)),
        ] {
            for address in addresses.split(' ') {
                assert_eq!(check_address(address.parse().unwrap()), expect, "{address}");
            }
        }
    }
}
