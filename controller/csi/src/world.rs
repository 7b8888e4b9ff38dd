//! The cluster state that the CSI controllers read, and the nodes trusted to run a driver's controller service.
//!
//! A node's own claim to have a driver is not trusted, because a compromised node would receive storage secrets and
//! choose volumes. Trust comes from a label on the driver's pods in `kube-system`.

use crate::job::{Call, Request};
use k8s_openapi::api::core::v1::PersistentVolume;
use skiff_csi::convert::{CsiVolume, StringMap};
use skiff_json::Value;
use skiff_reconcile::Liveness;
use skiff_storage::replicated;
use skiff_types::meta;
use skiff_view::claims::node_terms;
use skiff_view::{Identity, Key, Resource, View};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Its value is the driver's name.
pub const LABEL: &str = "skiff.dev/csi-controller";

pub struct CsiState<'a> {
    pub view: &'a View,
    pub liveness: &'a Liveness,
}

/// The preferred nodes for a call. With some drivers, each node only knows its own volumes.
#[derive(Clone, Copy)]
pub enum Near<'a> {
    Anywhere,
    Node(&'a str),
    Volume(&'a PersistentVolume),
}

impl<'a> CsiState<'a> {
    /// Nodes that run a labelled pod. A node can only create mirror pods, which are excluded, and cannot change labels.
    fn trusted_nodes(&self, driver: &str) -> BTreeSet<String> {
        if driver == replicated::DRIVER {
            let machines = self.view.storage_machines().into_iter();
            return machines.filter(|node| !self.view.is_excluded_from_storage(node)).collect();
        }

        let labels = StringMap::from([(LABEL.into(), driver.into())]);
        let pods = self.view.pods_labelled("kube-system", &labels).map(|(_, pod)| pod);
        let pods = pods
            .filter(|pod| !pod.is_finished() && pod.identity.controller().is_none_or(|owner| &*owner.kind != "Node"));
        pods.filter_map(|pod| pod.node.as_deref().map(String::from)).collect()
    }

    /// Whether the driver relies on Skiff instead of its own sidecars.
    pub fn serves(&self, driver: &str) -> bool {
        !self.trusted_nodes(driver).is_empty()
    }

    /// The candidate nodes, whether or not they are reachable.
    pub fn nodes(&self, driver: &str, locality: Near<'_>) -> Vec<String> {
        let is_preferred = |node: &String| match locality {
            Near::Anywhere => true,
            Near::Node(name) => name == node,
            Near::Volume(volume) => {
                node_terms(volume).is_none_or(|terms| terms.iter().any(|term| term.matches(node, &self.labels(node))))
            }
        };

        // With a DaemonSet driver, wait for the volume's own node. Another node would report an unknown volume as
        // deleted.
        let labels = StringMap::from([(LABEL.into(), driver.into())]);
        let mut owners =
            self.view.pods_labelled("kube-system", &labels).filter_map(|(_, pod)| pod.identity.controller());
        let must_wait = matches!(locality, Near::Volume(_)) && owners.any(|owner| &*owner.kind == "DaemonSet");

        let (preferred_nodes, other_nodes): (Vec<_>, Vec<_>) =
            self.trusted_nodes(driver).into_iter().partition(is_preferred);
        if preferred_nodes.is_empty() && !must_wait { other_nodes } else { preferred_nodes }
    }

    pub fn call(&self, driver: &str, locality: Near<'_>, secret: Option<Key>, request: Request) -> Call {
        let mut nodes = self.nodes(driver, locality);
        nodes.retain(|node| self.liveness.stage(node).is_none() && self.entry(node, driver).is_some());
        Call { driver: driver.into(), nodes, secret, request }
    }

    pub fn labels(&self, node: &str) -> StringMap {
        self.view.nodes.get(&Key::new("", node)).and_then(|node| node.metadata.labels.clone()).unwrap_or_default()
    }

    /// A driver's entry in a node's CSINode.
    pub fn entry(&self, node: &str, driver: &str) -> Option<&'a Value> {
        let object = &self.view.csi_nodes.get(&Key::new("", node))?.json;
        meta::list_at(object, &["spec", "drivers"]).iter().find(|entry| entry["name"] == driver)
    }

    pub fn claim_identity(&self, key: &Key) -> Option<&'a Arc<Identity>> {
        self.view.identity_at(&Resource::new("", "v1", "persistentvolumeclaims"), key)
    }

    /// A volume of a driver, by its name.
    pub fn volume(&self, name: &str) -> Option<Volume<'a>> {
        let key = Key::new("", name);
        let object = self.view.persistent_volumes.get(&key)?;
        let driven = CsiVolume::of(object)?;
        let identity = self.view.identity_at(&Resource::new("", "v1", "persistentvolumes"), &key)?;
        Some(Volume { identity, object, driven })
    }

    /// The CSI volume that is bound to a PVC.
    pub fn volume_of(&self, claim: &Key) -> Option<Volume<'a>> {
        self.volume(self.view.volume_of(claim)?.metadata.name.as_deref()?)
    }

    pub fn volumes(&self) -> impl Iterator<Item = Volume<'a>> {
        self.view.persistent_volumes.values().filter_map(|object| self.volume(CsiVolume::of(object)?.name))
    }
}

#[derive(Clone, Copy)]
pub struct Volume<'a> {
    pub identity: &'a Arc<Identity>,
    pub object: &'a PersistentVolume,
    pub driven: CsiVolume<'a>,
}

impl<'a> Volume<'a> {
    pub fn driver(self) -> &'a str {
        &self.driven.source.driver
    }

    pub fn handle(self) -> String {
        self.driven.source.volume_handle.clone()
    }
}
