//! The statuses of classes, Gateways and routes. What is accepted and resolved follows from the objects; what is programmed, from what nodes say that they serve.

use super::gateway::{self, CONTROLLER, Fault, GROUP, Gateway, Listener, Route, Verdict, fault};
use super::{claims, condition, open_nodes, warning};
use crate::action::{Action, Context, Plan};
use crate::{Controller, Reads};
use serde_json::{Value, json};
use skiff_api::ingress;
use skiff_api::meta::{self, list_at, str_at};
use skiff_routing::{Protocol, Report, covers};
use skiff_view::{Change, Document, Key, Pod, Resource, View};
use std::collections::BTreeSet;

/// Upstream's definition takes no more.
const ADDRESSES_MAX: usize = 16;

pub(crate) struct Gateways;

impl Controller for Gateways {
    fn name(&self) -> &'static str {
        "gateways"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[
            (GROUP, "gatewayclasses"),
            (GROUP, "gateways"),
            (GROUP, "httproutes"),
            (GROUP, "grpcroutes"),
            (GROUP, "tlsroutes"),
            (GROUP, "tcproutes"),
            (GROUP, "referencegrants"),
            (GROUP, "backendtlspolicies"),
            ("networking.k8s.io", "ingresses"),
            ("", "namespaces"),
            ("", "nodes"),
            ("", "secrets"),
            ("", "services"),
        ])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        let is_near = !view.gateways.is_empty() && matches!(change.resource.plural.as_str(), "nodes" | "ingresses");
        (is_near || gateway::concerns(view, change)).then(all_gateways).into_iter().collect()
    }

    fn all(&self, view: &View) -> Vec<Key> {
        (!view.gateway_classes.is_empty()).then(all_gateways).into_iter().collect()
    }

    fn plan(&self, c: &Context<'_>, _: &Key) -> Plan {
        let mut plan = Plan::default();
        let (gateways, routes) = gateway::judge(c.view);
        for (object, accepted) in gateway::classes(c.view) {
            let conditions = conditions(c, object, &object.json["status"], [said("Accepted", &accepted)]);
            plan.actions.extend(write(object, json!({"conditions": conditions})));
        }
        if !gateways.is_empty() && !c.liveness.is_partitioned() {
            let nodes = reports(c);
            plan.actions.extend(gateways.iter().filter_map(|one| write(one.object, of_gateway(c, one, &nodes))));
            plan.actions.extend(shared_hosts(c.view, &gateways, &routes));
        }
        plan.actions.extend(routes.iter().filter_map(|route| write(route.object, of_route(c, route)?)));
        plan
    }
}

/// Ports and hosts are one stock.
fn all_gateways() -> Key {
    Key::new("", "gateways")
}

fn write(object: &Document, status: Value) -> Option<Action> {
    (object.json["status"] != status).then(|| {
        let mut changed = object.json.clone();
        changed["status"] = status;
        // It is the stored one, which upstream's definitions have older than the one that is written to. The API fills that in.
        changed.as_object_mut().and_then(|fields| fields.shift_remove("apiVersion"));
        Action::Update {
            resource: Resource::clone(&object.identity.resource),
            object: changed,
            subresource: Some("status"),
        }
    })
}

/// The addresses of the nodes that serve, each with what it says. What comes to a pod's `hostPort` never reaches the proxy.
fn reports(c: &Context<'_>) -> Vec<(String, Report)> {
    let serving = open_nodes(c).into_iter().filter(|(_, node)| !ingress::ports(node).is_empty());
    let reports = serving.filter_map(|(address, node)| {
        let mut report = Report::read(condition(node, ingress::READY)?.message.as_deref()?);
        let pods = c.view.pods_on(node.metadata.name.as_deref()?).filter(|(_, pod)| !pod.is_finished());
        for taken in pods.flat_map(|(_, pod)| host_ports(pod)) {
            report.ports.retain(|port| i32::from(*port) != taken);
        }
        // One that is none would keep every status from being written.
        Some((address.parse::<std::net::IpAddr>().ok()?.to_string(), report))
    });
    reports.collect()
}

fn host_ports(pod: &Pod) -> impl Iterator<Item = i32> {
    let ports = pod.spec.containers.iter().flat_map(|container| &container.ports);
    ports.filter(|port| port.protocol.as_deref().is_none_or(|is| is == "TCP")).filter_map(|port| port.host_port)
}

fn stated(kind: &str, is: bool, reason: &str, message: &str) -> Value {
    json!({"type": kind, "status": if is { "True" } else { "False" }, "reason": reason, "message": message})
}

fn said<T>(kind: &str, verdict: &Verdict<T>) -> Value {
    match verdict {
        Ok(_) => stated(kind, true, kind, ""),
        Err(why) => stated(kind, false, why.reason, &why.message),
    }
}

/// These with their times, and those of other types that stood in `before`.
fn conditions<const N: usize>(c: &Context<'_>, object: &Document, before: &Value, mut own: [Value; N]) -> Vec<Value> {
    let before = list_at(before, &["conditions"]);
    for one in &mut own {
        let same = before.iter().find(|old| old["type"] == one["type"] && old["status"] == one["status"]);
        one["lastTransitionTime"] =
            same.map_or_else(|| meta::format_time(c.now).into(), |old| old["lastTransitionTime"].clone());
        one["observedGeneration"] = meta::generation(&object.json).into();
    }
    own.iter().chain(before.iter().filter(|old| own.iter().all(|one| one["type"] != old["type"]))).cloned().collect()
}

fn of_gateway(c: &Context<'_>, gateway: &Gateway<'_>, nodes: &[(String, Report)]) -> Value {
    let (before, mut listeners, mut ports) = (&gateway.object.json["status"], Vec::new(), BTreeSet::new());
    for listener in &gateway.listeners {
        let name = &listener.spec["name"];
        let before = list_at(before, &["listeners"]).iter().find(|old| old["name"] == *name).unwrap_or(&Value::Null);
        let (programmed, resolved) = on_nodes(listener, nodes);
        let conflicted = match &listener.served {
            Err(Fault { reason, message }) if reason.ends_with("Conflict") => {
                stated("Conflicted", true, reason, message)
            }
            _ => stated("Conflicted", false, "NoConflicts", ""),
        };
        let own = [
            said("Accepted", &listener.served),
            said("Programmed", &programmed),
            said("ResolvedRefs", &resolved),
            conflicted,
        ];
        let kinds: Vec<_> = listener.kinds.iter().map(|kind| json!({"group": GROUP, "kind": kind})).collect();
        let conditions = conditions(c, gateway.object, before, own);
        listeners.push(json!({"name": name, "supportedKinds": kinds, "attachedRoutes": listener.attached, "conditions": conditions}));
        ports.extend(programmed);
    }
    // One node that claims a port which nobody has must not become the only address by that.
    let is_usual = |port: &&u16| 2 * nodes.iter().filter(|(_, node)| node.ports.contains(port)).count() > nodes.len();
    let usual: Vec<_> = ports.iter().filter(is_usual).collect();
    let whole = nodes.iter().filter(|(_, node)| {
        ports.iter().any(|port| node.ports.contains(port)) && usual.iter().all(|port| node.ports.contains(port))
    });
    let addresses: Vec<_> =
        whole.take(ADDRESSES_MAX).map(|(ip, _)| json!({"type": "IPAddress", "value": ip})).collect();
    let refused = gateway.listeners.iter().filter(|one| one.served.is_err());
    let refused: Vec<_> = refused.map(|one| str_at(one.spec, &["name"])).collect();
    let has_any = gateway.served().next().is_some();
    let accepted = match gateway.accepted.is_err() || refused.is_empty() {
        true => said("Accepted", &gateway.accepted),
        false => stated("Accepted", has_any, "ListenersNotValid", &format!("not served: {}", refused.join(", "))),
    };
    let programmed = match addresses.is_empty() {
        true => {
            fault(if has_any { "Pending" } else { "Invalid" }, "no node serves it; see the conditions of its listeners")
        }
        false => Ok(()),
    };
    let conditions = conditions(c, gateway.object, before, [accepted, said("Programmed", &programmed)]);
    json!({"addresses": addresses, "conditions": conditions, "listeners": listeners})
}

/// The port at which a listener is programmed, and whether it is resolved: that a key is not its certificate's, only those find who use it.
fn on_nodes(listener: &Listener<'_>, nodes: &[(String, Report)]) -> (Verdict<u16>, Verdict) {
    let Ok(served) = &listener.served else {
        return (fault("Invalid", "it is not accepted"), listener.resolved.clone());
    };
    let is_unusable =
        |secret: &String| !nodes.is_empty() && nodes.iter().all(|(_, node)| node.unusable.contains(secret));
    let resolved = match served.secrets.iter().find(|secret| is_unusable(secret)) {
        Some(secret) => {
            fault("InvalidCertificateRef", format!("the Secret {secret} has no certificate with its own key"))
        }
        None => listener.resolved.clone(),
    };
    let programmed = if served.protocol == Protocol::Https && served.secrets.iter().all(is_unusable) {
        fault("Invalid", "it has no certificate")
    } else if nodes.iter().any(|(_, node)| node.ports.contains(&served.port)) {
        Ok(served.port)
    } else {
        fault(
            "Pending",
            format!(
                "no node serves port {}; see the Nodes' condition {}, and pods with this hostPort",
                served.port,
                ingress::READY
            ),
        )
    };
    (programmed, resolved)
}

/// None where there is nothing to say or to take back. What other controllers say stays.
fn of_route(c: &Context<'_>, route: &Route<'_>) -> Option<Value> {
    let before = list_at(&route.object.json, &["status", "parents"]).iter();
    let (had, others): (Vec<_>, Vec<_>) = before.partition(|one| one["controllerName"] == CONTROLLER);
    let has = route.parents.iter().map(|(parent, accepted)| {
        let before = had.iter().copied().find(|old| old["parentRef"] == **parent).unwrap_or(&Value::Null);
        let own = [said("Accepted", accepted), said("ResolvedRefs", &route.resolved)];
        json!({"parentRef": parent, "controllerName": CONTROLLER, "conditions": conditions(c, route.object, before, own)})
    });
    let has: Vec<_> = has.collect();
    has.iter().ne(had).then(|| json!({"parents": others.into_iter().chain(&has).collect::<Vec<_>>()}))
}

/// Tells the younger of an Ingress and a Gateway that name the same host on the same port.
fn shared_hosts(view: &View, gateways: &[Gateway<'_>], routes: &[Route<'_>]) -> Vec<Action> {
    let ports: BTreeSet<_> = view.nodes.values().flat_map(|node| ingress::ports(node)).collect();
    let (ingresses, mut told, mut actions) = (claims::of_ingresses(view), BTreeSet::new(), Vec::new());
    let named = claims::of_gateways(gateways, routes);
    for one in named.iter().filter(|one| one.port.is_some_and(|port| ports.contains(&port))) {
        let equals = ingresses.iter().filter(|other| other.host.is_empty() == one.host.is_empty());
        for other in equals.filter(|other| covers(one.host, other.host) || covers(other.host, one.host)) {
            let (older, younger) = if one.since < other.since { (one, other) } else { (other, one) };
            if told.insert(&younger.by.uid) {
                let message = format!(
                    "the {} {} named {} first, and gets its requests on the ports that both have",
                    older.kind,
                    older.by.key,
                    if older.host.is_empty() { "any host" } else { older.host }
                );
                actions.extend(warning(younger.by, younger.kind, "HostTaken", message).once(view));
            }
        }
    }
    actions
}
