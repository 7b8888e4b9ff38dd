//! Decides which Gateways get addresses of the load balancer pool, and writes their reservations.
//!
//! A Gateway keeps such an address until it names another or is deleted, because DNS records point to it. For the same
//! reason, a Gateway that works on the nodes' addresses leaves them only on request.

use super::gateway::reservations::{self, NAMESPACE, PROXY, PROXY_LABEL, Reservation};
use super::gateway::{Fault, GROUP, Gateway};
use super::ports::ingress_points;
use crate::action::{Action, Context, Plan};
use skiff_json::json;
use skiff_objects::ingress::{ANNOUNCED, POOL, is_pooled, pool_share};
use skiff_types::meta::str_at;
use skiff_view::{Key, Resource, View};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Why a Gateway lacks the address that it needs.
#[derive(Debug)]
pub enum Shortage {
    /// The pool has not decided yet.
    Awaited,
    Refused(Fault),
}

#[derive(Clone, Copy)]
struct Request {
    is_ipv6: bool,
    address: Option<IpAddr>,
}

/// The pool addresses that each namespace holds or awaits, by whether they are IPv6.
type Usage = BTreeMap<(String, bool), usize>;

/// `gateways` are oldest first. Returns the shortages by Gateway.
pub fn plan(context: &Context<'_>, gateways: &[Gateway<'_>], plan: &mut Plan) -> BTreeMap<Key, Shortage> {
    let is_working = |gateway: &&Gateway<'_>| {
        gateway.listeners.iter().any(|listener| listener.was_accepted && listener.served.is_ok())
    };
    let working: BTreeSet<_> =
        gateways.iter().filter(is_working).map(|gateway| &gateway.gateway.identity.key).collect();
    let node_addresses = context.view.nodes.values().flat_map(|node| super::addresses(node));
    let shared: BTreeSet<IpAddr> =
        node_addresses.flat_map(|ip| ip.parse()).chain(context.settings.virtual_ip).collect();

    let mut usage = usage(context, gateways);
    let mut kept = BTreeSet::new();
    let mut shortages = BTreeMap::new();
    for gateway in gateways.iter().filter(|gateway| !gateway.is_set()) {
        let key = &gateway.object.identity.key;
        let requests = requests(context, gateway, working.contains(key), &shared);
        kept.extend(requests.iter().map(|request| reservations::key(gateway.object, request.is_ipv6)));

        let lacking: Vec<_> =
            requests.iter().filter_map(|request| reserve(context, gateway, *request, &mut usage, plan)).collect();
        if gateway.dedicated().is_some() && (requests.is_empty() || !lacking.is_empty()) {
            kept.extend(gateway.reservations.iter().map(|reservation| reservation.key.clone()));
        }

        let shortage = lacking.into_iter().max_by_key(|shortage| matches!(shortage, Shortage::Awaited));
        shortages.extend(shortage.map(|shortage| (Key::clone(key), shortage)));
    }

    plan.actions.extend(releases(context.view, kept));
    shortages
}

/// Deletes the reservations that are not `kept`, except those of Gateways that could not be evaluated.
fn releases(view: &View, mut kept: BTreeSet<Key>) -> Vec<Action> {
    // A server that has just started has the CRD before its objects.
    let definitions = Resource::new("apiextensions.k8s.io", "v1", "customresourcedefinitions");
    let is_defined = view.identity_at(&definitions, &Key::new("", format!("gateways.{GROUP}"))).is_some();
    if is_defined && view.kinds().stored(GROUP, "gateways").is_none() {
        return Vec::new();
    }

    for gateway in view.gateways.values() {
        let class = Key::new("", str_at(&gateway.json, &["spec", "gatewayClassName"]));
        if view.gateway_classes.get(&class).is_none() {
            kept.extend(reservations::of(view, gateway).into_iter().map(|reservation| reservation.key));
        }
    }

    let unused = reservations::all(view).filter(|reservation| !kept.contains(&reservation.key));
    let deletions = unused.map(|Reservation { key, service }| Action::Delete {
        resource: services(),
        key,
        uid: service.metadata.uid.clone().unwrap_or_default(),
        resource_version: None,
        propagation: None,
        grace_seconds: None,
    });
    deletions.collect()
}

fn services() -> Resource {
    Resource::new("", "v1", "services")
}

fn usage(context: &Context<'_>, gateways: &[Gateway<'_>]) -> Usage {
    let mut usage = Usage::new();
    let pooled = context.view.services.iter().filter(|(_, service)| is_pooled(service));
    for (key, service) in pooled.filter(|(_, service)| !reservations::is_reservation(service)) {
        for ip in ingress_points(service).iter().flat_map(|point| &point.ip) {
            *usage.entry((key.namespace.clone(), ip.contains(':'))).or_default() += 1;
        }
    }

    for gateway in gateways.iter().filter(|gateway| !gateway.is_set()) {
        for reservation in &gateway.reservations {
            let is_ipv6 = reservation.key == reservations::key(gateway.object, true);
            *usage.entry((gateway.object.identity.key.namespace.clone(), is_ipv6)).or_default() += 1;
        }
    }
    usage
}

/// What a Gateway needs from the pool, at most one address per family. `shared` has the nodes' addresses.
fn requests(context: &Context<'_>, gateway: &Gateway<'_>, is_working: bool, shared: &BTreeSet<IpAddr>) -> Vec<Request> {
    let named = &gateway.settings.addresses;
    let families = context.settings.pod_ranges.iter().map(|range| range.base.is_ipv6());

    if named.is_empty() {
        let must_move = !is_working && gateway.listeners.iter().any(|listener| listener.is_displaced);
        let awaits_named = gateway.dedicated().is_some() && gateway.own_addresses().is_empty();
        return families
            .filter(|_| must_move || awaits_named)
            .map(|is_ipv6| Request { is_ipv6, address: None })
            .collect();
    }
    if named.iter().any(|ip| shared.contains(ip)) {
        return Vec::new();
    }

    let pool = &context.settings.balancer_pool;
    let pooled = families.filter_map(|is_ipv6| named.iter().find(|ip| ip.is_ipv6() == is_ipv6 && pool.contains(ip)));
    pooled.map(|ip| Request { is_ipv6: ip.is_ipv6(), address: Some(*ip) }).collect()
}

fn reserve(
    context: &Context<'_>,
    gateway: &Gateway<'_>,
    request: Request,
    usage: &mut Usage,
    plan: &mut Plan,
) -> Option<Shortage> {
    let reason = if request.address.is_some() { "AddressNotUsable" } else { "AddressNotAssigned" };
    let refuse =
        |cause: &str| Some(Shortage::Refused(Fault { reason, message: format!("it needs its own address: {cause}") }));
    let key = reservations::key(gateway.object, request.is_ipv6);

    if let Some(reservation) = gateway.reservations.iter().find(|reservation| reservation.key == key) {
        if reservation.address().is_some_and(|ip| request.address.is_none_or(|named| named == ip)) {
            return None;
        }
        // The patch gives up the current address, so the named one must be certain.
        if let Some((current, named)) = reservation.address().zip(request.address) {
            if is_contested(context.view, &key, named) {
                return refuse(&format!(
                    "{named} is taken, so it keeps {current}; name a free one of --load-balancer-pool"
                ));
            }
            if !plan.actions.is_empty() {
                return Some(Shortage::Awaited);
            }
        }
        if reservation.requested() != request.address {
            let patch = json!({"spec": {"loadBalancerIP": request.address}});
            plan.push(Action::Patch { resource: services(), key, subresource: None, patch });
            return Some(Shortage::Awaited);
        }

        let mut conditions = reservation.service.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let refusal = conditions.find(|condition| condition.type_ == ANNOUNCED && condition.reason == "NoAddress");
        return refusal.map_or(Some(Shortage::Awaited), |condition| refuse(&condition.message));
    }

    let pool_size = context.settings.balancer_pool.iter().filter(|ip| ip.is_ipv6() == request.is_ipv6).count();
    if pool_size == 0 {
        return refuse("give the servers a range of unused addresses with --load-balancer-pool");
    }

    let used = usage.entry((gateway.object.identity.key.namespace.clone(), request.is_ipv6)).or_default();
    if *used >= pool_share(pool_size) {
        return refuse(&format!(
            "its namespace has its share of the pool, {} of {pool_size}; enlarge the servers' --load-balancer-pool",
            pool_share(pool_size)
        ));
    }

    *used += 1;
    plan.push(creation(gateway, &key, request));
    Some(Shortage::Awaited)
}

/// Whether a Service other than `own` has this address, names it, or waits for any of its family.
fn is_contested(view: &View, own: &Key, ip: IpAddr) -> bool {
    let is_same = |text: &String| text.parse() == Ok(ip);
    let mut others = view.services.iter().filter(|(key, service)| *key != own && is_pooled(service));

    others.any(|(_, service)| {
        let Some(spec) = &service.spec else { return false };
        let mut assigned = ingress_points(service).iter().flat_map(|point| &point.ip);
        let held = assigned.find(|text| text.contains(':') == ip.is_ipv6());
        let has_family = spec.ip_families.iter().flatten().any(|family| (family == "IPv6") == ip.is_ipv6());

        held.is_some_and(is_same) || spec.load_balancer_ip.as_ref().map_or(has_family && held.is_none(), is_same)
    })
}

fn creation(gateway: &Gateway<'_>, key: &Key, request: Request) -> Action {
    let description = format!("Reserves an address for the Gateway {}.", gateway.object.identity.key);
    let family = if request.is_ipv6 { "IPv6" } else { "IPv4" };
    let mut object = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"namespace": NAMESPACE, "name": key.name, "labels": {PROXY_LABEL: PROXY},
            "annotations": {"kubernetes.io/description": description}},
        "spec": {"type": "LoadBalancer", "loadBalancerClass": POOL, "ipFamilies": [family],
            "allocateLoadBalancerNodePorts": false, "ports": [{"name": "unused", "port": 9}]},
    });
    if let Some(ip) = request.address {
        object["spec"]["loadBalancerIP"] = ip.to_string().into();
    }
    Action::Create { resource: services(), object, announce: None }
}
