//! Snapshot of the kernel's links, addresses, routes and neighbours, and the result of a repair pass.

use skiff_netlink::Cidr;
use skiff_netlink::route::{Address, Link, Neighbour, Route, Rt};
use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;

/// Maximum items listed in one log line.
const LISTED_MAX: usize = 8;

#[derive(Debug, Default)]
pub struct Observed {
    /// By index.
    pub links: BTreeMap<u32, Link>,
    pub addresses: Vec<Address>,
    /// By destination.
    pub routes: BTreeMap<Cidr, Vec<Route>>,
    pub neighbours: HashSet<Neighbour>,
    pub forwardings: HashSet<Neighbour>,
}

impl Observed {
    pub fn read(rt: &mut Rt) -> skiff_netlink::Result<Observed> {
        let mut routes: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for route in rt.routes()? {
            routes.entry(route.to).or_default().push(route);
        }

        let links: BTreeMap<_, _> = rt.links()?.into_iter().map(|link| (link.index, link)).collect();
        let has_tunnel = links.values().any(|link| link.tunnel_source.is_some());

        Ok(Observed {
            links,
            addresses: rt.addresses()?,
            routes,
            neighbours: rt.neighbours()?.into_iter().collect(),
            forwardings: if has_tunnel { rt.forwardings()?.into_iter().collect() } else { HashSet::new() },
        })
    }

    pub fn is_up(&self, device: u32) -> bool {
        self.links.get(&device).is_some_and(|link| link.up)
    }

    pub fn has_address(&self, device: u32, ip: IpAddr) -> bool {
        self.addresses.iter().any(|address| (address.index, address.ip) == (device, ip))
    }

    /// Whether a route with this destination and next hop exists. The kernel lists an unreachable IPv6 route on the
    /// loopback device.
    pub fn has_route(&self, desired: &Route) -> bool {
        self.routes.get(&desired.to).into_iter().flatten().any(|route| {
            (route.kind, route.via) == (desired.kind, desired.via)
                && (desired.device.is_none() || route.device == desired.device)
                && (desired.source.is_none() || route.source == desired.source)
        })
    }
}

/// The outcome of one pass.
#[derive(Debug, Default)]
pub struct Repairs {
    pub restored: Vec<String>,
    /// Each with its cause.
    pub failed: Vec<String>,
}

impl Repairs {
    pub fn note<E: Into<anyhow::Error>>(&mut self, subject: String, outcome: Result<(), E>) {
        match outcome {
            Ok(()) => self.restored.push(subject),
            Err(error) => self.failed.push(format!("{subject} ({})", error.into())),
        }
    }
}

/// The first few items, and how many more there are.
pub fn summary(items: &[String]) -> String {
    let (listed, rest) = items.split_at(items.len().min(LISTED_MAX));
    listed.join(", ") + &if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) }
}
