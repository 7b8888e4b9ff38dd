//! The kernel parameters that a router of pods needs (the kernel's Documentation/networking/ip-sysctl.rst).

use anyhow::{Context, Result};
use skiff_netlink::netns::set_parameter;
use skiff_netlink::nft::Family;
use skiff_netlink::route::Link;

use crate::pods;

/// Makes the calling thread's namespace, whose devices these are, forward a family.
pub fn forward(family: Family, links: &[Link]) -> Result<()> {
    if family == Family::Ipv4 {
        set_parameter("net/ipv4/ip_forward", "1")?;
        // A packet may come back by another device than the one its source is reached by (VXLAN, several uplinks): loose, where it was strict.
        if is("net/ipv4/conf/all/rp_filter", "1") {
            set_parameter("net/ipv4/conf/all/rp_filter", "2")?;
        }
        return Ok(());
    }
    // A router hears no other routers unless it is told to: the machine would lose the default route that it has from them.
    for link in links.iter().filter(|link| pods::labelled(link).is_none()) {
        let of = |parameter: &str| format!("net/ipv6/conf/{}/{parameter}", link.name);
        if is(&of("accept_ra"), "1") && is(&of("forwarding"), "0") {
            set_parameter(&of("accept_ra"), "2")?;
        }
    }
    set_parameter("net/ipv6/conf/all/forwarding", "1").context("the cluster has IPv6; so must this machine's kernel")
}

fn is(name: &str, value: &str) -> bool {
    std::fs::read_to_string(format!("/proc/sys/{name}")).is_ok_and(|now| now.trim() == value)
}
