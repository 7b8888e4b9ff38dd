//! Load balancers with addresses of their own: which of the pool's each has, and which node answers for them.
//!
//! Both stand in the Service's status, and both stay as long as they can: an address that changes breaks names, a node that changes breaks connections.

use super::ports::given;
use super::{addresses, is_local, nodes_with_pods, open_nodes};
use crate::action::{Action, Context, Plan, value};
use k8s_openapi::api::core::v1::{LoadBalancerIngress, LoadBalancerStatus, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use skiff_api::ingress::{ANNOUNCED, announcer, is_pooled};
use skiff_view::{Key, Resource};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The reason and the message of a condition that is false.
type Lack = (&'static str, String);

pub(super) fn plan(c: &Context<'_>, plan: &mut Plan) {
    let mut services: Vec<_> = c.view.services.iter().filter(|(_, service)| is_pooled(service)).collect();
    if services.is_empty() {
        return;
    }
    services.sort_by_key(|(key, service)| (service.metadata.creation_timestamp.as_ref().map(|at| at.0), *key));
    let mut free: BTreeSet<IpAddr> = c.settings.balancer_pool.iter().copied().collect();
    let kept: Vec<_> = services.iter().map(|(_, service)| keep(service, &mut free)).collect();
    // Only now: no node takes an address from a Service by calling it its own.
    for ip in c.view.nodes.values().flat_map(|node| addresses(node)).flat_map(|ip| ip.parse::<IpAddr>()) {
        free.remove(&ip);
    }
    let mut nodes: BTreeMap<&str, Place> = BTreeMap::new();
    for (ip, node) in open_nodes(c) {
        nodes.entry(node.metadata.name.as_deref().unwrap_or_default()).or_default().families.push(ip.contains(':'));
    }
    for name in services.iter().filter_map(|(_, service)| announcer(service)) {
        nodes.entry(name).and_modify(|place| place.services += 1);
    }
    for ((key, service), mut ips) in services.into_iter().zip(kept) {
        let lack = complete(service, &mut ips, &mut free);
        let node = lack.filter(|_| ips.is_empty()).map_or_else(|| choose(c, (key, service), &ips, &mut nodes), Err);
        let changed = with_status(c, service, &ips, node);
        if changed.status != service.status {
            let resource = Resource::new("", "v1", "services");
            plan.push(Action::Update { resource, object: value(&changed), subresource: Some("status") });
        }
    }
}

/// A node that takes traffic from outside.
#[derive(Default)]
struct Place {
    /// For each of its addresses, whether it is IPv6.
    families: Vec<bool>,
    /// For how many it answers.
    services: usize,
}

/// For each family of a Service, whether it is IPv6, and the address that it asks for (`loadBalancerIP`).
fn wishes(service: &Service) -> impl Iterator<Item = (bool, Option<IpAddr>)> {
    let named = service.spec.as_ref().and_then(|spec| spec.load_balancer_ip.as_ref()?.parse::<IpAddr>().ok());
    let families =
        service.spec.iter().flat_map(|spec| spec.ip_families.iter().flatten()).map(|family| family == "IPv6");
    families.map(move |is_ipv6| (is_ipv6, named.filter(|ip| ip.is_ipv6() == is_ipv6)))
}

/// Takes the first of `among` that is free and as wished.
fn take(among: Vec<IpAddr>, (is_ipv6, named): (bool, Option<IpAddr>), free: &mut BTreeSet<IpAddr>) -> Option<IpAddr> {
    among.into_iter().find(|ip| ip.is_ipv6() == is_ipv6 && named.is_none_or(|named| named == *ip) && free.remove(ip))
}

fn keep(service: &Service, free: &mut BTreeSet<IpAddr>) -> Vec<IpAddr> {
    let has = || given(service).iter().filter_map(|place| place.ip.as_ref()?.parse().ok()).collect();
    wishes(service).filter_map(|wish| take(has(), wish, free)).collect()
}

/// Adds an address for each family that has none, or says what is missing.
fn complete(service: &Service, ips: &mut Vec<IpAddr>, free: &mut BTreeSet<IpAddr>) -> Option<Lack> {
    let mut lack = None;
    for (at, wish) in wishes(service).enumerate() {
        if ips.iter().any(|ip| ip.is_ipv6() == wish.0) {
            continue;
        }
        match (take(free.iter().copied().collect(), wish, free), wish.1) {
            (Some(ip), _) => ips.insert(at.min(ips.len()), ip),
            (None, Some(named)) => {
                lack = Some(format!("{named} is taken, or not in the servers' --load-balancer-pool"))
            }
            (None, None) => {
                lack = Some("no address of its family is free: see the servers' --load-balancer-pool".into())
            }
        }
    }
    lack.map(|message| ("NoAddress", message))
}

/// The node that has it, if that still can; else the one that has fewest.
fn choose(
    c: &Context<'_>,
    (key, service): (&Key, &Service),
    ips: &[IpAddr],
    nodes: &mut BTreeMap<&str, Place>,
) -> Result<String, Lack> {
    let with_pods = is_local(service).then(|| nodes_with_pods(c.view, key));
    let fitting = nodes.iter_mut().filter(|(name, place)| {
        ips.iter().all(|ip| place.families.contains(&ip.is_ipv6()))
            && with_pods.as_ref().is_none_or(|with| with.contains(**name))
    });
    let is_new = |name: &str| announcer(service) != Some(name);
    let Some((name, place)) = fitting.min_by_key(|(name, place)| (is_new(name), place.services)) else {
        let pods = if with_pods.is_some() { ", and a ready pod of it" } else { "" };
        return Err(("NoNode", format!("no node that takes traffic from outside has addresses of its families{pods}")));
    };
    place.services += usize::from(is_new(name));
    Ok((*name).to_owned())
}

fn with_status(c: &Context<'_>, service: &Service, ips: &[IpAddr], node: Result<String, Lack>) -> Service {
    let mut changed = service.clone();
    let status = changed.status.get_or_insert_default();
    let place = |ip: &IpAddr| LoadBalancerIngress {
        ip: Some(ip.to_string()),
        ip_mode: Some("VIP".into()),
        ..Default::default()
    };
    status.load_balancer =
        Some(LoadBalancerStatus { ingress: (!ips.is_empty()).then(|| ips.iter().map(place).collect()) });
    let (is, (reason, message)) = node.map_or_else(|lack| ("False", lack), |name| ("True", ("ByNode", name)));
    let conditions = status.conditions.get_or_insert_default();
    let mut ours = conditions.iter().filter(|one| one.type_ == ANNOUNCED);
    if ours.next().is_none_or(|one| one.status != is || one.message != message) {
        conditions.retain(|one| one.type_ != ANNOUNCED);
        let (type_, status, reason) = (ANNOUNCED.into(), is.into(), reason.into());
        conditions.push(Condition {
            type_,
            status,
            reason,
            message,
            last_transition_time: Time(c.now),
            observed_generation: None,
        });
    }
    changed
}
