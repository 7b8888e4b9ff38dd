//! What the objects of the Gateway API come to. One function says it: statuses are written from its verdicts and nodes are told of its parts, so both agree.
//!
//! Source: Gateway API reference, `gateway.networking.k8s.io/v1`. The definitions may be anybody's, so nothing relies on their defaults or on their rules.

mod listeners;
mod references;
mod routes;
mod rules;
mod verdict;

pub(super) use listeners::{Gateway, Listener, classes};
pub(super) use routes::Route;
pub use verdict::{CONTROLLER, GROUP};
pub(super) use verdict::{Fault, Verdict, fault};

use skiff_routing::Part;
use skiff_view::{Change, Key, View};
use std::collections::{BTreeMap, BTreeSet};

/// The Gateways of the nodes' classes, oldest first, and all routes.
pub(super) fn judge(view: &View) -> (Vec<Gateway<'_>>, Vec<Route<'_>>) {
    let mut gateways = listeners::gateways(view);
    let routes = routes::all(view, &mut gateways);
    (gateways, routes)
}

pub(super) fn ports(view: &View) -> BTreeSet<u16> {
    listeners::gateways(view).iter().flat_map(Gateway::served).map(|listener| listener.port).collect()
}

/// What nodes are to serve.
pub fn parts(view: &View) -> BTreeMap<Key, Part> {
    if classes(view).next().is_none() {
        return BTreeMap::new();
    }
    let (gateways, routes) = judge(view);
    let listeners = gateways.iter().map(|one| (one.object, Part::Listeners(one.served().cloned().collect())));
    let routes = routes.into_iter().filter_map(|one| Some((one.object, Part::Route(one.served?))));
    let named = listeners.chain(routes).map(|(object, part)| {
        let (key, plural) = (&object.identity.key, &object.identity.resource.plural);
        // A blank comes before all that a name may have: parts are in the order of their objects' names.
        (Key::new(&key.namespace, format!("{} {plural}", key.name)), part)
    });
    named.collect()
}

/// Whether they may be others after a change.
pub fn concerns(view: &View, change: &Change) -> bool {
    match (change.resource.group.as_str(), change.resource.plural.as_str()) {
        (GROUP, _) => true,
        _ if view.gateways.is_empty() => false,
        ("", "services" | "namespaces") => true,
        ("", "secrets") => view.gateways.values().any(|gateway| listeners::names_secret(gateway, &change.key.name)),
        // It has the port of the API.
        ("discovery.k8s.io", _) => change.key.namespace == "default" && change.key.name.starts_with("kubernetes"),
        _ => false,
    }
}
