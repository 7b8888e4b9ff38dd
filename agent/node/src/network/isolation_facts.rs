//! The servers' facts about isolation in the whole cluster, with each NetworkPolicy parsed once.

use serde::{Deserialize, Serialize};
use skiff_network::Cidr;
use skiff_objects::network_policy::{Labels, NetworkPolicy, Number, Peer, Port, Rule, Selection, matches};
use skiff_objects::selector::LabelSelector;
use skiff_routing::isolation::{Fact, PodPort};
use std::net::IpAddr;
use std::sync::OnceLock;

#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CachedFact {
    pub fact: Fact,
    #[serde(skip)]
    policy: OnceLock<Policy>,
}

impl PartialEq for CachedFact {
    fn eq(&self, other: &CachedFact) -> bool {
        self.fact == other.fact
    }
}

impl skiff_types::read::Decode for CachedFact {}

impl CachedFact {
    /// The policy, if this fact is one. `namespace` is that of the fact.
    pub fn policy(&self, namespace: &str) -> Option<&Policy> {
        let Fact::Policy(spec) = &self.fact else { return None };
        Some(self.policy.get_or_init(|| {
            let policy = NetworkPolicy::new(namespace, &skiff_json::from_str(spec).unwrap_or_default());
            let grants = |rules: Vec<Rule>| rules.into_iter().map(Grant::new).collect();
            Policy { pods: policy.pods, ingress: policy.ingress.map(grants), egress: policy.egress.map(grants) }
        }))
    }
}

/// A direction is `None` if the policy does not isolate it.
#[derive(Debug)]
pub struct Policy {
    pub pods: LabelSelector,
    pub ingress: Option<Vec<Grant>>,
    pub egress: Option<Vec<Grant>>,
}

/// A rule of a policy.
#[derive(Debug, Default)]
pub struct Grant {
    is_for_anyone: bool,
    selections: Vec<Selection>,
    /// Each block with its exceptions.
    blocks: Vec<(Cidr, Vec<Cidr>)>,
    ports: Option<Vec<Port>>,
}

/// The other side of a connection.
pub struct Party<'a> {
    pub addresses: &'a [IpAddr],
    /// Its name and labels.
    pub namespace: Option<(&'a str, &'a Labels)>,
    /// `None` matches every pod selector.
    pub labels: Option<&'a Labels>,
}

impl Grant {
    fn new(rule: Rule) -> Grant {
        let mut grant = Grant { is_for_anyone: rule.peers.is_none(), ports: rule.ports, ..Grant::default() };
        for peer in rule.peers.into_iter().flatten() {
            match peer {
                Peer::Pods(selection) => grant.selections.push(selection),
                Peer::Block { cidr, except } => {
                    let except = except.iter().filter_map(|text| Cidr::lenient(text)).collect();
                    grant.blocks.extend(Cidr::lenient(&cidr).map(|block| (block, except)));
                }
            }
        }
        grant
    }

    pub fn has_peer(&self, peer: &Party<'_>) -> bool {
        let selects = |selection: &Selection| {
            peer.namespace.is_some_and(|(name, labels)| selection.matches_namespace(name, labels))
                && peer.labels.is_none_or(|labels| matches(&selection.pods, labels))
        };
        let is_in_block = |address: &IpAddr| {
            let contains = |block: &Cidr| block.contains(*address);
            self.blocks.iter().any(|(block, except)| contains(block) && !except.iter().any(contains))
        };
        self.is_for_anyone || self.selections.iter().any(selects) || peer.addresses.iter().any(is_in_block)
    }

    /// `named` lists the ports of the destination pod. If they are unknown, every name matches.
    pub fn has_port(&self, protocol: &str, number: u16, named: Option<&[PodPort]>) -> bool {
        let is_match = |port: &Port| match &port.number {
            _ if port.protocol != protocol => false,
            Number::Every => true,
            Number::Range(first, last) => (*first..=*last).contains(&number),
            Number::Named(name) => named.is_none_or(|ports| {
                ports
                    .iter()
                    .any(|port| port.name.as_ref() == Some(name) && port.number == number && port.protocol == protocol)
            }),
        };
        self.ports.as_ref().is_none_or(|ports| ports.iter().any(is_match))
    }
}
