//! Where Ingresses are reached: at the nodes that say that they serve them.

use super::ports::grants;
use super::{is_true, open_nodes, warning};
use crate::action::{Action, Context, Plan, value};
use crate::{Controller, Reads};
use k8s_openapi::api::networking::v1::{Ingress, IngressLoadBalancerIngress, IngressLoadBalancerStatus};
use skiff_api::ingress::{READY, ports, secrets};
use skiff_view::{Change, Identity, Key, Resource, View};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) struct Ingresses;

pub(super) fn resource() -> Resource {
    Resource::new("networking.k8s.io", "v1", "ingresses")
}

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
        let takes_ports = |key| view.services.get(key).is_some_and(|service| super::ports::is_balanced(service));
        match change.resource.plural.as_str() {
            "ingresses" => vec![change.key.clone()],
            // It may have had a port until now, for which others wait.
            "services" if !change.gone && !takes_ports(&change.key) => {
                let waiting = view.served_ingresses().filter(|(_, ingress)| given(ingress).is_empty());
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
        let Some((ingress, identity)) = found.zip(c.view.identity_at(&resource(), key)) else { return plan };
        if identity.deleting || c.liveness.is_partitioned() {
            return plan;
        }
        let taken = grants(c.view, BTreeSet::new()).ingresses;
        let nodes = open_nodes(c)
            .into_iter()
            .filter(|(_, node)| taken.is_none() && is_true(node, READY) && !ports(node).is_empty());
        let wanted: Vec<_> = nodes.map(|(address, _)| address).collect();
        if let Some(taken) = taken {
            tell(c, &mut plan, identity, "PortTaken", format!("{taken}; no Ingress is served until it is free"));
        }
        for (host, owner) in others_hosts(c.view, key, ingress) {
            let host = if host.is_empty() { "any host" } else { host };
            let message = format!(
                "{host} belongs to the namespace {owner}, whose Ingress for it is older: these rules are not served"
            );
            tell(c, &mut plan, identity, "HostTaken", message);
        }
        for name in secrets(ingress).filter(|name| c.view.secrets.get(&Key::new(&key.namespace, *name)).is_none()) {
            let message =
                format!("there is no Secret {name:?} with a certificate: its hosts are not served over https");
            tell(c, &mut plan, identity, "SecretMissing", message);
        }
        if given(ingress) != wanted {
            let place = |ip| IngressLoadBalancerIngress { ip: Some(ip), ..IngressLoadBalancerIngress::default() };
            let places: Vec<_> = wanted.into_iter().map(place).collect();
            let status = IngressLoadBalancerStatus { ingress: Some(places).filter(|places| !places.is_empty()) };
            let mut changed = (**ingress).clone();
            changed.status.get_or_insert_default().load_balancer = Some(status);
            plan.push(Action::Update { resource: resource(), object: value(&changed), subresource: Some("status") });
        }
        plan
    }
}

fn tell(c: &Context<'_>, plan: &mut Plan, identity: &Identity, reason: &'static str, message: String) {
    plan.actions.extend(warning(identity, "Ingress", reason, message).once(c.view));
}

/// The hosts that an Ingress has rules for, which the API takes in lower case only; an empty one is any.
pub(super) fn hosts(ingress: &Ingress) -> BTreeSet<&str> {
    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    let hosts: BTreeSet<_> = rules.map(|rule| rule.host.as_deref().unwrap_or_default()).collect();
    if hosts.is_empty() { BTreeSet::from([""]) } else { hosts }
}

/// The hosts of an Ingress that another namespace has, with its name: nodes serve a host for the namespace of its oldest Ingress.
fn others_hosts<'v>(view: &'v View, key: &Key, ingress: &Ingress) -> BTreeMap<&'v str, &'v str> {
    let mut owners = BTreeMap::new();
    let wanted = hosts(ingress);
    for (other, claim) in view.served_ingresses() {
        let since = (claim.metadata.creation_timestamp.as_ref().map(|at| at.0), other);
        for host in hosts(claim).into_iter().filter(|host| wanted.contains(host)) {
            let oldest = owners.entry(host).or_insert(since);
            *oldest = since.min(*oldest);
        }
    }
    let others = owners.into_iter().map(|(host, (_, owner))| (host, owner.namespace.as_str()));
    others.filter(|(_, owner)| *owner != key.namespace).collect()
}

/// The addresses in an Ingress's status.
pub(super) fn given(ingress: &Ingress) -> Vec<String> {
    let balancer = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let places = balancer.into_iter().flat_map(|balancer| balancer.ingress.iter().flatten());
    places.map(|place| place.ip.clone().unwrap_or_default()).collect()
}
