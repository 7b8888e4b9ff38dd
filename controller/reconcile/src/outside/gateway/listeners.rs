//! Which listeners are served. All Gateways are at the nodes' addresses, so their listeners must differ as those of one Gateway must.
//!
//! Within a Gateway nobody wins a conflict, as the reference demands. Between Gateways the older does, and no other namespace gets a host that its listener stands for.

use super::super::ports::{Taken, withheld};
use super::references::Referrer;
use super::verdict::{CONTROLLER, GROUP, Verdict, fault, read, since, unsupported};
use serde::Deserialize;
use serde_json::{Map, Value};
use skiff_api::meta::{list_at, str_at};
use skiff_api::requirement::{Labels, Selector};
use skiff_routing::{self as routing, Protocol, covers};
use skiff_view::{Document, Key, View};
use std::collections::BTreeMap;

/// Each is a socket on every node.
const PORTS_MAX: usize = 256;

pub struct Gateway<'v> {
    pub object: &'v Document,
    pub accepted: Verdict,
    pub listeners: Vec<Listener<'v>>,
}

pub struct Listener<'v> {
    pub spec: &'v Value,
    /// One without a certificate is served too, and gives no handshake: its host must not fall to another.
    pub served: Verdict<routing::Listener>,
    pub resolved: Verdict,
    /// Of routes that may attach, and how many have.
    pub kinds: Vec<&'static str>,
    pub attached: usize,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Tls {
    mode: Option<String>,
    certificate_refs: Vec<Value>,
    options: Map<String, Value>,
}

impl Gateway<'_> {
    pub fn served(&self) -> impl Iterator<Item = &routing::Listener> {
        self.listeners.iter().filter_map(|listener| listener.served.as_ref().ok())
    }
}

impl Listener<'_> {
    /// Whether a route may attach; `own` is the Gateway's namespace.
    pub fn allows(&self, own: &str, route: &Referrer<'_>) -> bool {
        let allowed = &self.spec["allowedRoutes"]["namespaces"];
        let is_selected = || {
            let labels = route.view.namespaces.get(&Key::new("", &route.key.namespace))?.metadata.labels.as_ref()?;
            Some(Selector::of(&read(allowed.get("selector")?).ok()?, &Labels::new(), None, None).matches(labels))
        };
        self.kinds.contains(&route.kind)
            && match allowed["from"].as_str().unwrap_or("Same") {
                "Same" => own == route.key.namespace,
                "Selector" => is_selected() == Some(true),
                other => other == "All",
            }
    }
}

/// The nodes' classes, and whether each is accepted.
pub fn classes(view: &View) -> impl Iterator<Item = (&Document, Verdict)> {
    let own = view.gateway_classes.values().filter(|class| class.json["spec"]["controllerName"] == CONTROLLER);
    own.map(|class| (&**class, without_parameters(&class.json["spec"])))
}

fn without_parameters(part: &Value) -> Verdict {
    part.get("parametersRef")
        .map_or(Ok(()), |_| fault("InvalidParameters", "there are no parameters; leave parametersRef out"))
}

fn accepted(spec: &Value) -> Verdict {
    for (field, value) in spec.as_object().into_iter().flatten() {
        match field.as_str() {
            "gatewayClassName" | "listeners" => {}
            "infrastructure" => without_parameters(value)?,
            "addresses" if value[0].is_null() => {}
            "addresses" => {
                return fault("UnsupportedAddress", "a Gateway is at the nodes' addresses; leave spec.addresses out");
            }
            "allowedListeners" if value["namespaces"]["from"] == "None" => {}
            _ => return fault("Invalid", format!("spec.{field} is not supported; leave it out")),
        }
    }
    Ok(())
}

pub fn names_secret(gateway: &Document, name: &str) -> bool {
    let listeners = list_at(&gateway.json, &["spec", "listeners"]).iter();
    listeners.flat_map(|listener| list_at(listener, &["tls", "certificateRefs"])).any(|one| one["name"] == name)
}

/// Those of the nodes' classes, oldest first.
pub fn gateways(view: &View) -> Vec<Gateway<'_>> {
    let classes: BTreeMap<_, _> = classes(view).map(|(class, is)| (class.identity.key.name.as_str(), is)).collect();
    let own = view.gateways.values().filter_map(|object| {
        let spec = &object.json["spec"];
        let accepted = classes.get(str_at(spec, &["gatewayClassName"]))?.clone().and(accepted(spec));
        Some(Gateway { object, accepted, listeners: Vec::new() })
    });
    let mut all: Vec<_> = own.collect();
    if all.is_empty() {
        return all;
    }
    all.sort_by_cached_key(|gateway| since(gateway.object));
    let (withheld, mut taken) = (withheld(view), BTreeMap::new());
    for gateway in &mut all {
        let object = gateway.object;
        let specs = list_at(&object.json, &["spec", "listeners"]);
        gateway.listeners = specs.iter().map(|spec| listener(view, gateway, spec, &withheld)).collect();
        settle(gateway, &mut taken);
    }
    all
}

fn listener<'v>(
    view: &View,
    gateway: &Gateway<'_>,
    spec: &'v Value,
    withheld: &dyn Fn(u16) -> Option<Taken>,
) -> Listener<'v> {
    let (protocol, mut kinds) = match str_at(spec, &["protocol"]) {
        "HTTP" => (Ok(Protocol::Http), vec!["HTTPRoute", "GRPCRoute"]),
        "HTTPS" => (Ok(Protocol::Https), vec!["HTTPRoute", "GRPCRoute"]),
        "TLS" => (Ok(Protocol::Tls), vec!["TLSRoute"]),
        "TCP" => (Ok(Protocol::Tcp), vec!["TCPRoute"]),
        other => (fault("UnsupportedProtocol", format!("{other} is not served; HTTP, HTTPS, TLS and TCP are")), vec![]),
    };
    let asked = list_at(spec, &["allowedRoutes", "kinds"]);
    let is = |one: &Value, kind: &str| one["kind"] == kind && one["group"].as_str().unwrap_or(GROUP) == GROUP;
    let odd = asked.iter().find(|one| !kinds.iter().any(|kind| is(one, kind)));
    let mut resolved =
        odd.map_or(Ok(()), |odd| fault("InvalidRouteKinds", format!("{odd} does not go with this protocol")));
    kinds.retain(|kind| asked.is_empty() || asked.iter().any(|one| is(one, kind)));
    let served = protocol.and_then(|protocol| {
        gateway.accepted.clone().or_else(|why| unsupported(why.message))?;
        let (port, host) = (read::<std::num::NonZeroU16>(&spec["port"])?.get(), str_at(spec, &["hostname"]));
        if let Some(taken) = withheld(port) {
            return fault("PortUnavailable", format!("{taken}; choose another"));
        }
        let from = Referrer { view, kind: "Gateway", key: &gateway.object.identity.key };
        let mut secrets = Vec::new();
        for reference in certificates(protocol, spec)? {
            match from.secret(&reference) {
                Ok(secret) => secrets.push(secret),
                Err(why) => resolved = Err(why),
            }
        }
        Ok(routing::Listener { port, host: host.into(), protocol, since: since(gateway.object), secrets })
    });
    Listener { spec, served, resolved, kinds, attached: 0 }
}

fn certificates(protocol: Protocol, spec: &Value) -> Verdict<Vec<Value>> {
    let tls: Option<Tls> = read(&spec["tls"])?;
    let passes = tls.as_ref().is_some_and(|tls| tls.mode.as_deref() == Some("Passthrough"));
    match (protocol, tls) {
        (_, Some(tls)) if !tls.options.is_empty() => unsupported("there are no tls.options; leave them out"),
        (Protocol::Https, Some(tls)) if !passes && !tls.certificate_refs.is_empty() => Ok(tls.certificate_refs),
        (Protocol::Https, _) => unsupported("HTTPS needs tls.certificateRefs, and the mode Terminate"),
        (Protocol::Tls, _) if !passes => unsupported("TLS is served in the mode Passthrough only"),
        (Protocol::Tcp, _) if !spec["hostname"].is_null() => unsupported("TCP knows no hostname; leave it out"),
        (Protocol::Tls, _) | (_, None) => Ok(Vec::new()),
        _ => unsupported("tls is for the protocols HTTPS and TLS; leave it out"),
    }
}

/// Takes out the listeners that conflict with each other or with what is `taken`, and adds the others to that.
fn settle<'v>(gateway: &mut Gateway<'v>, taken: &mut BTreeMap<u16, Vec<(&'v Key, routing::Listener)>>) {
    let key: &'v Key = &gateway.object.identity.key;
    let own: Vec<_> = gateway.served().map(|one| (key, one.clone())).collect();
    let served = gateway.listeners.iter_mut().filter(|listener| listener.served.is_ok());
    for (index, (listener, (_, new))) in served.zip(&own).enumerate() {
        let (port, siblings) = (new.port, own[..index].iter().chain(&own[index + 1..]));
        let mut rivals = siblings.filter(|(_, one)| one.port == port).chain(taken.get(&port).into_iter().flatten());
        let conflict = rivals.find_map(|(owner, old)| {
            let is_covered = old.host == new.host || owner.namespace != key.namespace && covers(&old.host, &new.host);
            match old.protocol.transport() == new.protocol.transport() {
                false => Some(("ProtocolConflict", "another protocol", *owner)),
                true => is_covered.then_some(("HostnameConflict", "this host", *owner)),
            }
        });
        if let Some((reason, what, owner)) = conflict {
            let message = format!(
                "another listener of the Gateway {owner} is for {what} on port {port}, and all Gateways share the nodes' addresses; choose another port or host"
            );
            listener.served = fault(reason, message);
        } else if taken.len() >= PORTS_MAX && !taken.contains_key(&port) {
            listener.served =
                fault("PortUnavailable", format!("Gateways have {PORTS_MAX} ports already; share one of them"));
        } else {
            taken.entry(port).or_default().push((key, new.clone()));
        }
    }
}
