//! Finds the machine's IP address, and detects when it changes, for example through DHCP.
//!
//! Routes, tunnels, listeners and certificates all depend on the address, so the process restarts itself to adopt a new
//! one. Pods, DNS and Ingress keep running.

use anyhow::Context as _;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_secs(2);
/// An address that is gone without a replacement is logged after this many checks.
const WARN_AFTER: u32 = 5;

/// Addresses with the names of their devices.
type AssignedAddresses = [(String, IpAddr)];

/// Returns the source address for reaching `server`. Connecting a UDP socket selects a route without sending anything.
pub fn address_towards(server: &str) -> anyhow::Result<IpAddr> {
    let source_for = |destination: SocketAddr| {
        let socket = UdpSocket::bind(if destination.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
        socket.connect(destination)?;
        std::io::Result::Ok(socket.local_addr()?.ip())
    };
    // Prefer IPv4 if both families have a route.
    let source = server.to_socket_addrs().ok().and_then(|addresses| addresses.flat_map(source_for).min());
    source.with_context(|| format!("finding the source address for {server}: no route to it; set --node-ip"))
}

/// Returns the host's source address on its default route.
pub fn default_address() -> anyhow::Result<IpAddr> {
    address_towards("192.0.2.1:9").or_else(|error| address_towards("[2001:db8::1]:9").or(Err(error)))
}

/// Completes when `current` is gone and `detect` finds its replacement. `detect` finds none for an address that the
/// operator has set with `flag`.
pub async fn changed(current: IpAddr, flag: &str, detect: impl Fn() -> Option<IpAddr> + Clone + Send + 'static) {
    // An address that was never assigned locally, such as a public NAT address, is not monitored.
    let Some((device, _)) = assigned_addresses().into_iter().find(|(_, ip)| *ip == current) else {
        return std::future::pending().await;
    };

    let mut missed_checks = 0;
    loop {
        crate::polling::next_round(CHECK_EVERY).await;
        let assigned = assigned_addresses();
        if assigned.iter().any(|(_, ip)| *ip == current) {
            missed_checks = 0;
            continue;
        }

        // Detection may block on a DNS lookup.
        let detected = tokio::task::spawn_blocking(detect.clone()).await.ok().flatten();
        if let Some(new) = detected.filter(|new| replaces(*new, (&device, current), &assigned)) {
            tracing::warn!(
                "this machine's address changed from {current} to {new}; restarting to use it, pods keep running"
            );
            return;
        }

        missed_checks += 1;
        if missed_checks == WARN_AFTER {
            tracing::warn!(
                "the address {current} is no longer on {device}; restore it, or restart with another {flag}"
            );
        }
    }
}

/// While a device waits for its DHCP lease, the kernel picks a link-local address or one of another device. Neither
/// counts as a replacement.
fn replaces(new: IpAddr, (device, old): (&str, IpAddr), assigned: &AssignedAddresses) -> bool {
    let is_link_local = match new {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    let is_on_device = assigned.iter().any(|(name, ip)| name == device && *ip == new);
    is_on_device && !is_link_local && new != old && new.is_ipv4() == old.is_ipv4()
}

fn assigned_addresses() -> Vec<(String, IpAddr)> {
    let entries = nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|entry| {
        let address = entry.address?;
        let ip =
            address.as_sockaddr_in().map(|v4| v4.ip().into()).or(address.as_sockaddr_in6().map(|v6| v6.ip().into()));
        Some((entry.interface_name, ip?))
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_routable_address_on_the_same_device_replaces_the_old_one() {
        for (device, new, expected) in [
            ("eth0", "192.0.2.2", true),
            ("eth0", "198.51.100.2", true),
            ("eth1", "198.51.100.2", false),
            ("lo", "10.43.0.10", false),
            ("eth0", "169.254.3.4", false),
            ("eth0", "2001:db8::1", false),
        ] {
            let new: IpAddr = new.parse().unwrap();
            assert_eq!(
                replaces(new, ("eth0", [192, 0, 2, 1].into()), &[(device.into(), new)]),
                expected,
                "{device} {new}"
            );
        }
    }
}
