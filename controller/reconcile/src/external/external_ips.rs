//! Reports `externalIPs` that nodes ignore, because a load balancer of another namespace has the address.

use super::ports::ingress_points;
use crate::action::{Action, EventNote};
use skiff_view::{Resource, View};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub(super) fn events(view: &View) -> Vec<Action> {
    let with_external_ips: Vec<_> = view
        .services
        .iter()
        .filter_map(|(key, service)| Some((key, service.spec.as_ref()?.external_ips.as_ref()?)))
        .collect();

    let mut assigned = BTreeMap::<IpAddr, BTreeSet<&str>>::new();
    for (key, service) in view.services.iter().filter(|_| !with_external_ips.is_empty()) {
        for ip in ingress_points(service).iter().filter_map(|point| point.ip.as_ref()?.parse().ok()) {
            assigned.entry(ip).or_default().insert(&key.namespace);
        }
    }

    let events = with_external_ips.into_iter().filter_map(|(key, ips)| {
        let is_foreign = |ip: IpAddr| assigned.get(&ip).is_some_and(|owners| !owners.contains(key.namespace.as_str()));
        let ip = ips.iter().find(|ip| ip.parse().is_ok_and(is_foreign))?;
        let message =
            format!("externalIP {ip} is not served: a load balancer in another namespace has it; choose another");
        let identity = view.identity_at(&Resource::new("", "v1", "services"), key)?;
        EventNote::warning(identity, "Service", "AddressTaken", message).once(view)
    });
    events.collect()
}
