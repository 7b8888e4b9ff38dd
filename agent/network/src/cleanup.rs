//! Removes a stopped node's network from the kernel, for `skiff uninstall` or a change of its pod range.
//!
//! Everything is found by its mark (route protocol, device alias, table name), so the data directory may be gone.

use crate::{dns_redirect, encrypted, firewall, layout, loopback, members, peers, pods, policies};
use anyhow::Result;
use skiff_netlink::Cidr;
use skiff_netlink::nft::{Family, Nft};
use skiff_netlink::route::Rt;

/// Removes the node's devices, addresses, routes, tables and firewall rules from the calling thread's namespace.
///
/// `own_ranges` lists the node's ranges, if they are known. `standalone_ranges` lists those of standalone
/// containers, whose network has the same marks and is kept.
///
/// # Errors
/// The kernel or the host's firewall rejects a change. The call can be repeated.
pub fn remove_node(own_ranges: &[Cidr], standalone_ranges: &[Cidr]) -> Result<()> {
    let overlaps = |ranges: &[Cidr], range: Cidr| ranges.iter().any(|other_range| other_range.overlaps(&range));
    let is_standalone = |range: Cidr| overlaps(standalone_ranges, range) && !overlaps(own_ranges, range);
    let mut rt = Rt::open()?;
    let marked = rt.routes()?.into_iter().filter(|route| route.protocol == pods::PROTOCOL);
    let (standalone_routes, routes): (Vec<_>, Vec<_>) = marked.partition(|route| is_standalone(route.to));

    // The routes go last, because they identify the addresses and the tables' owner if this is interrupted.
    let ranges: Vec<_> = routes.iter().map(|route| route.to).chain(own_ranges.iter().copied()).collect();
    let loopback_index = rt.link("lo")?.map(|link| link.index);
    for address in rt.addresses()? {
        let host = Cidr::host(address.ip);
        if Some(address.index) == loopback_index && address.prefix == host.prefix() && overlaps(&ranges, host) {
            rt.delete_address(address)?;
        }
    }

    let has_network = standalone_routes.is_empty() || !routes.is_empty();
    for link in rt.links()? {
        let is_pod = pods::parse_label(&link).is_some_and(|(_, ips)| !is_standalone(Cidr::host(ips[0])));
        let is_tunnel = [peers::DEVICE, encrypted::DEVICE].contains(&link.name.as_str());
        if is_pod || is_tunnel {
            rt.delete_link(link.index)?;
        }
    }

    if let Some(mut nft) = Nft::open_if_supported()?.filter(|_| has_network) {
        let tables = [
            layout::TABLE,
            loopback::TABLE,
            policies::TABLE,
            dns_redirect::TABLE,
            encrypted::GUARD_TABLE,
            members::TABLE,
        ];
        for table in tables {
            [Family::Ipv4, Family::Ipv6].into_iter().try_for_each(|family| nft.drop_table(family, table))?;
        }
    }

    routes.iter().try_for_each(|route| rt.delete_route(route))?;
    firewall::remove()
}

/// Removes the pod devices, addresses and routes of ranges that the node no longer has.
///
/// # Errors
/// The kernel rejects a change. The call can be repeated.
pub fn remove_pod_ranges(ranges: &[Cidr]) -> Result<()> {
    let is_inside = |ip| ranges.iter().any(|range| range.contains(ip));
    let mut rt = Rt::open()?;

    for link in rt.links()? {
        if pods::parse_label(&link).is_some_and(|(_, ips)| is_inside(ips[0])) {
            rt.delete_link(link.index)?;
        }
    }

    for route in rt.routes()? {
        if route.protocol == pods::PROTOCOL && is_inside(route.to.base()) && is_inside(route.to.last()) {
            rt.delete_route(&route)?;
        }
    }

    for address in rt.addresses()?.into_iter().filter(|address| is_inside(address.ip)) {
        rt.delete_address(address)?;
    }
    Ok(())
}
