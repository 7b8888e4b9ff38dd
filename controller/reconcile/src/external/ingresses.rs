//! Ingress status controller: lists the addresses of the nodes that report serving Ingresses.

use super::ports::{PortConflict, grants};
use super::{addresses, claims, is_true, serving_nodes};
use crate::action::{Action, Context, EventNote, Plan, value};
use crate::{Controller, Reads};
use k8s_openapi::api::networking::v1::{Ingress, IngressLoadBalancerIngress, IngressLoadBalancerStatus};
use skiff_api::ingress::{READY, ports, secrets};
use skiff_routing::ownership::SHARE_WITH;
use skiff_routing::restrictions::Restriction;
use skiff_view::{Change, Key, View};
use std::collections::BTreeSet;

/// Maximum events per reason for one Ingress.
const EVENTS_MAX: usize = 10;

pub(crate) struct Ingresses;

impl Controller for Ingresses {
    fn name(&self) -> &'static str {
        "ingresses"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[
            ("networking.k8s.io", "ingresses"),
            ("networking.k8s.io", "ingressclasses"),
            ("", "nodes"),
            ("", "services"),
        ])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        let takes_ports =
            |key| view.services.get(key).is_some_and(|service| super::ports::is_node_load_balancer(service));
        match change.resource.plural.as_str() {
            "ingresses" => vec![change.key.clone()],
            // The Service may have just freed a port that Ingresses are waiting for.
            "services" if !change.gone && !takes_ports(&change.key) => {
                let serving = view.nodes.values().filter(|node| is_true(node, "Ready") && is_true(node, READY));
                let listed =
                    serving.filter(|node| !ports(node).is_empty()).flat_map(|node| addresses(node)).count().max(1);
                let waiting = view.served_ingresses().filter(|(_, ingress)| status_addresses(ingress).len() < listed);
                waiting.map(|(key, _)| key.clone()).collect()
            }
            _ => self.all(view),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.served_ingresses().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, c: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let found = c.view.ingresses.get(key).filter(|ingress| c.view.is_served(ingress));
        let Some((ingress, identity)) = found.zip(c.view.identity_at(&claims::ingresses(), key)) else { return plan };
        if identity.deleting || c.liveness.is_partitioned() {
            return plan;
        }
        let taken = grants(c.view, BTreeSet::new()).ingresses;
        let is_taken = |port: &u16| taken.iter().any(|one| one.port.1 == i32::from(*port));
        let nodes = serving_nodes(c)
            .into_iter()
            .filter(|(_, node)| is_true(node, READY) && !ports(node).is_empty() && !ports(node).iter().any(is_taken));
        let wanted: Vec<_> = nodes.map(|(address, _)| address).collect();
        let warnings = problems(c.view, key, ingress, &taken).into_iter();
        plan.actions.extend(
            warnings
                .filter_map(|(reason, message)| EventNote::warning(identity, "Ingress", reason, message).once(c.view)),
        );
        if status_addresses(ingress) != wanted {
            let place = |ip| IngressLoadBalancerIngress { ip: Some(ip), ..IngressLoadBalancerIngress::default() };
            let places: Vec<_> = wanted.into_iter().map(place).collect();
            let status = IngressLoadBalancerStatus { ingress: Some(places).filter(|places| !places.is_empty()) };
            let mut changed = (**ingress).clone();
            changed.status.get_or_insert_default().load_balancer = Some(status);
            plan.push(Action::Update {
                resource: claims::ingresses(),
                object: value(&changed),
                subresource: Some("status"),
            });
        }
        plan
    }
}

/// The event reasons and messages for parts of an Ingress that are not served.
fn problems(view: &View, key: &Key, ingress: &Ingress, taken: &[PortConflict]) -> Vec<(&'static str, String)> {
    let ports = taken
        .iter()
        .map(|taken| ("PortTaken", format!("{taken}; nodes that use it serve no Ingress until it is free")));
    let annotations = ingress.metadata.annotations.iter().flatten().map(|(key, value)| (key.as_str(), value.as_str()));
    let restriction = Restriction::find(annotations).map(|found| ("RestrictionNotEnforced", found.to_string()));
    let (_, rejected) = claims::resolve_owners(claims::of_ingresses(view));
    let hosts = rejected.iter().filter(|(claim, _)| *claim.by.key == *key).map(|(claim, owner)| {
        let host = if claim.host.is_empty() { "any host" } else { claim.host };
        let message = format!(
            "{host} belongs to the namespace {owner}, which claimed it first: these rules are not served unless its Ingress lists this namespace in {SHARE_WITH}"
        );
        ("HostTaken", message)
    });
    let missing = secrets(ingress).filter(|name| view.secrets.get(&Key::new(&key.namespace, *name)).is_none());
    let missing = missing.map(|name| {
        ("SecretMissing", format!("Secret {name:?} with a certificate not found: its hosts are not served over https"))
    });
    ports.take(EVENTS_MAX).chain(restriction).chain(hosts.take(EVENTS_MAX)).chain(missing.take(EVENTS_MAX)).collect()
}

/// The addresses in an Ingress's status.
pub(super) fn status_addresses(ingress: &Ingress) -> Vec<String> {
    let balancer = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let places = balancer.into_iter().flat_map(|balancer| balancer.ingress.iter().flatten());
    places.map(|place| place.ip.clone().unwrap_or_default()).collect()
}
