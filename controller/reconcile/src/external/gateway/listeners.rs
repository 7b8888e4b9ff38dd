//! Validation and conflict resolution of Gateway listeners. All Gateways share the nodes' addresses, so listeners must
//! be distinct across Gateways as well as within one.
//!
//! Within a Gateway all conflicting listeners are rejected, as the reference requires. Between Gateways the older
//! listener wins, and no other namespace gets a host that it covers, except through ListenerSets that the Gateway
//! allows.

use super::super::ports::PortConflict;
use super::references::Referrer;
use super::settings::{ClientValidation, GatewaySettings};
use super::verdict::{Fault, GROUP, Verdict, claim_times, fault, read, since, unsupported};
use serde::Deserialize;
use skiff_json::{Map, Value};
use skiff_routing::ownership::{listener_claim, wildcards_over};
use skiff_routing::{self as routing, Protocol, Socket, Transport};
use skiff_types::meta::{list_at, str_at};
use skiff_view::{Document, View};
use std::collections::BTreeMap;

/// Each port is a socket on every node.
const PORTS_MAX: usize = 256;

/// A Gateway, or a ListenerSet.
pub struct Gateway<'v> {
    pub object: &'v Document,
    /// The object itself, or the parent of a ListenerSet.
    pub gateway: &'v Document,
    pub accepted: Verdict,
    pub settings: GatewaySettings,
    pub listeners: Vec<Listener<'v>>,
}

pub struct Listener<'v> {
    pub spec: &'v Value,
    /// A listener without a certificate is still served and fails handshakes, so its host does not fall through to
    /// another listener.
    pub served: Verdict<routing::Listener>,
    /// The reason that all clients are rejected. The listener is still served, to hold its host.
    client_rejection: Option<Fault>,
    pub resolved: Verdict,
    /// The route kinds that may attach, and the number of attached routes.
    pub kinds: Vec<&'static str>,
    pub attached: usize,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Tls {
    mode: Option<String>,
    certificate_refs: Vec<Value>,
    options: Map,
}

impl<'v> Gateway<'v> {
    /// Creates a Gateway with no listeners yet.
    pub fn new(object: &'v Document, gateway: &'v Document, settings: Verdict<GatewaySettings>) -> Gateway<'v> {
        let accepted = settings.as_ref().map(drop).map_err(Fault::clone);
        Gateway { object, gateway, accepted, settings: settings.unwrap_or_default(), listeners: Vec::new() }
    }

    pub fn is_set(&self) -> bool {
        !std::ptr::eq(self.object, self.gateway)
    }

    pub fn kind(&self) -> &'static str {
        if self.is_set() { "ListenerSet" } else { "Gateway" }
    }

    /// The Unix time from which its claims count.
    pub fn since(&self) -> i64 {
        since(self.object).max(since(self.gateway))
    }

    pub fn served(&self) -> impl Iterator<Item = &routing::Listener> {
        self.listeners.iter().filter_map(|listener| listener.served.as_ref().ok())
    }
}

impl Listener<'_> {
    pub fn accepted(&self) -> Verdict<&routing::Listener> {
        self.client_rejection.clone().map_or(self.served.as_ref().map_err(Fault::clone), Err)
    }

    /// Whether a route may attach to this listener of `owner`.
    pub fn allows(&self, owner: &Document, route: &Referrer<'_>) -> bool {
        let allowed = &self.spec["allowedRoutes"]["namespaces"];
        self.kinds.contains(&route.kind) && route.is_allowed_by(allowed, "Same", &owner.identity.key)
    }
}

/// The listener's protocol and the route kinds that it supports.
fn protocol(spec: &Value) -> (Verdict<Protocol>, Vec<&'static str>) {
    match str_at(spec, &["protocol"]) {
        "HTTP" => (Ok(Protocol::Http), vec!["HTTPRoute", "GRPCRoute"]),
        "HTTPS" => (Ok(Protocol::Https), vec!["HTTPRoute", "GRPCRoute"]),
        "TLS" if spec["tls"]["mode"] == "Passthrough" => (Ok(Protocol::Tls), vec!["TLSRoute"]),
        "TLS" => (Ok(Protocol::TlsTerminated), vec!["TLSRoute"]),
        "TCP" => (Ok(Protocol::Tcp), vec!["TCPRoute"]),
        "UDP" => (Ok(Protocol::Udp), vec!["UDPRoute"]),
        other => (
            fault("UnsupportedProtocol", format!("{other} is not supported; use HTTP, HTTPS, TLS, TCP or UDP")),
            vec![],
        ),
    }
}

/// Validates a listener in isolation.
pub fn evaluate<'v>(
    view: &View,
    gateway: &Gateway<'_>,
    spec: &'v Value,
    port_conflict: &dyn Fn(Socket) -> Option<PortConflict>,
) -> Listener<'v> {
    let (protocol, mut kinds) = protocol(spec);
    let mut client_rejection = None;

    let requested = list_at(spec, &["allowedRoutes", "kinds"]);
    let is_kind =
        |entry: &Value, kind: &str| entry["kind"] == kind && entry["group"].as_str().unwrap_or(GROUP) == GROUP;
    let incompatible = requested.iter().find(|entry| !kinds.iter().any(|kind| is_kind(entry, kind)));
    let mut resolved = incompatible.map_or(Ok(()), |incompatible| {
        fault("InvalidRouteKinds", format!("{incompatible} is not compatible with this protocol"))
    });
    kinds.retain(|kind| requested.is_empty() || requested.iter().any(|entry| is_kind(entry, kind)));

    let served = protocol.and_then(|protocol| {
        gateway.accepted.clone().or_else(|error| unsupported(error.message))?;
        let port = read::<std::num::NonZeroU16>(&spec["port"])?.get();
        let host = str_at(spec, &["hostname"]);
        if let Some(conflict) = port_conflict(protocol.transport().socket(port)) {
            return fault("PortUnavailable", format!("{conflict}; choose another"));
        }

        let referrer = Referrer { view, kind: gateway.kind(), key: &gateway.object.identity.key };
        let mut secrets = Vec::new();
        for reference in certificates(protocol, spec)? {
            match referrer.secret(&reference, "InvalidCertificateRef") {
                Ok(secret) => secrets.push(secret),
                Err(error) => resolved = Err(error),
            }
        }

        let clients = gateway.settings.clients(port).filter(|_| protocol == Protocol::Https);
        if let Some(clients) = clients {
            resolved = clients.resolved.clone().and(resolved.clone());
            client_rejection = clients.rejection();
        }
        let clients = clients.and_then(ClientValidation::required_cas);

        let addresses = gateway.settings.addresses.clone();
        let claim = listener_claim(host, port.into(), str_at(spec, &["protocol"]));
        let host = host.into();
        let since = claim_times(gateway.object).since(&claim).max(gateway.since());
        Ok(routing::Listener { port, host, protocol, since, secrets, clients, client_secret: None, addresses })
    });

    Listener { spec, served, client_rejection, resolved, kinds, attached: 0 }
}

fn certificates(protocol: Protocol, spec: &Value) -> Verdict<Vec<Value>> {
    let tls: Option<Tls> = read(&spec["tls"])?;
    let is_passthrough = tls.as_ref().is_some_and(|tls| tls.mode.as_deref() == Some("Passthrough"));
    match (protocol, tls) {
        (_, Some(tls)) if !tls.options.is_empty() => unsupported("tls.options is not supported; remove it"),
        (Protocol::Https | Protocol::TlsTerminated, Some(tls))
            if !is_passthrough && !tls.certificate_refs.is_empty() =>
        {
            Ok(tls.certificate_refs)
        }
        (Protocol::Https, _) => unsupported("HTTPS needs tls.certificateRefs, and the mode Terminate"),
        (Protocol::TlsTerminated, _) => unsupported("TLS needs tls.certificateRefs, or the mode Passthrough"),
        (Protocol::Tcp | Protocol::Udp, _) if !spec["hostname"].is_null() => {
            unsupported("TCP and UDP listeners cannot have a hostname; remove it")
        }
        (Protocol::Tls, _) | (_, None) => Ok(Vec::new()),
        _ => unsupported("tls is only valid for the protocols HTTPS and TLS; remove it"),
    }
}

/// The listeners that were granted one port.
struct PortOwners<'v> {
    transport: Transport,
    first: &'v Document,
    hosts: BTreeMap<String, &'v Document>,
}

/// Rejects the listeners that conflict with another of their own Gateway, or with an older one. `gateways` are oldest
/// first.
pub fn resolve_conflicts(gateways: &mut [Gateway<'_>]) {
    let mut order = Vec::new();
    for (gateway_index, gateway) in gateways.iter_mut().enumerate() {
        let object = gateway.object;
        let served = gateway.served().cloned().collect::<Vec<_>>();
        for (listener_index, listener) in gateway.listeners.iter_mut().enumerate() {
            let Ok(candidate) = &listener.served else { continue };
            let siblings = || served.iter().filter(|sibling| sibling.socket() == candidate.socket());
            let is_mixed = siblings().any(|sibling| sibling.protocol.transport() != candidate.protocol.transport());
            if is_mixed || siblings().filter(|sibling| sibling.host == candidate.host).count() > 1 {
                listener.served = conflict(is_mixed, object, candidate.socket());
                listener.client_rejection = None;
            } else {
                order.push((candidate.since, gateway_index, listener_index));
            }
        }
    }

    order.sort_unstable();
    let mut port_owners = BTreeMap::new();
    for (_, gateway_index, listener_index) in order {
        let Gateway { object, gateway, listeners, .. } = &mut gateways[gateway_index];
        let listener = &mut listeners[listener_index];
        if let Ok(candidate) = &listener.served
            && let Err(error) = grant(&mut port_owners, object, gateway, candidate)
        {
            listener.served = Err(error);
            listener.client_rejection = None;
        }
    }
}

fn grant<'v>(
    port_owners: &mut BTreeMap<Socket, PortOwners<'v>>,
    object: &'v Document,
    parent: &Document,
    listener: &routing::Listener,
) -> Verdict {
    let socket = listener.socket();
    let transport = listener.protocol.transport();
    if port_owners.len() >= PORTS_MAX && !port_owners.contains_key(&socket) {
        return fault(
            "PortUnavailable",
            format!("Gateways already use the maximum of {PORTS_MAX} ports; share one of them"),
        );
    }

    let port = port_owners.entry(socket).or_insert(PortOwners { transport, first: object, hosts: BTreeMap::new() });
    if port.transport != transport {
        return conflict(true, port.first, socket);
    }

    let is_foreign = |owner: &&&Document| {
        owner.identity.key.namespace != object.identity.key.namespace && !std::ptr::eq(**owner, parent)
    };
    let wildcard_owner =
        wildcards_over(&listener.host).chain([String::new()]).filter_map(|host| port.hosts.get(&host)).find(is_foreign);
    if let Some(owner) = port.hosts.get(&listener.host).or(wildcard_owner) {
        return conflict(false, owner, socket);
    }

    port.hosts.insert(listener.host.clone(), object);
    Ok(())
}

fn conflict<T>(is_protocol_conflict: bool, owner: &Document, port: Socket) -> Verdict<T> {
    let (reason, description) =
        if is_protocol_conflict { ("ProtocolConflict", "another protocol") } else { ("HostnameConflict", "this host") };
    let owner = &owner.identity.key;
    let message = format!(
        "a listener of {owner} already uses {description} on port {port}, and all Gateways share the nodes' ports; choose another port or host"
    );
    fault(reason, message)
}
