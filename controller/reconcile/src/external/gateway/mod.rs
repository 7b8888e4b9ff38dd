//! Evaluates Gateway API objects. One function produces both the verdicts for statuses and the configuration for nodes,
//! so the two always agree.
//!
//! Source: Gateway API reference, `gateway.networking.k8s.io/v1`. The CRDs may be installed by anyone, so nothing
//! relies on their defaults or validation rules.

mod backends;
mod conflicts;
mod filters;
mod gateways;
pub(super) mod hosts;
mod listeners;
mod matches;
pub(super) mod policies;
mod references;
pub(super) mod reservations;
mod routes;
mod rules;
mod settings;
mod verdict;

pub(super) use gateways::classes;
pub(super) use listeners::{Gateway, Listener, previous_status};
pub(super) use routes::Route;
pub use verdict::{CONTROLLER, GROUP};
pub(super) use verdict::{Fault, Verdict, fault};

use skiff_json::Value;
use skiff_routing::{Part, Socket};
use skiff_view::{Change, Key, View};
use std::collections::{BTreeMap, BTreeSet};

/// Evaluates Skiff's Gateways and their ListenerSets, oldest first, and all routes.
pub(super) fn evaluate(view: &View) -> (Vec<Gateway<'_>>, Vec<Route<'_>>) {
    let mut gateways = gateways::all(view);
    let mut routes = routes::all(view, &mut gateways);
    hosts::withhold_foreign(view, &gateways, &mut routes);
    (gateways, routes)
}

pub(super) fn ports(view: &View) -> BTreeSet<Socket> {
    gateways::all(view).iter().flat_map(Gateway::served).map(|listener| listener.socket()).collect()
}

/// The ports of the Gateway of each reservation.
pub(super) fn reserved_ports(view: &View) -> BTreeMap<Key, BTreeSet<Socket>> {
    let mut ports = BTreeMap::<Key, BTreeSet<Socket>>::new();
    for gateway in gateways::all(view) {
        for reservation in &gateway.reservations {
            ports
                .entry(reservation.key.clone())
                .or_default()
                .extend(gateway.served().map(|listener| listener.socket()));
        }
    }
    ports
}

/// The configuration for nodes to serve.
pub fn parts(view: &View) -> BTreeMap<Key, Part> {
    if classes(view).next().is_none() {
        return BTreeMap::new();
    }

    let (gateways, routes) = evaluate(view);
    let listeners = gateways.iter().map(|gateway| (gateway.object, listeners_part(gateway)));
    let routes = routes.into_iter().flat_map(|Route { object, served, .. }| {
        served.into_iter().flat_map(route_parts).map(move |part| (object, part))
    });
    let keyed_parts = listeners.chain(routes).map(|(object, part)| {
        let key = &object.identity.key;
        let plural = &object.identity.resource.plural;
        // COMPAT(0.4): those nodes keep what they have under a key whose new value they cannot decode.
        let is_dedicated = matches!(part, Part::DedicatedListeners { .. } | Part::DedicatedRoute(_));
        let suffix = if is_dedicated { " dedicated" } else { "" };
        // A space sorts before every character allowed in a name, so parts are ordered by object name.
        (Key::new(&key.namespace, format!("{} {plural}{suffix}", key.name)), part)
    });
    let mut parts: BTreeMap<_, _> = keyed_parts.collect();

    let authorities: BTreeSet<_> = parts.values().flat_map(ca_names).cloned().collect();
    parts.extend(authorities.into_iter().filter_map(|name| {
        let (namespace, map) = name.split_once('/')?;
        let pem = view.config_maps.get(&Key::new(namespace, map))?.ca.as_deref()?.to_owned();
        Some((Key::new(namespace, format!("{map} configmaps")), Part::Authority { name, pem }))
    }));
    parts
}

fn listeners_part(gateway: &Gateway<'_>) -> Part {
    let listeners = gateway.served().cloned().collect();
    match gateway.dedicated() {
        Some(name) => Part::DedicatedListeners { gateway: name, addresses: gateway.own_addresses(), listeners },
        None => Part::Listeners(listeners),
    }
}

fn route_parts(mut route: skiff_routing::Route) -> Vec<Part> {
    let attachments: Vec<_> = route.attachments.extract_if(.., |attachment| attachment.dedicated.is_some()).collect();

    let mut parts = Vec::new();
    if !attachments.is_empty() {
        parts.push(Part::DedicatedRoute(skiff_routing::Route { attachments, ..route.clone() }));
    }
    if !route.attachments.is_empty() {
        parts.push(Part::Route(route));
    }
    parts
}

/// The CA bundles that a part references.
fn ca_names(part: &Part) -> Vec<&String> {
    let of_clients =
        part.listeners().iter().flat_map(|listener| listener.clients.iter().chain(&listener.optional_clients));
    let backends = part.route().into_iter().flat_map(|route| &route.rules).flat_map(|rule| rule.action.backends());
    let of_backends = backends.filter_map(|(_, tls)| tls).flat_map(|tls| tls.authorities.names());
    of_clients.flatten().chain(of_backends).collect()
}

/// Whether this name is referenced at any depth. Kind and namespace are ignored, because an extra reconcile is cheaper
/// than a missed one.
fn mentions(value: &Value, name: &str) -> bool {
    match value {
        Value::Object(fields) => value["name"] == name || fields.values().any(|child| mentions(child, name)),
        Value::Array(children) => children.iter().any(|child| mentions(child, name)),
        _ => false,
    }
}

/// Whether a change can affect the evaluation.
pub fn is_affected_by(view: &View, change: &Change) -> bool {
    match (change.resource.group.as_str(), change.resource.plural.as_str()) {
        (GROUP, _) => true,
        _ if view.gateways.is_empty() => false,
        ("", "services" | "namespaces") | ("networking.k8s.io", "ingresses" | "ingressclasses") => true,
        ("", "nodes") => view.gateways.values().any(|gateway| !gateway.json["spec"]["addresses"].is_null()),
        ("", "secrets" | "configmaps") => {
            let referrers = view.gateways.values().chain(view.listener_sets.values());
            referrers
                .chain(view.backend_tls_policies.values())
                .any(|object| mentions(&object.json["spec"], &change.key.name))
        }
        // This slice holds the API server's port.
        ("discovery.k8s.io", _) => change.key.namespace == "default" && change.key.name.starts_with("kubernetes"),
        _ => false,
    }
}
