//! NetworkPolicy rules in normalized form: peers, ports and selectors.

use crate::selector::LabelSelector;
use sha2::{Digest as _, Sha256};
use skiff_json::Value;
use std::collections::BTreeMap;

pub type Labels = BTreeMap<String, String>;

/// Allows connections with any of these peers on any of these ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// `None` allows all peers.
    pub peers: Option<Vec<Peer>>,
    /// `None` allows all ports, and protocols without ports.
    pub ports: Option<Vec<Port>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Peer {
    Pods(Selection),
    /// Addresses in CIDR notation, of either family.
    Block {
        cidr: String,
        except: Vec<String>,
    },
}

/// Ports of one protocol: `TCP`, `UDP` or `SCTP`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    pub protocol: String,
    pub number: Number,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Number {
    Every,
    /// Inclusive range.
    Range(u16, u16),
    /// A named port of the destination pod.
    Named(String),
}

/// A set of peer pods selected by labels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    pub namespaces: Namespaces,
    pub pods: LabelSelector,
    /// The protocol and name of a named port. If set, only that port of the pods is selected.
    pub port: Option<(String, String)>,
    pub(super) id: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Namespaces {
    One(String),
    Labelled(LabelSelector),
}

impl Rule {
    pub(super) fn sources(&self) -> Vec<Selection> {
        let pods = |peer: &Peer| match peer {
            Peer::Pods(pods) => Some(pods.clone()),
            Peer::Block { .. } => None,
        };
        self.peers.iter().flatten().filter_map(pods).collect()
    }

    pub(super) fn destinations(&self) -> Vec<Selection> {
        let named_ports = self.ports.iter().flatten().filter_map(|port| match &port.number {
            Number::Named(name) => Some((port.protocol.as_str(), name.as_str())),
            _ => None,
        });

        let any_peer = [None];
        let mut selections = self.sources();
        for (protocol, name) in named_ports {
            match &self.peers {
                None => selections.extend(any_peer.iter().map(|peer| Selection::with_port(*peer, protocol, name))),
                Some(peers) => {
                    selections.extend(peers.iter().map(|peer| Selection::with_port(Some(peer), protocol, name)));
                }
            }
        }
        selections
    }
}

impl Selection {
    /// The pods of a peer (`None` for all pods) that have this named port. For an ipBlock it selects all pods, which
    /// the caller filters by address.
    pub fn with_port(peer: Option<&Peer>, protocol: &str, name: &str) -> Selection {
        let (namespaces, pods) = match peer {
            Some(Peer::Pods(pods)) => (pods.namespaces.clone(), pods.pods.clone()),
            Some(Peer::Block { .. }) | None => {
                (Namespaces::Labelled(LabelSelector::everything()), LabelSelector::everything())
            }
        };
        Selection::new(namespaces, pods, Some((protocol.to_owned(), name.to_owned())))
    }

    pub(super) fn new(namespaces: Namespaces, pods: LabelSelector, port: Option<(String, String)>) -> Selection {
        let scope = match &namespaces {
            Namespaces::One(name) => format!("namespace {name}"),
            Namespaces::Labelled(selector) => format!("namespaces {selector}"),
        };
        let port_name = port.as_ref().map(|(protocol, name)| format!("{protocol} {name}")).unwrap_or_default();
        let digest = Sha256::digest(format!("{scope}\npods {pods}\nport {port_name}"));
        let id = hex::encode(&digest[..16]);
        Selection { namespaces, pods, port, id }
    }

    /// Whether the selection covers a namespace with these labels.
    pub fn matches_namespace(&self, namespace: &str, labels: &Labels) -> bool {
        match &self.namespaces {
            Namespaces::One(name) => name == namespace,
            Namespaces::Labelled(selector) => matches(selector, labels),
        }
    }

    /// The ID shared by servers and agents, equal for identical selections. It must remain stable because they may run
    /// different versions.
    pub fn id(&self) -> &str {
        &self.id
    }
}

/// Whether labels match a selector.
pub fn matches(selector: &LabelSelector, labels: &Labels) -> bool {
    selector.matches_with(|key| labels.get(key).map(String::as_str))
}

pub(super) fn selector(json: &Value) -> LabelSelector {
    LabelSelector::from_json(json).unwrap_or_else(|_| LabelSelector::nothing())
}
