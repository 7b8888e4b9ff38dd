//! Sysctls required to route pod traffic (see the kernel's Documentation/networking/ip-sysctl.rst).

use crate::{peers, pods};
use anyhow::{Context, Result};
use skiff_netlink::netns;
use skiff_netlink::nft::Family;
use skiff_netlink::route::Link;

/// Enables forwarding of a family in the calling thread's namespace, which has these devices. Returns the sysctls that
/// it had to change.
pub fn enable_forwarding(family: Family, links: &[Link]) -> Result<Vec<String>> {
    let mut changed = Vec::new();
    let mut set_parameter = |name: &str, value: &str| {
        if !has_value(name, value) {
            changed.push(format!("sysctl {}", name.replace('/', ".")));
        }
        netns::set_parameter(name, value)
    };

    if family == Family::Ipv4 {
        set_parameter("net/ipv4/ip_forward", "1")?;
        for link in
            links.iter().filter(|link| pods::parse_label(link).is_some() || link.name.starts_with(peers::DEVICES))
        {
            let name = format!("net/ipv4/conf/{}/forwarding", link.name);
            if has_value(&name, "0") {
                set_parameter(&name, "1")?;
            }
        }

        // Replies may arrive on a different device (VXLAN, several uplinks), so strict reverse path filtering is
        // relaxed to loose.
        if has_value("net/ipv4/conf/all/rp_filter", "1") {
            set_parameter("net/ipv4/conf/all/rp_filter", "2")?;
        }
        return Ok(changed);
    }

    // With forwarding on, router advertisements are ignored unless `accept_ra` is 2, and the host would lose its
    // default route.
    for link in links.iter().filter(|link| pods::parse_label(link).is_none()) {
        let sysctl_path = |parameter: &str| format!("net/ipv6/conf/{}/{parameter}", link.name);
        if has_value(&sysctl_path("accept_ra"), "1") && has_value(&sysctl_path("forwarding"), "0") {
            set_parameter(&sysctl_path("accept_ra"), "2")?;
        }
    }

    set_parameter("net/ipv6/conf/all/forwarding", "1")
        .context("the cluster uses IPv6, which this machine's kernel must support")?;
    for link in links.iter().filter(|link| pods::parse_label(link).is_some()) {
        let name = format!("net/ipv6/conf/{}/accept_ra", link.name);
        if has_value(&name, "1") || has_value(&name, "2") {
            set_parameter(&name, "0")?;
        }
    }
    Ok(changed)
}

fn has_value(name: &str, value: &str) -> bool {
    std::fs::read_to_string(format!("/proc/sys/{name}")).is_ok_and(|current| current.trim() == value)
}
