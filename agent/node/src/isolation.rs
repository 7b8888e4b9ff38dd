//! Which connections a pod of this node may have, as the NetworkPolicies of its namespace say together.
//!
//! A policy counts for a direction where it selects the pod and names the direction; the pod is isolated there then, and may have what any of these policies allows.
//! Source: Kubernetes documentation, "Network Policies".

use k8s_openapi::api::core::v1::Pod;
use skiff_api::network_policy::{NetworkPolicy, Number, Peer, Port, Rule, Selection, Size};
use skiff_network::policies::allowed::{Allowed, Line, Peers, Ports, joined};
use skiff_network::policies::state::Isolation;
use skiff_network::{Cidr, Protocol};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What policies go by of a pod. Pods of one template have the same.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Traits {
    labels: BTreeMap<String, String>,
    ports: Vec<NamedPort>,
}

/// Protocol, name and number.
type NamedPort = (String, String, u16);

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

/// The policies of one pod before equal rules are merged. It bounds the work of merging them.
const WRITTEN_MAX: Size = Size { rules: 16 * Size::NAMESPACE_MAX.rules, ..Size::NAMESPACE_MAX };

/// A pod's isolation, and why it allows less than its policies specify.
pub type Decision = (Isolation, Option<String>);

/// Decides for the pods of one namespace on this node, within [`Size::NAMESPACE_MAX`]. Earlier pods come first.
pub struct Namespace<'a> {
    policies: Vec<&'a NetworkPolicy>,
    /// By the selecting policies and the pod's named ports.
    decided: BTreeMap<(Vec<usize>, Vec<NamedPort>), Decision>,
    /// The chains that are charged, by direction and name, and their total size.
    chains: BTreeSet<(usize, String)>,
    used: Size,
}

impl<'a> Namespace<'a> {
    pub fn new(policies: Vec<&'a NetworkPolicy>) -> Namespace<'a> {
        Namespace { policies, decided: BTreeMap::new(), chains: BTreeSet::new(), used: Size::default() }
    }

    pub fn decide(&mut self, pod: &Traits) -> Decision {
        let selecting: Vec<_> = (0..self.policies.len()).filter(|at| self.policies[*at].selects(&pod.labels)).collect();
        let policies: Vec<_> = selecting.iter().map(|at| self.policies[*at]).collect();
        let key = (selecting, pod.ports.clone());
        if let Some(known) = self.decided.get(&key) {
            return known.clone();
        }
        let excess = policies.iter().find_map(|policy| policy.excess());
        let written: Size =
            policies.iter().map(|policy| policy.size).filter(|size| !size.exceeds(Size::POLICY_MAX)).sum();
        let built = (!written.exceeds(WRITTEN_MAX)).then(|| isolation(pod, policies.iter().copied()));
        let decision = match built.filter(|built| self.charge(built)) {
            Some(built) => (built, excess.map(|why| format!("a NetworkPolicy of this pod allows nothing: {why}"))),
            None => {
                let ingress = policies.iter().any(|policy| policy.ingress.is_some()).then(Arc::default);
                let egress = policies.iter().any(|policy| policy.egress.is_some()).then(Arc::default);
                let why = format!(
                    "this pod's NetworkPolicies allow nothing: those of its namespace need more than {} on this node; simplify or remove some",
                    Size::NAMESPACE_MAX
                );
                (Isolation { ingress, egress }, Some(why))
            }
        };
        self.decided.insert(key, decision.clone());
        decision
    }

    /// Adds the chains that no earlier pod has, if they fit.
    fn charge(&mut self, isolation: &Isolation) -> bool {
        let chains = [&isolation.ingress, &isolation.egress].into_iter().enumerate();
        let chains =
            chains.filter_map(|(direction, allowed)| allowed.as_ref().map(|one| ((direction, one.name.clone()), one)));
        let new: Vec<_> = chains.filter(|(key, _)| !self.chains.contains(key)).collect();
        let sizes = new.iter().map(|(_, allowed)| Size { rules: allowed.lines.len(), elements: allowed.elements() });
        let used: Size = sizes.chain([self.used]).sum();
        if used.exceeds(Size::NAMESPACE_MAX) {
            return false;
        }
        self.used = used;
        self.chains.extend(new.into_iter().map(|(key, _)| key));
        true
    }
}

/// What holds for a pod with these traits under the policies of its namespace.
fn isolation<'a>(pod: &Traits, policies: impl IntoIterator<Item = &'a NetworkPolicy>) -> Isolation {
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
        Some(ports) => joined(ports.iter().flat_map(|port| numbers(port, pod)).collect()),
    };
    peers(rule).into_iter().flat_map(|peers| with(peers, &ports)).collect()
}

/// What a rule lets out. A port by name is what each destination calls so.
fn going(rule: &Rule) -> Vec<Line> {
    let peers = peers(rule);
    let Some(ports) = &rule.ports else { return with_every(peers) };
    let numbered = joined(ports.iter().flat_map(|port| numbers(port, &Traits::default())).collect());
    let mut lines: Vec<_> = peers.iter().flat_map(|peers| with(peers.clone(), &numbered)).collect();
    let selectors: Vec<_> = rule.peers.iter().flatten().filter(|peer| matches!(peer, Peer::Pods(_))).collect();
    for port in ports {
        let (Some(protocol), Number::Named(name)) = (Protocol::named(Some(&port.protocol)), &port.number) else {
            continue;
        };
        let called = |peer| Ports::Named(protocol, Selection::with_port(peer, &port.protocol, name).id().to_owned());
        // The selected pods with such a port are a group of their own. For blocks it is any pod with the port and such an address.
        lines.extend(selectors.iter().map(|peer| Line { peers: Peers::Anybody, ports: called(Some(*peer)) }));
        let others = peers.iter().filter(|peers| !matches!(peers, Peers::Group(_)));
        lines.extend(others.map(|peers| Line { peers: peers.clone(), ports: called(None) }));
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
        Some(peers) => Peers::joined(peers.iter().filter_map(addresses)),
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
