//! The kernel parameters that a router of pods needs (the kernel's Documentation/networking/ip-sysctl.rst).

use anyhow::{Context, Result};
use skiff_netlink::netns;
use skiff_netlink::nft::Family;
use skiff_netlink::route::Link;

use crate::{peers, pods};

/// Enables forwarding of a family in the calling thread's namespace, which has these devices. Returns the sysctls that it had to change.
pub fn forward(family: Family, links: &[Link]) -> Result<Vec<String>> {
    let mut changed = Vec::new();
    let mut set_parameter = |name: &str, value: &str| {
        changed.extend((!is(name, value)).then(|| format!("sysctl {}", name.replace('/', "."))));
        netns::set_parameter(name, value)
    };
    if family == Family::Ipv4 {
        set_parameter("net/ipv4/ip_forward", "1")?;
        for link in links.iter().filter(|link| pods::labelled(link).is_some() || link.name.starts_with(peers::DEVICES))
        {
            let name = format!("net/ipv4/conf/{}/forwarding", link.name);
            if is(&name, "0") {
                set_parameter(&name, "1")?;
            }
        }
        // A packet may come back by another device than the one its source is reached by (VXLAN, several uplinks): loose, where it was strict.
        if is("net/ipv4/conf/all/rp_filter", "1") {
            set_parameter("net/ipv4/conf/all/rp_filter", "2")?;
        }
        return Ok(changed);
    }
    // A router hears no other routers unless it is told to: the machine would lose the default route that it has from them.
    for link in links.iter().filter(|link| pods::labelled(link).is_none()) {
        let of = |parameter: &str| format!("net/ipv6/conf/{}/{parameter}", link.name);
        if is(&of("accept_ra"), "1") && is(&of("forwarding"), "0") {
            set_parameter(&of("accept_ra"), "2")?;
        }
    }
    set_parameter("net/ipv6/conf/all/forwarding", "1")
        .context("the cluster has IPv6; so must this machine's kernel")?;
    for link in links.iter().filter(|link| pods::labelled(link).is_some()) {
        let name = format!("net/ipv6/conf/{}/accept_ra", link.name);
        if is(&name, "1") || is(&name, "2") {
            set_parameter(&name, "0")?;
        }
    }
    Ok(changed)
}

fn is(name: &str, value: &str) -> bool {
    std::fs::read_to_string(format!("/proc/sys/{name}")).is_ok_and(|now| now.trim() == value)
}
