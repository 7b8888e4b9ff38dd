//! Ingress status controller: lists the addresses of the nodes that report serving Ingresses, and records an
//! event for whatever they cannot serve.

use super::ingress_problems::{self, EVENTS_MAX, Problem, backends, missing_class};
use super::ports::{PortConflict, PortTable};
use super::{addresses, claims, is_true, serving_nodes, with_virtual_ip};
use crate::action::{Action, Context, EventNote, Plan, value};
use crate::{Controller, Reads};
use k8s_openapi::api::networking::v1::{Ingress, IngressLoadBalancerIngress, IngressLoadBalancerStatus};
use skiff_objects::ingress::{READY, class_of, ports};
use skiff_routing::ownership::SHARE_WITH;
use skiff_view::{AddressManager, Change, Key, View};

pub(crate) struct Ingresses;

impl Controller for Ingresses {
    fn name(&self) -> &'static str {
        "ingresses"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[
            ("networking.k8s.io", "ingresses"),
            ("networking.k8s.io", "ingressclasses"),
            ("traefik.io", "middlewares"),
            ("traefik.containo.us", "middlewares"),
            ("", "nodes"),
            ("", "services"),
        ])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        let takes_ports =
            |key| view.services.get(key).is_some_and(|service| super::ports::is_node_load_balancer(view, service));
        match change.resource.plural.as_str() {
            "ingresses" => vec![change.key.clone()],
            // The Service may have just freed a port that Ingresses are waiting for.
            "services" if !change.gone && !takes_ports(&change.key) => {
                let serving = view.nodes.values().filter(|node| is_true(node, "Ready") && is_true(node, READY));
                let address_count =
                    serving.filter(|node| !ports(node).is_empty()).flat_map(|node| addresses(node)).count().max(1);

                let uses_service = |key: &Key, ingress: &Ingress| {
                    let mut services = backends(ingress).flat_map(|backend| &backend.service);
                    key.namespace == change.key.namespace && services.any(|service| service.name == change.key.name)
                };

                let waiting = view.served_ingresses();
                let waiting = waiting.filter(|(key, ingress)| {
                    status_addresses(ingress).len() < address_count || uses_service(key, ingress)
                });
                waiting.map(|(key, _)| key.clone()).collect()
            }
            _ => self.all(view),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        let served = view.ingresses.iter().filter(|(_, ingress)| {
            view.is_served(ingress) || has_own_address(ingress) || missing_class(view, ingress).is_some()
        });
        served.map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let ingress = context.view.ingresses.get(key);
        let Some((ingress, identity)) = ingress.zip(context.view.identity_at(&claims::ingresses(), key)) else {
            return plan;
        };
        if identity.deleting || context.liveness.is_partitioned() {
            return plan;
        }

        let event =
            |(reason, message): Problem| EventNote::warning(identity, "Ingress", reason, message).once(context.view);
        if !context.view.is_served(ingress) {
            plan.actions.extend(missing_class(context.view, ingress).and_then(event));
            plan.actions.extend(has_own_address(ingress).then(|| set_status(ingress, Vec::new())));
            return plan;
        }

        let conflicts = PortTable::established(context.view).ingresses;
        let is_taken = |port: &u16| conflicts.iter().any(|conflict| conflict.port.1 == i32::from(*port));
        let nodes = serving_nodes(context)
            .into_iter()
            .filter(|(_, node)| is_true(node, READY) && !ports(node).is_empty() && !ports(node).iter().any(is_taken));
        let mut desired: Vec<_> = with_virtual_ip(context, nodes).into_iter().map(|(address, _)| address).collect();
        desired.dedup();
        plan.actions.extend(problems(context.view, key, ingress, &conflicts).into_iter().filter_map(event));

        // Any controller may take an Ingress without a class.
        let current = status_addresses(ingress);
        let is_foreign = class_of(ingress).is_none()
            && !current.is_empty()
            && AddressManager::of(&ingress.metadata) == AddressManager::Other;
        if current != desired && !is_foreign {
            plan.push(set_status(ingress, desired));
        }
        plan
    }
}

fn has_own_address(ingress: &Ingress) -> bool {
    AddressManager::of(&ingress.metadata) == AddressManager::Skiff && !status_addresses(ingress).is_empty()
}

fn set_status(ingress: &Ingress, addresses: Vec<String>) -> Action {
    let point = |ip| IngressLoadBalancerIngress { ip: Some(ip), ..IngressLoadBalancerIngress::default() };
    let points: Vec<_> = addresses.into_iter().map(point).collect();
    let status = IngressLoadBalancerStatus { ingress: Some(points).filter(|points| !points.is_empty()) };

    let mut changed = ingress.clone();
    changed.metadata.managed_fields = None;
    changed.status.get_or_insert_default().load_balancer = Some(status);
    Action::Update { resource: claims::ingresses(), object: value(&changed), subresource: Some("status") }
}

/// The event reasons and messages for parts of an Ingress that are not served.
pub(super) fn problems(view: &View, key: &Key, ingress: &Ingress, conflicts: &[PortConflict]) -> Vec<Problem> {
    let ports = conflicts.iter().map(|conflict| {
        let conflict = conflict.shown_in(&key.namespace);
        ("PortTaken", format!("{conflict}; nodes that use it serve no Ingress until it is free"))
    });

    let (_, rejected) = claims::resolve_owners(claims::of_ingresses(view));
    let hosts = rejected.iter().filter(|(claim, _)| *claim.claimant.key == *key).map(|(claim, _)| {
        let host = if claim.host.is_empty() { "any host" } else { claim.host };
        let message = format!(
            "{host} belongs to another namespace, which claimed it first: these rules are not served unless its Ingress lists this namespace in {SHARE_WITH}"
        );
        ("HostTaken", message)
    });

    ports
        .take(EVENTS_MAX)
        .chain(hosts.take(EVENTS_MAX))
        .chain(ingress_problems::of_served(view, key, ingress))
        .collect()
}

/// The addresses in an Ingress's status.
pub(super) fn status_addresses(ingress: &Ingress) -> Vec<String> {
    let balancer = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let points = balancer.into_iter().flat_map(|balancer| balancer.ingress.iter().flatten());
    points.map(|point| point.ip.clone().unwrap_or_default()).collect()
}
