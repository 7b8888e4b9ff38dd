//! Evaluates Gateway API objects. One function produces both the verdicts for statuses and the configuration for nodes,
//! so the two always agree.
//!
//! Source: Gateway API reference, `gateway.networking.k8s.io/v1`. The CRDs may be installed by anyone, so nothing
//! relies on their defaults or validation rules.

mod backends;
mod filters;
mod gateways;
mod listeners;
mod matches;
pub(super) mod policies;
mod references;
mod routes;
mod rules;
mod settings;
mod verdict;

pub(super) use gateways::classes;
pub(super) use listeners::{Gateway, Listener};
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
    let routes = routes::all(view, &mut gateways);
    (gateways, routes)
}

pub(super) fn ports(view: &View) -> BTreeSet<Socket> {
    gateways::all(view).iter().flat_map(Gateway::served).map(|listener| listener.socket()).collect()
}

/// The configuration for nodes to serve.
pub fn parts(view: &View) -> BTreeMap<Key, Part> {
    if classes(view).next().is_none() {
        return BTreeMap::new();
    }

    let (gateways, routes) = evaluate(view);
    let listeners =
        gateways.iter().map(|gateway| (gateway.object, Part::Listeners(gateway.served().cloned().collect())));
    let routes = routes.into_iter().filter_map(|route| Some((route.object, Part::Route(route.served?))));
    let keyed_parts = listeners.chain(routes).map(|(object, part)| {
        let key = &object.identity.key;
        let plural = &object.identity.resource.plural;
        // A space sorts before every character allowed in a name, so parts are ordered by object name.
        (Key::new(&key.namespace, format!("{} {plural}", key.name)), part)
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

/// The CA bundles that a part references.
fn ca_names(part: &Part) -> Vec<&String> {
    match part {
        Part::Listeners(listeners) => listeners.iter().flat_map(|listener| listener.clients.iter().flatten()).collect(),
        Part::Route(route) => {
            let backends = route.rules.iter().flat_map(|rule| rule.action.backends());
            backends.filter_map(|(_, tls)| tls).flat_map(|tls| tls.authorities.names()).collect()
        }
        Part::Challenges(_) | Part::Authority { .. } => Vec::new(),
    }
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
        ("", "services" | "namespaces") => true,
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
