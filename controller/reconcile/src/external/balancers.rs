//! `LoadBalancer` Service controller: exposes each Service port on every ready node's address.
//!
//! Source of the rules: Kubernetes documentation, "Service" ("type: LoadBalancer"), and "Create an External Load
//! Balancer".

use super::ports::{
    Grant, PortTable, entries, has_foreign_address, has_its_ports, ingress_points, is_node_load_balancer, port_of,
};
use super::{addresses, external_ips, gateway, is_local, nodes_with_pods, pools, serving_nodes, with_virtual_ip};
use crate::action::{Action, Context, EventNote, Plan, value};
use crate::{Controller, Reads};
use k8s_openapi::api::core::v1::{LoadBalancerIngress, LoadBalancerStatus, Node, PortStatus, Service};
use skiff_objects::ingress;
use skiff_routing::ports::PORT_TAKEN;
use skiff_view::{Change, Key, Resource, View};
use std::sync::Arc;

pub(crate) struct LoadBalancers;

const SERVICE_LABEL: &str = "kubernetes.io/service-name";
/// Limit on nodes times ports in a status, which must stay small enough to store. Further nodes are not listed.
const STATUS_ENTRIES_MAX: usize = 16_384;

/// Ports are a shared pool, so they are all planned under one key.
fn all_ports() -> Key {
    Key::new("", "ports")
}

impl Controller for LoadBalancers {
    fn name(&self) -> &'static str {
        "balancers"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[
            ("", "services"),
            ("", "nodes"),
            ("", "pods"),
            ("discovery.k8s.io", "endpointslices"),
            ("networking.k8s.io", "ingresses"),
            ("networking.k8s.io", "ingressclasses"),
            (gateway::GROUP, "gateways"),
            (gateway::GROUP, "gatewayclasses"),
        ])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        let is_relevant = match change.resource.plural.as_str() {
            // Endpoints matter only with `externalTrafficPolicy: Local`.
            "endpointslices" => view.endpoint_slices.get(&change.key).is_some_and(|slice| {
                let service = slice.labels.get(SERVICE_LABEL).map(|name| Key::new(&change.key.namespace, name));
                let service = service.and_then(|key| view.services.get(&key));
                service.is_some_and(|service| {
                    (is_node_load_balancer(view, service) || ingress::is_pooled(service)) && is_local(service)
                })
            }),
            // A terminated pod frees its host ports.
            "pods" => {
                let has_terminated = view.pods.get(&change.key).is_none_or(|pod| pod.is_finished());
                has_terminated
                    && view
                        .services
                        .values()
                        .any(|service| is_node_load_balancer(view, service) && !has_its_ports(service))
            }
            _ => true,
        };
        is_relevant.then(all_ports).into_iter().collect()
    }

    fn all(&self, _: &View) -> Vec<Key> {
        vec![all_ports()]
    }

    fn plan(&self, context: &Context<'_>, _: &Key) -> Plan {
        let mut plan = Plan::default();
        // This server is more likely to be isolated than all those nodes to be down.
        if context.liveness.is_partitioned() {
            return plan;
        }

        pools::plan(context, &mut plan);
        plan.actions.extend(context.view.services.values().filter_map(|service| release(context.view, service)));
        plan.actions.extend(external_ips::events(context.view));
        if !context.view.services.values().any(|service| is_node_load_balancer(context.view, service)) {
            return plan;
        }

        let nodes = serving_nodes(context);
        let all_addresses = with_virtual_ip(context, nodes.iter().cloned());
        for grant in PortTable::new(context.view, gateway::ports(context.view)).grants {
            plan.actions.extend(port_taken_event(context.view, &grant));

            // The holder of the virtual IP may have none of the Service's pods.
            let nodes = if is_local(grant.service) { &nodes } else { &all_addresses };
            let desired = if grant.has_any_port() { desired_points(context.view, &grant, nodes) } else { Vec::new() };
            if ingress_points(grant.service) != desired {
                plan.push(set_status(grant.service, desired));
            }
        }
        plan
    }
}

fn port_taken_event(view: &View, grant: &Grant<'_>) -> Option<Action> {
    let conflict = grant.withheld.values().next()?.shown_in(&grant.key.namespace);
    let consequence = match grant.withheld.len() {
        _ if !grant.has_any_port() => "the Service stays pending until the port is free or you change it".to_owned(),
        1 => "the Service has its other ports".to_owned(),
        count => format!("the Service has all but {count} of its ports"),
    };

    let identity = view.identity_at(&Resource::new("", "v1", "services"), grant.key)?;
    EventNote::warning(identity, "Service", "PortTaken", format!("{conflict}; {consequence}")).once(view)
}

fn desired_points(view: &View, grant: &Grant<'_>, nodes: &[(String, &Arc<Node>)]) -> Vec<LoadBalancerIngress> {
    let status = |port| {
        let error = grant.withheld.contains_key(&port).then(|| PORT_TAKEN.to_owned());
        PortStatus { error, protocol: port.0, port: port.1 }
    };
    let ports: Vec<_> = entries(grant.service).iter().map(port_of).map(status).collect();

    // The status records port ownership, so a brief lack of eligible nodes must not clear it.
    let mut ips = serving_addresses(view, grant.key, grant.service, nodes);
    if ips.is_empty() {
        ips = previous_addresses(view, grant.service);
    }

    let point = |ip| LoadBalancerIngress {
        hostname: None,
        ip: Some(ip),
        ip_mode: Some("VIP".into()),
        ports: Some(ports.clone()),
    };
    ips.into_iter().take((STATUS_ENTRIES_MAX / ports.len().max(1)).max(1)).map(point).collect()
}

fn set_status(service: &Service, points: Vec<LoadBalancerIngress>) -> Action {
    let mut changed = service.clone();
    let ingress = Some(points).filter(|points| !points.is_empty());
    changed.metadata.managed_fields = None;
    changed.status.get_or_insert_default().load_balancer = Some(LoadBalancerStatus { ingress });
    Action::Update {
        resource: Resource::new("", "v1", "services"),
        object: value(&changed),
        subresource: Some("status"),
    }
}

/// Clears Skiff's addresses from a Service that is terminating, or from any if this controller is disabled. Nodes then
/// stop serving it, and its ports become free.
fn release(view: &View, service: &Service) -> Option<Action> {
    let has_class = service.spec.as_ref().is_some_and(|spec| spec.load_balancer_class.is_some());
    let is_ours = !has_class && !ingress_points(service).is_empty() && !has_foreign_address(service);
    let is_unserved = service.metadata.deletion_timestamp.is_some() || view.disabled.load_balancer;
    (is_ours && is_unserved).then(|| set_status(service, Vec::new()))
}

/// The addresses of all nodes, or with `externalTrafficPolicy: Local` of those with a ready pod.
fn serving_addresses(view: &View, key: &Key, service: &Service, nodes: &[(String, &Arc<Node>)]) -> Vec<String> {
    let backend_nodes = is_local(service).then(|| nodes_with_pods(view, key));
    let has_pods = |node: &Node| {
        backend_nodes.as_ref().is_none_or(|nodes| node.metadata.name.as_ref().is_some_and(|name| nodes.contains(name)))
    };
    let families = service.spec.as_ref().and_then(|spec| spec.ip_families.as_ref());
    let has_family =
        |ip: &str| families.is_none_or(|families| families.iter().any(|family| (family == "IPv6") == ip.contains(':')));
    let eligible = nodes.iter().filter(|(address, node)| has_family(address) && has_pods(node));

    let mut ips: Vec<_> = eligible.map(|(address, _)| address.clone()).collect();
    // Nodes behind different routers may have the same address.
    ips.dedup();
    ips
}

/// The addresses in the Service's status, without nodes that were deleted or excluded since.
fn previous_addresses(view: &View, service: &Service) -> Vec<String> {
    let is_open = |ip: &String| view.nodes.values().any(|node| ingress::is_open(node) && addresses(node).contains(ip));
    ingress_points(service).iter().filter_map(|point| point.ip.clone()).filter(is_open).collect()
}
