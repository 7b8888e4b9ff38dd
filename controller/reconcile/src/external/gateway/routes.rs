//! Attaches Gateway API routes to the listeners that they reference, that allow them, and whose hostnames intersect
//! theirs.

use super::backends::Backends;
use super::listeners::Gateway;
use super::references::{self, Referrer};
use super::rules;
use super::verdict::{Verdict, claim_times, fault, since, unsupported};
use skiff_json::Value;
use skiff_routing::{self as routing, Attachment, Protocol, covers};
use skiff_types::meta::list_at;
use skiff_view::{Document, Key, View};
use std::collections::{BTreeMap, BTreeSet};

/// Limit on listeners times hosts times matches for one route. Each is an entry on every node.
const ENTRIES_MAX: usize = 8192;

pub struct Route<'v> {
    pub object: &'v Document,
    /// Its references to Skiff's Gateways, and whether each accepts it.
    pub parents: Vec<(&'v Value, Verdict)>,
    pub resolved: Verdict,
    pub served: Option<routing::Route>,
    /// The Gateways that serve it, directly or through ListenerSets, and the Services whose policies apply.
    pub gateways: BTreeSet<&'v Key>,
    pub services: BTreeSet<Key>,
}

/// Evaluates all routes and updates the listeners' attached counts.
pub fn all<'v>(view: &'v View, gateways: &mut [Gateway<'v>]) -> Vec<Route<'v>> {
    let tables = [
        ("HTTPRoute", &view.http_routes),
        ("GRPCRoute", &view.grpc_routes),
        ("TLSRoute", &view.tls_routes),
        ("TCPRoute", &view.tcp_routes),
        ("UDPRoute", &view.udp_routes),
    ];

    let indexes = gateways
        .iter()
        .enumerate()
        .map(|(index, gateway)| ((gateway.kind(), Key::clone(&gateway.object.identity.key)), index))
        .collect();

    let documents = tables
        .into_iter()
        .flat_map(|(kind, table)| table.iter().map(move |(key, object)| (Referrer { view, kind, key }, object)));
    documents.map(|(from, object)| route(&from, object, gateways, &indexes)).collect()
}

fn route<'v>(
    from: &Referrer<'_>,
    object: &'v Document,
    gateways: &mut [Gateway<'v>],
    indexes: &BTreeMap<(&'v str, Key), usize>,
) -> Route<'v> {
    let spec = &object.json["spec"];
    let mut attached = BTreeMap::new();
    let mut route = Route {
        object,
        parents: Vec::new(),
        resolved: Ok(()),
        served: None,
        gateways: BTreeSet::new(),
        services: BTreeSet::new(),
    };

    for parent in list_at(spec, &["parentRefs"]) {
        let Some(&at) = references::parent(parent, from.key).and_then(|named| indexes.get(&named)) else { continue };
        let found = attach(from, spec, parent, &gateways[at]);
        let accepted = match found {
            Ok(found) => {
                attached.extend(found.into_iter().map(|(listener, to)| ((at, listener), to)));
                Ok(())
            }
            Err(error) => Err(error),
        };
        route.parents.push((parent, accepted));
    }
    if route.parents.is_empty() {
        return route;
    }

    let hosts: usize = attached.values().map(|to| to.hosts.len()).sum();
    let terminates_tls = |(gateway, at): &(usize, usize)| {
        gateways[*gateway].listeners[*at].served.as_ref().is_ok_and(|listener| listener.protocol.terminates_tls())
    };
    let has_policies = from.is_http() || attached.keys().any(terminates_tls);
    let mut backends = Backends { from, has_policies, resolved: Ok(()), services: BTreeSet::new() };

    let rules = rules::parse(spec, &mut backends).and_then(|rules| {
        match hosts * rules.iter().map(|rule| rule.matches.len()).sum::<usize>() {
            0..=ENTRIES_MAX => Ok(rules),
            _ => unsupported(format!("listeners times hosts times matches exceeds {ENTRIES_MAX}; set a sectionName")),
        }
    });
    route.resolved = backends.resolved;
    route.services = backends.services;

    match rules {
        Ok(_) if attached.is_empty() => {}
        Ok(rules) => {
            let has_tls = rules.iter().flat_map(|rule| rule.action.backends()).any(|(_, tls)| tls.is_some());
            for (gateway, listener) in attached.keys() {
                count_attached(&mut gateways[*gateway], *listener, has_tls);
                route.gateways.insert(&gateways[*gateway].gateway.identity.key);
            }
            let attachments = attached.into_values().map(|at| with_claim_times(at, object)).collect();
            route.served = Some(routing::Route { since: since(object), attachments, rules });
        }
        Err(error) => {
            for (_, accepted) in route.parents.iter_mut() {
                *accepted = Err(error.clone());
            }
        }
    }
    route
}

fn with_claim_times(mut attachment: Attachment, route: &Document) -> Attachment {
    let times = claim_times(route);
    let created = since(route);
    let hosts = attachment.hosts.iter().map(|host| (host.clone(), times.since(host)));
    attachment.claimed_at = hosts.filter(|(_, at)| *at > created).collect();
    attachment
}

/// Counts one more route on a listener. Nodes get the backend client key only once a route uses backend TLS.
fn count_attached(gateway: &mut Gateway<'_>, at: usize, has_tls: bool) {
    let listener = &mut gateway.listeners[at];
    listener.attached += 1;
    if let (true, Ok(served), Some(Ok(secret))) = (has_tls, &mut listener.served, &gateway.settings.client_secret) {
        served.client_secret = Some(secret.clone());
    }
}

/// Returns the attachments by listener index.
fn attach(
    from: &Referrer<'_>,
    spec: &Value,
    parent: &Value,
    gateway: &Gateway<'_>,
) -> Verdict<Vec<(usize, Attachment)>> {
    let kind = gateway.kind();
    let key = &gateway.object.identity.key;
    let fits = |requested: &Value, actual: &Value| requested.is_null() || requested == actual;

    let served = gateway
        .listeners
        .iter()
        .enumerate()
        .filter_map(|(at, listener)| Some((at, listener, listener.served.as_ref().ok()?)));
    let named = served.filter(|(_, listener, _)| {
        fits(&parent["sectionName"], &listener.spec["name"]) && fits(&parent["port"], &listener.spec["port"])
    });
    let mut candidates: Vec<_> = named.collect();
    if candidates.is_empty() {
        return fault(
            "NoMatchingParent",
            format!("the {kind} {key} has no matching accepted listener; see its status"),
        );
    }

    candidates.retain(|(_, listener, _)| listener.allows(gateway.object, from));
    if candidates.is_empty() {
        return fault(
            "NotAllowedByListeners",
            format!("the allowedRoutes of the {kind} {key} do not allow {}s from this namespace", from.kind),
        );
    }

    let found = candidates.into_iter().map(|(at, _, listener)| {
        let has_hosts = !matches!(listener.protocol, Protocol::Tcp | Protocol::Udp);
        let named = if has_hosts { list_at(spec, &["hostnames"]) } else { &[] };
        let attachment = Attachment {
            port: listener.port,
            is_udp: listener.socket().is_udp,
            listener_host: listener.host.clone(),
            hosts: intersect_hosts(&listener.host, named),
            claimed_at: BTreeMap::new(),
        };
        (at, attachment)
    });
    let found: Vec<_> = found.filter(|(_, to)| !to.hosts.is_empty()).collect();
    if found.is_empty() {
        return fault(
            "NoMatchingListenerHostname",
            format!("no listener of the {kind} {key} matches any of these hostnames"),
        );
    }
    Ok(found)
}

fn intersect_hosts(listener: &str, named: &[Value]) -> Vec<String> {
    let named = named.iter().filter_map(Value::as_str).chain(named.is_empty().then_some(""));
    let narrower = |host| if covers(listener, host) { Some(host) } else { covers(host, listener).then_some(listener) };
    named.filter_map(narrower).collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect()
}
