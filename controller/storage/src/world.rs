//! The input of the decisions.

use skiff_storage::exclusion::Exclusion;
use skiff_storage::observed::{CephState, NodeReport};
use skiff_storage::spec::{Daemon, Spec};
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
pub struct World {
    pub spec: Spec,
    /// Every node of the cluster, with `None` for one that sends no heartbeats. These are collected before `ceph`.
    pub nodes: BTreeMap<String, Option<Result<NodeReport, String>>>,
    pub ceph: Result<CephState, String>,
    /// The faulty machine that the leader has taken out.
    pub excluded: Option<Exclusion>,
}

impl World {
    pub(crate) fn report(&self, node: &str) -> Option<&NodeReport> {
        self.nodes.get(node)?.as_ref()?.as_ref().ok()
    }

    /// Whether a node sends heartbeats.
    pub(crate) fn is_live(&self, node: &str) -> bool {
        self.nodes.get(node).is_some_and(Option::is_some)
    }

    pub(crate) fn started_image(&self, daemon: &Daemon) -> Option<&String> {
        self.report(&daemon.node)?.started.get(&daemon.id)
    }

    /// Whether a storage machine has a newer spec, as after a restore of Skiff's store.
    pub fn is_outdated(&self) -> bool {
        let mut reports = self.spec.daemons().filter_map(|daemon| self.report(&daemon.node));
        reports.any(|report| report.generation > self.spec.generation)
    }
}
