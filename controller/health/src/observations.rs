//! The input of the evaluation: everything that one server knows about the cluster at one moment.

use jiff::{SignedDuration, Timestamp};
use skiff_health::observed::{NodeHealth, ServerHealth};
use skiff_health::planned::Planned;
use skiff_health::probe::Records;
use skiff_health::prospect::{Prospect, Prospects};
use skiff_health::shortage::NodeShortage;
use skiff_reconcile::sites::Site;
use skiff_routes::addresses::VirtualIpStatus;
use skiff_routes::backup::ClusterStatus;
use skiff_view::{Key, Pod, View};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Default)]
pub struct Observations {
    pub now: Timestamp,
    /// The name of the server that evaluates.
    pub server: String,
    pub role: Role,
    pub view: View,
    /// The sites of that view.
    pub sites: Arc<BTreeMap<Key, Site>>,
    /// Every member, with this one.
    pub servers: BTreeMap<String, Server>,
    /// Every node of the view.
    pub nodes: BTreeMap<String, Node>,
    pub virtual_ip: Option<VirtualIpStatus>,
    /// The results of the probes that earlier evaluations have planned.
    pub probes: Arc<Records>,
    pub prospects: Arc<Prospects>,
    pub credential_excesses: Arc<[CredentialExcess]>,
    /// `None` if it could not be read.
    pub backups: Option<ClusterStatus>,
    /// The validity of the certificate in each Secret of a site, or `None` if it has none. Unread Secrets are absent.
    pub certificates: BTreeMap<Key, Option<Range<Timestamp>>>,
    pub ca_expiry: Option<Timestamp>,
    /// The server has no recent evaluation of workloads and sites.
    pub are_tenants_outdated: bool,
    pub planned: Planned,
}

/// A stored object that the credentials of its namespace could not create.
#[derive(Debug)]
pub struct CredentialExcess {
    pub namespace: String,
    /// A sentence whose subject is the object.
    pub description: String,
}

/// The evaluating server's place in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Role {
    /// It has a leader, but its view is not complete.
    Starting,
    #[default]
    InQuorum,
    /// It has had no leader for this long.
    Leaderless(Duration),
}

#[derive(Clone, Debug)]
pub struct Server {
    pub is_voter: bool,
    pub contact: Contact,
}

#[derive(Clone, Debug)]
pub enum Contact {
    Reports {
        health: Arc<ServerHealth>,
        /// Its clock minus this server's.
        clock_offset: SignedDuration,
        /// For how long it has applied no entry although there were some.
        stuck_for: Duration,
    },
    /// It has not been queried yet, or COMPAT(0.3): runs such a release.
    Unobserved,
    Silent(Duration),
}

impl Server {
    pub fn health(&self) -> Option<&ServerHealth> {
        match &self.contact {
            Contact::Reports { health, .. } => Some(health),
            Contact::Unobserved | Contact::Silent(_) => None,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Node {
    /// For how long this server has missed its heartbeats.
    pub absence: Duration,
    /// For how long its agent has been stopped, which at first does not count as an absence.
    pub stopped_for: Duration,
    /// `None` without a recent report.
    pub health: Option<Arc<NodeHealth>>,
    /// Its clock minus this server's.
    pub clock_offset: SignedDuration,
}

impl Observations {
    pub(crate) fn has_quorum(&self) -> bool {
        self.role == Role::InQuorum
    }

    /// The nodes that have a recent report.
    pub(crate) fn node_reports(&self) -> impl Iterator<Item = (&str, &NodeHealth)> {
        self.nodes.iter().filter_map(|(name, node)| Some((name.as_str(), node.health.as_deref()?)))
    }

    pub(crate) fn shortages_of(&self, node: &str) -> &[NodeShortage] {
        self.nodes.get(node).and_then(|node| node.health.as_deref()).map_or(&[], |report| &report.shortages)
    }

    /// The recent report of a pod's node.
    pub(crate) fn report_of(&self, pod: &Pod) -> Option<&NodeHealth> {
        self.nodes.get(pod.node.as_deref()?)?.health.as_deref()
    }

    /// Why a pending pod does not start, if a Secret or a ConfigMap is missing. Its status omits that for a volume.
    pub(crate) fn awaited_object(&self, pod: &Pod) -> Option<&str> {
        match self.prospects.get(&pod.identity.uid)? {
            Prospect::CannotStart { cause, .. } if &*pod.phase == "Pending" => Some(cause),
            _ => None,
        }
    }

    /// The servers that have a recent report.
    pub(crate) fn server_reports(&self) -> impl Iterator<Item = (&str, &ServerHealth)> {
        self.servers.iter().filter_map(|(name, server)| Some((name.as_str(), server.health()?)))
    }

    /// The objects of a namespace that is being deleted are expected to fail.
    pub(crate) fn is_terminating(&self, namespace: &str) -> bool {
        let namespace = self.view.namespaces.get(&Key::new("", namespace));
        namespace.is_some_and(|namespace| namespace.metadata.deletion_timestamp.is_some())
    }
}
