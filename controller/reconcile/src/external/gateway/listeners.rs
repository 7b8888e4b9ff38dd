//! Gateways and their listeners, and the validation of each listener in isolation.

use super::super::ports::PortTable;
use super::references::Referrer;
use super::reservations::{self, Reservation};
use super::settings::{ClientValidation, GatewaySettings};
use super::verdict::{Fault, GROUP, Verdict, claim_times, fault, read, since, unsupported};
use serde::Deserialize;
use skiff_json::{Map, Value};
use skiff_routing::ownership::listener_claim;
use skiff_routing::{self as routing, Protocol};
use skiff_types::meta::{list_at, str_at};
use skiff_view::{Document, View};
use std::net::IpAddr;

/// A Gateway, or a ListenerSet.
pub struct Gateway<'v> {
    pub object: &'v Document,
    /// The object itself, or the parent of a ListenerSet.
    pub gateway: &'v Document,
    pub accepted: Verdict,
    pub settings: GatewaySettings,
    pub listeners: Vec<Listener<'v>>,
    /// Those of `gateway`.
    pub reservations: Vec<Reservation<'v>>,
}

pub struct Listener<'v> {
    pub spec: &'v Value,
    /// A listener without a certificate is still served and fails handshakes, so its host does not fall through to
    /// another listener.
    pub served: Verdict<routing::Listener>,
    /// The reason that all clients are rejected. The listener is still served, to hold its host.
    client_rejection: Option<Fault>,
    pub resolved: Verdict,
    /// Whether its current status says that it is accepted.
    pub was_accepted: bool,
    /// Whether it conflicts with another Gateway, which its own address would resolve.
    pub is_displaced: bool,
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
    pub fn new(
        view: &'v View,
        object: &'v Document,
        gateway: &'v Document,
        settings: Verdict<GatewaySettings>,
    ) -> Gateway<'v> {
        let accepted = settings.as_ref().map(drop).map_err(Fault::clone);
        let reservations = reservations::of(view, gateway);
        Gateway {
            object,
            gateway,
            accepted,
            settings: settings.unwrap_or_default(),
            listeners: Vec::new(),
            reservations,
        }
    }

    /// The Gateway as `NAMESPACE/NAME`, if it does not share the nodes' addresses.
    pub fn dedicated(&self) -> Option<String> {
        let has_own =
            self.reservations.iter().any(|reservation| reservation.address().or(reservation.requested()).is_some());
        has_own.then(|| self.gateway.identity.key.to_string())
    }

    pub fn own_addresses(&self) -> Vec<IpAddr> {
        self.reservations.iter().filter_map(Reservation::address).collect()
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

    pub fn reject(&mut self, error: Fault) {
        self.served = Err(error);
        self.client_rejection = None;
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
pub fn evaluate<'v>(view: &View, gateway: &Gateway<'_>, spec: &'v Value, ports: &PortTable<'_>) -> Listener<'v> {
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
        let optional_clients = clients.and_then(ClientValidation::optional_cas);
        let clients = clients.and_then(ClientValidation::required_cas);

        // This comes last, so that the references are checked in any case.
        if let Some(conflict) = ports.gateway_conflict(protocol.transport().socket(port)) {
            let conflict = conflict.shown_in(&referrer.key.namespace);
            return fault("PortUnavailable", format!("{conflict}; choose another"));
        }

        let addresses = if gateway.dedicated().is_some() { Vec::new() } else { gateway.settings.addresses.clone() };
        let claim = listener_claim(host, port.into(), str_at(spec, &["protocol"]));
        let host = host.into();
        let since = claim_times(gateway.object).since(&claim).max(gateway.since());
        Ok(routing::Listener {
            port,
            host,
            protocol,
            since,
            secrets,
            clients,
            optional_clients,
            client_secret: None,
            addresses,
        })
    });

    let conditions = list_at(previous_status(gateway.object, spec), &["conditions"]);
    let was_accepted =
        conditions.iter().any(|condition| condition["type"] == "Accepted" && condition["status"] == "True");
    Listener { spec, served, client_rejection, resolved, was_accepted, is_displaced: false, kinds, attached: 0 }
}

/// The stored status of one of an object's listeners.
pub fn previous_status<'v>(object: &'v Document, spec: &Value) -> &'v Value {
    let statuses = list_at(&object.json, &["status", "listeners"]);
    statuses.iter().find(|status| status["name"] == spec["name"]).unwrap_or(&Value::Null)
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
