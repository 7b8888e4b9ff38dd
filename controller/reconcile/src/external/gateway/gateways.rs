//! Collects Gateways and the ListenerSets that they allow, in precedence order.
//!
//! A ListenerSet is evaluated as a Gateway with its parent's settings. Its age is its own, capped at its parent's, so
//! attaching to an old Gateway gives no precedence.

use super::super::ports::PortTable;
use super::conflicts;
use super::listeners::{self, Gateway};
use super::references::{Referrer, parent};
use super::settings::{GatewaySettings, without_parameters};
use super::verdict::{CONTROLLER, Verdict, fault, since};
use skiff_types::meta::{list_at, str_at};
use skiff_view::{Document, Key, View};
use std::collections::BTreeMap;

/// Skiff's GatewayClasses, and whether each is accepted.
pub fn classes(view: &View) -> impl Iterator<Item = (&Document, Verdict)> {
    let classes = view.gateway_classes.values().filter(|class| class.json["spec"]["controllerName"] == CONTROLLER);
    classes.map(|class| (&**class, without_parameters(&class.json["spec"])))
}

/// The Gateways of Skiff's classes and their ListenerSets, oldest first.
pub fn all(view: &View) -> Vec<Gateway<'_>> {
    let classes: BTreeMap<_, _> =
        classes(view).map(|(class, accepted)| (class.identity.key.name.as_str(), accepted)).collect();
    let served = view.gateways.iter().filter_map(|(key, object)| {
        let spec = &object.json["spec"];
        let referrer = Referrer { view, kind: "Gateway", key };
        let class = classes.get(str_at(spec, &["gatewayClassName"]))?;
        Some((
            key,
            Gateway::new(view, object, object, class.clone().and_then(|()| GatewaySettings::of(&referrer, spec))),
        ))
    });
    let served: BTreeMap<_, _> = served.collect();

    if served.is_empty() {
        return Vec::new();
    }

    let mut gateways: Vec<_> =
        view.listener_sets.values().filter_map(|set| from_listener_set(view, set, &served)).collect();
    gateways.extend(served.into_values());
    gateways.sort_by_cached_key(|gateway| (gateway.since(), gateway.is_set(), since(gateway.object)));

    let ports = PortTable::established(view);
    for gateway in &mut gateways {
        let object = gateway.object;
        let specs = list_at(&object.json, &["spec", "listeners"]);
        gateway.listeners = specs.iter().map(|spec| listeners::evaluate(view, gateway, spec, &ports)).collect();
    }

    conflicts::resolve(view, &mut gateways);
    gateways
}

/// Returns None if the parent is not one of Skiff's Gateways.
fn from_listener_set<'v>(
    view: &'v View,
    set: &'v Document,
    gateways: &BTreeMap<&Key, Gateway<'v>>,
) -> Option<Gateway<'v>> {
    let referrer = Referrer { view, kind: "ListenerSet", key: &set.identity.key };
    let (_, key) = parent(&set.json["spec"]["parentRef"], referrer.key).filter(|(kind, _)| *kind == "Gateway")?;
    let gateway = gateways.get(&key)?;

    let settings =
        if !referrer.is_allowed_by(&gateway.object.json["spec"]["allowedListeners"]["namespaces"], "None", &key) {
            fault("NotAllowed", format!("the allowedListeners of the Gateway {key} do not include this namespace"))
        } else if gateway.accepted.is_err() {
            fault("ParentNotAccepted", format!("the Gateway {key} is not accepted; see its status"))
        } else {
            Ok(gateway.settings.clone())
        };

    Some(Gateway::new(view, set, gateway.object, settings))
}
