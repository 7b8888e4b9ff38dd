//! Which connections a pod of this node may have, as the NetworkPolicies of its namespace say together.
//!
//! A policy counts for a direction where it selects the pod and names the direction; the pod is isolated there then, and may have what any of these policies allows.
//! Source: Kubernetes documentation, "Network Policies".

use k8s_openapi::api::core::v1::Pod;
use skiff_api::network_policy::{NetworkPolicy, Number, Peer, Port, Rule, Selection};
use skiff_network::policies::allowed::{Allowed, Line, Peers, Ports};
use skiff_network::policies::state::Isolation;
use skiff_network::{Cidr, Protocol};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What policies go by of a pod. Pods of one template have the same.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Traits {
    labels: BTreeMap<String, String>,
    /// The ports that it calls by a name: protocol, name and number.
    ports: Vec<(String, String, u16)>,
}

impl Traits {
    /// None for a pod in its node's network: no policy is for it.
    pub fn of(pod: &Pod) -> Option<Traits> {
        let spec = pod.spec.as_ref().filter(|spec| spec.host_network != Some(true))?;
        // Those beside which the others run.
        let beside = spec.init_containers.iter().flatten().filter(|c| c.restart_policy.as_deref() == Some("Always"));
        let ports = spec.containers.iter().chain(beside).flat_map(|container| container.ports.iter().flatten());
        let named = ports.filter_map(|port| {
            let protocol = port.protocol.as_deref().unwrap_or("TCP").to_owned();
            Some((protocol, port.name.clone()?, u16::try_from(port.container_port).ok()?))
        });
        Some(Traits { labels: pod.metadata.labels.clone().unwrap_or_default(), ports: named.collect() })
    }
}

/// What holds for a pod with these traits under the policies of its namespace.
pub fn isolation<'a>(pod: &Traits, policies: impl IntoIterator<Item = &'a NetworkPolicy>) -> Isolation {
    let (mut ingress, mut egress) = (None::<Vec<Line>>, None::<Vec<Line>>);
    for policy in policies.into_iter().filter(|policy| policy.selects(&pod.labels)) {
        if let Some(rules) = &policy.ingress {
            ingress.get_or_insert_default().extend(rules.iter().flat_map(|rule| coming(rule, pod)));
        }
        if let Some(rules) = &policy.egress {
            egress.get_or_insert_default().extend(rules.iter().flat_map(going));
        }
    }
    let together = |lines: Option<Vec<Line>>| lines.and_then(Allowed::together).map(Arc::new);
    Isolation { ingress: together(ingress), egress: together(egress) }
}

/// What a rule lets in. A port by name is the pod's own.
fn coming(rule: &Rule, pod: &Traits) -> Vec<Line> {
    let ports: Vec<Ports> = match &rule.ports {
        None => vec![Ports::Every],
        Some(ports) => ports.iter().flat_map(|port| numbers(port, pod)).collect(),
    };
    peers(rule).into_iter().flat_map(|peers| with(peers, &ports)).collect()
}

/// What a rule lets out. A port by name is what each destination calls so.
fn going(rule: &Rule) -> Vec<Line> {
    let Some(ports) = &rule.ports else { return with_every(peers(rule)) };
    let mut lines = Vec::new();
    for port in ports {
        let Some(protocol) = Protocol::named(Some(&port.protocol)) else { continue };
        let Number::Named(name) = &port.number else {
            let ports = numbers(port, &Traits::default());
            lines.extend(peers(rule).into_iter().flat_map(|peers| with(peers, &ports)));
            continue;
        };
        let called = |peer| Ports::Named(protocol, Selection::with_port(peer, &port.protocol, name).id().to_owned());
        match &rule.peers {
            None => lines.push(Line { peers: Peers::Anybody, ports: called(None) }),
            Some(all) => lines.extend(all.iter().filter_map(|peer| {
                // Who has such a port among these pods is a group of its own; of a block it is whoever is in both.
                let peers = if matches!(peer, Peer::Pods(_)) { Peers::Anybody } else { addresses(peer)? };
                Some(Line { peers, ports: called(Some(peer)) })
            })),
        }
    }
    lines
}

fn with(peers: Peers, ports: &[Ports]) -> Vec<Line> {
    ports.iter().map(|ports| Line { peers: peers.clone(), ports: ports.clone() }).collect()
}

fn with_every(peers: Vec<Peers>) -> Vec<Line> {
    peers.into_iter().map(|peers| Line { peers, ports: Ports::Every }).collect()
}

fn peers(rule: &Rule) -> Vec<Peers> {
    match &rule.peers {
        None => vec![Peers::Anybody],
        Some(peers) => peers.iter().filter_map(addresses).collect(),
    }
}

/// None for a block that cannot be read.
fn addresses(peer: &Peer) -> Option<Peers> {
    match peer {
        Peer::Pods(pods) => Some(Peers::Group(pods.id().to_owned())),
        Peer::Block { cidr, except } => {
            let except: Vec<Cidr> = except.iter().filter_map(|text| Cidr::lenient(text)).collect();
            Some(Peers::block(Cidr::lenient(cidr)?, &except))
        }
    }
}

/// The numbers of a port; none where the pod calls none so.
fn numbers(port: &Port, pod: &Traits) -> Vec<Ports> {
    let Some(protocol) = Protocol::named(Some(&port.protocol)) else { return Vec::new() };
    match &port.number {
        Number::Every => vec![Ports::numbers(protocol, 0, u16::MAX)],
        Number::Range(first, last) => vec![Ports::numbers(protocol, *first, *last)],
        Number::Named(name) => {
            let called = pod.ports.iter().filter(|(of, its, _)| *of == port.protocol && its == name);
            called.map(|(.., number)| Ports::numbers(protocol, *number, *number)).collect()
        }
    }
}

#[cfg(test)]
#[path = "isolation_tests.rs"]
mod tests;
