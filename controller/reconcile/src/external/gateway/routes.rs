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
    pub kind: &'static str,
    pub object: &'v Document,
    /// Its references to Skiff's Gateways, and whether each accepts it.
    pub parents: Vec<(&'v Value, Verdict)>,
    pub resolved: Verdict,
    pub served: Option<routing::Route>,
    /// The Gateways that serve it, directly or through ListenerSets, and the Services whose policies apply.
    pub gateways: BTreeSet<&'v Key>,
    pub services: BTreeSet<Key>,
    /// Its hosts that are not served, each with the namespace that owns it.
    pub foreign_hosts: BTreeMap<String, String>,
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
    documents.map(|(referrer, object)| route(&referrer, object, gateways, &indexes)).collect()
}

fn route<'v>(
    referrer: &Referrer<'_>,
    object: &'v Document,
    gateways: &mut [Gateway<'v>],
    indexes: &BTreeMap<(&'v str, Key), usize>,
) -> Route<'v> {
    let spec = &object.json["spec"];
    let mut attached = BTreeMap::new();
    let mut route = Route {
        kind: referrer.kind,
        object,
        parents: Vec::new(),
        resolved: Ok(()),
        served: None,
        gateways: BTreeSet::new(),
        services: BTreeSet::new(),
        foreign_hosts: BTreeMap::new(),
    };

    for parent in list_at(spec, &["parentRefs"]) {
        let Some(&gateway_index) =
            references::parent(parent, referrer.key).and_then(|parent_key| indexes.get(&parent_key))
        else {
            continue;
        };
        let accepted = match attach(referrer, spec, parent, &gateways[gateway_index]) {
            Ok(attachments) => {
                attached.extend(
                    attachments.into_iter().map(|(listener, attachment)| ((gateway_index, listener), attachment)),
                );
                Ok(())
            }
            Err(error) => Err(error),
        };
        route.parents.push((parent, accepted));
    }
    if route.parents.is_empty() {
        return route;
    }

    let hosts: usize = attached.values().map(|attachment| attachment.hosts.len()).sum();
    let terminates_tls = |(gateway, listener): &(usize, usize)| {
        gateways[*gateway].listeners[*listener].served.as_ref().is_ok_and(|listener| listener.protocol.terminates_tls())
    };
    let has_policies = referrer.is_http() || attached.keys().any(terminates_tls);
    let mut backends = Backends { from: referrer, has_policies, resolved: Ok(()), services: BTreeSet::new() };

    let rules = rules::parse(spec, &mut backends).and_then(|mut rules| {
        rules::apply_annotations(&mut rules, &object.json);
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
            let attachments = attached.into_values().map(|attachment| with_claim_times(attachment, object)).collect();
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
    attachment.claimed_at = hosts.filter(|(_, claimed_at)| *claimed_at > created).collect();
    attachment
}

/// Counts one more route on a listener. Nodes get the backend client key only once a route uses backend TLS.
fn count_attached(gateway: &mut Gateway<'_>, index: usize, has_tls: bool) {
    let listener = &mut gateway.listeners[index];
    listener.attached += 1;
    if let (true, Ok(served), Some(Ok(secret))) = (has_tls, &mut listener.served, &gateway.settings.client_secret) {
        served.client_secret = Some(secret.clone());
    }
}

/// Returns the attachments by listener index.
fn attach(
    referrer: &Referrer<'_>,
    spec: &Value,
    parent: &Value,
    gateway: &Gateway<'_>,
) -> Verdict<Vec<(usize, Attachment)>> {
    let kind = gateway.kind();
    let key = &gateway.object.identity.key;
    let is_match = |requested: &Value, actual: &Value| requested.is_null() || requested == actual;

    let served = gateway
        .listeners
        .iter()
        .enumerate()
        .filter_map(|(index, listener)| Some((index, listener, listener.served.as_ref().ok()?)));
    let matching = served.filter(|(_, listener, _)| {
        is_match(&parent["sectionName"], &listener.spec["name"]) && is_match(&parent["port"], &listener.spec["port"])
    });
    let mut candidates: Vec<_> = matching.collect();
    if candidates.is_empty() {
        return fault(
            "NoMatchingParent",
            format!("the {kind} {key} has no matching accepted listener; see its status"),
        );
    }

    candidates.retain(|(_, listener, _)| listener.allows(gateway.object, referrer));
    if candidates.is_empty() {
        return fault(
            "NotAllowedByListeners",
            format!("the allowedRoutes of the {kind} {key} do not allow {}s from this namespace", referrer.kind),
        );
    }

    let attachments = candidates.into_iter().map(|(index, _, listener)| {
        let has_hosts = !matches!(listener.protocol, Protocol::Tcp | Protocol::Udp);
        let hostnames = if has_hosts { list_at(spec, &["hostnames"]) } else { &[] };
        let attachment = Attachment {
            dedicated: gateway.dedicated(),
            port: listener.port,
            is_udp: listener.socket().is_udp,
            listener_host: listener.host.clone(),
            addresses: listener.addresses.clone(),
            hosts: intersect_hosts(&listener.host, hostnames),
            claimed_at: BTreeMap::new(),
        };
        (index, attachment)
    });
    let attachments: Vec<_> = attachments.filter(|(_, attachment)| !attachment.hosts.is_empty()).collect();
    if attachments.is_empty() {
        return fault(
            "NoMatchingListenerHostname",
            format!("no listener of the {kind} {key} matches any of these hostnames"),
        );
    }
    Ok(attachments)
}

fn intersect_hosts(listener: &str, hostnames: &[Value]) -> Vec<String> {
    let hostnames = hostnames.iter().filter_map(Value::as_str).chain(hostnames.is_empty().then_some(""));
    let narrower = |host| if covers(listener, host) { Some(host) } else { covers(host, listener).then_some(listener) };
    hostnames.filter_map(narrower).collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect()
}
