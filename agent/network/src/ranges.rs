//! Which ranges a cluster may use on this host. A range that the host already routes elsewhere would take that traffic, or lose its own.

use anyhow::{Result, bail};
use skiff_netlink::Cidr;
use skiff_netlink::route::{Route, Rt};

use crate::config::Ranges;
use crate::pods::PROTOCOL;

/// Checks a new cluster's ranges for pods and services against each other and against what this host routes.
///
/// # Errors
/// The ranges overlap each other, or one that a route of this host leads to; the message names both.
pub fn check_ranges(pods: Cidr, services: Cidr) -> Result<()> {
    check_apart(pods, services)?;
    check_host(pods, services, &Rt::open()?.routes()?)
}

/// The same for a node, with its own share.
pub(crate) fn check_node(Ranges { pods, cluster, services }: Ranges, routes: &[Route]) -> Result<()> {
    if !cluster.contains(pods.base()) || pods.prefix() < cluster.prefix() {
        bail!("the node's pod range {pods} is not within the cluster's {cluster}");
    }
    if pods.size() < 4 {
        bail!("the node's pod range {pods} has no room for a pod: it needs four addresses at least");
    }
    check_apart(cluster, services)?;
    check_host(cluster, services, routes)
}

fn check_apart(pods: Cidr, services: Cidr) -> Result<()> {
    if pods.overlaps(&services) {
        bail!("the pods' range {pods} and the services' {services} overlap: choose ranges apart");
    }
    Ok(())
}

/// Our own routes and host routes do not conflict. Neither does a wider route (a default route, a VPN): our more specific ones take precedence.
fn check_host(pods: Cidr, services: Cidr, routes: &[Route]) -> Result<()> {
    let foreign = || routes.iter().filter(|r| r.protocol != PROTOCOL && r.to.prefix() > 0 && r.to.size() > 1);
    for (range, whose) in [(pods, "pods"), (services, "services")] {
        if let Some(route) = foreign().find(|route| route.to.overlaps(&range) && route.to.prefix() >= range.prefix()) {
            bail!(
                "the range {range} for {whose} overlaps {}, which this host has a route to: choose another range",
                route.to
            );
        }
    }
    Ok(())
}

/// Whether this host has a network of ours with other ranges: there can be one.
///
/// # Errors
/// The kernel does not say.
pub fn is_taken(pods: Cidr, services: Cidr) -> Result<bool> {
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
    fn one_network_a_host() {
        let cidr = |text: &str| text.parse::<Cidr>().unwrap();
        let check = |to: &str, protocol: u8, expect: bool| {
            let routes = [Route::direct(cidr(to), 1, protocol)];
            assert_eq!(has_other(cidr("10.46.0.0/16"), cidr("10.47.0.0/24"), &routes), expect, "{to}");
        };
        check("10.42.3.0/24", PROTOCOL, true);
        check("10.42.3.0/24", 2, false);
        check("10.46.0.7/32", PROTOCOL, false);
        check("10.47.0.0/24", PROTOCOL, false);
    }

    #[test]
    fn a_range_that_the_host_routes_elsewhere_is_refused() {
        let cidr = |text: &str| text.parse::<Cidr>().unwrap();
        let check = |to: &str, protocol: u8, expect: bool| {
            let routes = [Route::direct(cidr(to), 1, protocol)];
            let said = check_host(cidr("10.42.0.0/16"), cidr("10.43.0.0/16"), &routes);
            assert_eq!(said.is_ok(), expect, "{to}: {said:?}");
        };
        let kernel = 2;
        check("0.0.0.0/0", kernel, true);
        check("192.168.1.0/24", kernel, true);
        check("10.42.7.0/24", kernel, false);
        check("10.0.0.0/8", kernel, true);
        check("0.0.0.0/1", kernel, true);
        check("10.42.0.0/15", kernel, true);
        check("10.43.0.0/16", kernel, false);
        check("10.42.7.0/24", PROTOCOL, true);
        check("10.42.0.5/32", kernel, true);
        assert!(check_apart(cidr("10.42.0.0/16"), cidr("10.42.128.0/17")).is_err());
    }
}
