//! Where routes attach: at the listeners that they name, that allow them, and with which they have hosts in common.

use super::listeners::Gateway;
use super::references::Referrer;
use super::rules;
use super::verdict::{GROUP, Verdict, fault, since, unsupported};
use serde_json::Value;
use skiff_api::meta::{list_at, str_at};
use skiff_routing::{self as routing, Attachment, Protocol, covers};
use skiff_view::{Document, Key, View};
use std::collections::{BTreeMap, BTreeSet};

/// Listeners times hosts times matches, of one route: each is an entry on every node.
const ENTRIES_MAX: usize = 8192;

pub struct Route<'v> {
    pub object: &'v Document,
    /// Those of its references that are to the nodes' Gateways, and whether it is accepted there.
    pub parents: Vec<(&'v Value, Verdict)>,
    pub resolved: Verdict,
    pub served: Option<routing::Route>,
}

/// All routes; listeners count those that attach.
pub fn all<'v>(view: &'v View, gateways: &mut [Gateway<'v>]) -> Vec<Route<'v>> {
    let tables = [
        ("HTTPRoute", &view.http_routes),
        ("GRPCRoute", &view.grpc_routes),
        ("TLSRoute", &view.tls_routes),
        ("TCPRoute", &view.tcp_routes),
    ];
    let places = gateways.iter().enumerate().map(|(at, one)| (Key::clone(&one.object.identity.key), at)).collect();
    let all = tables
        .into_iter()
        .flat_map(|(kind, table)| table.iter().map(move |(key, one)| (Referrer { view, kind, key }, one)));
    all.map(|(from, object)| route(&from, object, gateways, &places)).collect()
}

fn route<'v>(
    from: &Referrer<'_>,
    object: &'v Document,
    gateways: &mut [Gateway<'_>],
    places: &BTreeMap<Key, usize>,
) -> Route<'v> {
    let (spec, mut attached) = (&object.json["spec"], BTreeMap::new());
    let mut route = Route { object, parents: Vec::new(), resolved: Ok(()), served: None };
    for parent in list_at(spec, &["parentRefs"]) {
        let is = |field: &str, word: &str| parent[field].as_str().unwrap_or(word) == word;
        let key = Key::new(parent["namespace"].as_str().unwrap_or(&from.key.namespace), str_at(parent, &["name"]));
        let Some(&at) = places.get(&key).filter(|_| is("group", GROUP) && is("kind", "Gateway")) else { continue };
        let found = attach(from, spec, parent, &gateways[at]);
        let accepted = found.map(|found| attached.extend(found.into_iter().map(|(listener, to)| ((at, listener), to))));
        route.parents.push((parent, accepted));
    }
    if route.parents.is_empty() {
        return route;
    }
    let hosts: usize = attached.values().map(|to| to.hosts.len()).sum();
    let rules = rules::of(from, spec, &mut route.resolved).and_then(|rules| {
        match hosts * rules.iter().map(|rule| rule.matches.len()).sum::<usize>() {
            0..=ENTRIES_MAX => Ok(rules),
            _ => unsupported(format!("listeners times hosts times matches are over {ENTRIES_MAX}; name a sectionName")),
        }
    });
    match rules {
        Ok(_) if attached.is_empty() => {}
        Ok(rules) => {
            attached.keys().for_each(|(gateway, listener)| gateways[*gateway].listeners[*listener].attached += 1);
            route.served =
                Some(routing::Route { since: since(object), attachments: attached.into_values().collect(), rules });
        }
        Err(why) => route.parents.iter_mut().for_each(|(_, accepted)| *accepted = Err(why.clone())),
    }
    route
}

/// By the places of listeners in their Gateway.
fn attach(
    from: &Referrer<'_>,
    spec: &Value,
    parent: &Value,
    gateway: &Gateway<'_>,
) -> Verdict<Vec<(usize, Attachment)>> {
    let key = &gateway.object.identity.key;
    let fits = |asked: &Value, is: &Value| asked.is_null() || asked == is;
    let served =
        gateway.listeners.iter().enumerate().filter_map(|(at, one)| Some((at, one, one.served.as_ref().ok()?)));
    let named = served.filter(|(_, one, _)| {
        fits(&parent["sectionName"], &one.spec["name"]) && fits(&parent["port"], &one.spec["port"])
    });
    let mut left: Vec<_> = named.collect();
    if left.is_empty() {
        return fault(
            "NoMatchingParent",
            format!("the Gateway {key} has no such listener that is accepted; see its status"),
        );
    }
    left.retain(|(_, listener, _)| listener.allows(&key.namespace, from));
    if left.is_empty() {
        return fault(
            "NotAllowedByListeners",
            format!("the allowedRoutes of the Gateway {key} are not for {}s of this namespace", from.kind),
        );
    }
    let found = left.into_iter().map(|(at, _, listener)| {
        let named = if listener.protocol == Protocol::Tcp { &[] } else { list_at(spec, &["hostnames"]) };
        (
            at,
            Attachment {
                port: listener.port,
                listener_host: listener.host.clone(),
                hosts: common(&listener.host, named),
            },
        )
    });
    let found: Vec<_> = found.filter(|(_, to)| !to.hosts.is_empty()).collect();
    if found.is_empty() {
        return fault(
            "NoMatchingListenerHostname",
            format!("no listener of the Gateway {key} is for any of these hostnames"),
        );
    }
    Ok(found)
}

fn common(listener: &str, named: &[Value]) -> Vec<String> {
    let named = named.iter().filter_map(Value::as_str).chain(named.is_empty().then_some(""));
    let narrower = |host| if covers(listener, host) { Some(host) } else { covers(host, listener).then_some(listener) };
    named.filter_map(narrower).collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect()
}
