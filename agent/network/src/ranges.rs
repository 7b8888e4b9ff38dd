//! Validates cluster CIDRs against the host's routes. An overlap would hijack the host's traffic or lose the cluster's.

use crate::config::Ranges;
use crate::pods::PROTOCOL;
use anyhow::{Result, bail};
use skiff_netlink::Cidr;
use skiff_netlink::route::{Route, Rt};

/// Checks a new cluster's pod and Service CIDRs against each other and the host's routes.
///
/// # Errors
/// The ranges overlap each other or a host route. The message names both.
pub fn check_ranges(pods: Cidr, services: Cidr) -> Result<()> {
    check_disjoint(pods, services)?;
    check_host(pods, services, &Rt::open()?.routes()?)
}

/// Like [`check_ranges`], and also checks the node's pod CIDR.
pub(crate) fn check_node(Ranges { pods, cluster, services }: Ranges, routes: &[Route]) -> Result<()> {
    if !cluster.contains(pods.base()) || pods.prefix() < cluster.prefix() {
        bail!("the node's pod range {pods} is not within the cluster's {cluster}");
    }
    if pods.size() < 4 {
        bail!("the node's pod range {pods} is too small: it needs at least four addresses");
    }
    check_disjoint(cluster, services)?;
    check_host(cluster, services, routes)
}

fn check_disjoint(pods: Cidr, services: Cidr) -> Result<()> {
    if pods.overlaps(&services) {
        bail!("the pod range {pods} and the service range {services} overlap: choose separate ranges");
    }
    Ok(())
}

/// Our own routes and host routes do not conflict. Neither does a wider route (a default route, a VPN): our more
/// specific ones take precedence.
fn check_host(pods: Cidr, services: Cidr, routes: &[Route]) -> Result<()> {
    let foreign_routes =
        || routes.iter().filter(|route| route.protocol != PROTOCOL && route.to.prefix() > 0 && route.to.size() > 1);
    for (range, purpose) in [(pods, "pods"), (services, "services")] {
        if let Some(route) =
            foreign_routes().find(|route| route.to.overlaps(&range) && route.to.prefix() >= range.prefix())
        {
            bail!(
                "the range {range} for {purpose} overlaps {}, which this host has a route to: choose another range",
                route.to
            );
        }
    }
    Ok(())
}

/// Whether the host already has a Skiff network with different ranges. Only one is supported.
///
/// # Errors
/// The routes cannot be read.
pub fn has_other_network(pods: Cidr, services: Cidr) -> Result<bool> {
    Ok(has_other(pods, services, &Rt::open()?.routes()?))
}

fn has_other(pods: Cidr, services: Cidr, routes: &[Route]) -> bool {
    let is_other = |route: &&Route| !route.to.overlaps(&pods) && !route.to.overlaps(&services);
    routes.iter().filter(|route| route.protocol == PROTOCOL).any(|route| is_other(&route))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_other_network_on_host() {
        let cidr = |text: &str| text.parse::<Cidr>().unwrap();

        for (destination, protocol, expected) in [
            ("10.42.3.0/24", PROTOCOL, true),
            ("10.42.3.0/24", 2, false),
            ("10.46.0.7/32", PROTOCOL, false),
            ("10.47.0.0/24", PROTOCOL, false),
        ] {
            let routes = [Route::direct(cidr(destination), 1, protocol)];
            assert_eq!(has_other(cidr("10.46.0.0/16"), cidr("10.47.0.0/24"), &routes), expected, "{destination}");
        }
    }

    #[test]
    fn rejects_range_overlapping_host_route() {
        let cidr = |text: &str| text.parse::<Cidr>().unwrap();
        let kernel = 2;

        for (destination, protocol, expected) in [
            ("0.0.0.0/0", kernel, true),
            ("192.168.1.0/24", kernel, true),
            ("10.42.7.0/24", kernel, false),
            ("10.0.0.0/8", kernel, true),
            ("0.0.0.0/1", kernel, true),
            ("10.42.0.0/15", kernel, true),
            ("10.43.0.0/16", kernel, false),
            ("10.42.7.0/24", PROTOCOL, true),
            ("10.42.0.5/32", kernel, true),
        ] {
            let routes = [Route::direct(cidr(destination), 1, protocol)];
            let result = check_host(cidr("10.42.0.0/16"), cidr("10.43.0.0/16"), &routes);
            assert_eq!(result.is_ok(), expected, "{destination}: {result:?}");
        }

        assert!(check_disjoint(cidr("10.42.0.0/16"), cidr("10.42.128.0/17")).is_err());
    }
}
