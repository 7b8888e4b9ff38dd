//! Scheduling constraints from a pod's PVCs.
//!
//! A bound PVC is accessible from certain nodes. A PVC that waits for its first consumer is "open": that pod may go
//! anywhere, and from that decision on, other pods that share the PVC follow it. So do pods that share a replicated
//! volume, which one node mounts at a time.

use k8s_openapi::api::core::v1::{
    NodeSelectorRequirement, NodeSelectorTerm, TopologySelectorLabelRequirement, TopologySelectorTerm,
};
use k8s_openapi::api::storage::v1::StorageClass;
use skiff_compose_proto::annotations::PROJECT_LABEL;
use skiff_objects::messages;
use skiff_objects::requirement::{Labels, NodeTerm, Selector};
use skiff_storage::local_volumes::{DRIVER, LocalVolume, NO_PROVISIONER};
use skiff_types::meta::{list_at, str_at};
use skiff_types::quantity::Quantity;
use skiff_view::claims::{is_for_one_pod, node_terms, selected_node, storage};
use skiff_view::{ClaimState, Document, Key, Pod, View};
use std::collections::BTreeSet;
use std::fmt;

/// A new volume looks for its project among this many claims of its namespace.
const NEIGHBOURS_MAX: usize = 256;

/// A StorageClass's `allowedTopologies`. None means anywhere.
fn allowed_topologies(class: &StorageClass) -> Option<Vec<NodeTerm>> {
    let terms = class.allowed_topologies.as_ref().filter(|terms| !terms.is_empty())?;

    let requirement = |label: &TopologySelectorLabelRequirement| NodeSelectorRequirement {
        key: label.key.clone(),
        operator: "In".into(),
        values: Some(label.values.clone()),
    };
    let term = |term: &TopologySelectorTerm| NodeSelectorTerm {
        match_expressions: Some(term.match_label_expressions.iter().flatten().map(requirement).collect()),
        match_fields: None,
    };

    Some(terms.iter().map(|topology| NodeTerm::of(&term(topology))).collect())
}

/// The node that a claim's annotation selects, if it exists. The volume is being provisioned there.
fn selected_node_terms(view: &View, key: &Key) -> Option<Vec<NodeTerm>> {
    let node = selected_node(view.persistent_volume_claims.get(key)?)?;
    view.nodes.get(&Key::new("", node))?;

    let name =
        NodeSelectorRequirement { key: "metadata.name".into(), operator: "In".into(), values: Some(vec![node.into()]) };
    Some(vec![NodeTerm::of(&NodeSelectorTerm { match_expressions: None, match_fields: Some(vec![name]) })])
}

/// The drivers of a CSINode and their volume limits.
pub fn drivers(node: &Document) -> impl Iterator<Item = (&str, u64)> {
    let drivers = list_at(&node.json, &["spec", "drivers"]).iter();
    drivers.map(|driver| (str_at(driver, &["name"]), driver["allocatable"]["count"].as_u64().unwrap_or(u64::MAX)))
}

/// Whether a provisioner is a CSI driver. It may also provision other volume types.
fn is_driver(view: &View, name: &str) -> bool {
    let is_on_a_node = || view.csi_nodes.values().any(|node| drivers(node).any(|(driver, _)| driver == name));
    !matches!(name, DRIVER | NO_PROVISIONER) && (view.csi_drivers.get(&Key::new("", name)).is_some() || is_on_a_node())
}

/// The topologies with capacity for a claim's volume (Kubernetes documentation, "Storage Capacity"). None if none is
/// published, as with a driver that lacks its sidecars.
fn capacity_topologies(view: &View, key: &Key, class: &StorageClass) -> Option<Vec<Selector>> {
    view.csi_drivers
        .get(&Key::new("", &class.provisioner))
        .filter(|driver| driver.json["spec"]["storageCapacity"] == true)?;
    let claim = view.persistent_volume_claims.get(key).filter(|claim| view.volumes_for(key, claim).is_empty())?;
    let requested = storage(claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref());

    let capacities = view.storage_capacities.values().map(|capacity| &capacity.json);
    let mut class_capacities = capacities
        .filter(|capacity| capacity["storageClassName"].as_str() == class.metadata.name.as_deref())
        .peekable();
    class_capacities.peek()?;

    let topologies = class_capacities.filter_map(|capacity| {
        let size_max = capacity.get("maximumVolumeSize").or(capacity.get("capacity"))?;
        Quantity::from_value(size_max).filter(|size_max| size_max.value() >= requested)?;
        let topology = skiff_json::from_value(capacity["nodeTopology"].clone()).ok()?;
        Some(Selector::of(&topology, &Labels::new(), None, None))
    });
    Some(topologies.collect())
}

fn project_of<'v>(view: &'v View, claim: &Key) -> Option<&'v String> {
    view.persistent_volume_claims.get(claim)?.metadata.labels.as_ref()?.get(PROJECT_LABEL)
}

/// The nodes that have a local volume of a Compose project.
fn project_nodes(view: &View, project: &Key) -> BTreeSet<String> {
    let claims = view.persistent_volume_claims.namespace(&project.namespace).take(NEIGHBOURS_MAX);
    let own = claims.filter(|(claim, _)| project_of(view, claim) == Some(&project.name));
    own.filter_map(|(claim, _)| Some(LocalVolume::of(view.volume_of(claim)?)?.node.to_owned())).collect()
}

/// A pod's storage constraints. Empty for pods without PVCs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Storage {
    /// The node affinity of each restricted volume. One term of each must match.
    pub reach: Vec<Vec<NodeTerm>>,
    pub open: Vec<Key>,
    /// Those of `open` that are bound to a replicated volume.
    pub replicated: Vec<Key>,
    /// `ReadWriteOncePod` PVCs.
    pub exclusive: Vec<Key>,
    /// Its CSI volumes, by driver and claim.
    pub csi_volumes: BTreeSet<(String, Key)>,
    /// For each CSI volume yet to be provisioned, the topologies with capacity. One must match.
    pub capacity_topologies: Vec<Vec<Selector>>,
    /// The Compose project of its local volumes.
    pub project: Option<Key>,
    /// Set if it is pending and creates such a volume: the nodes with the project's other ones.
    pub project_nodes: Option<BTreeSet<String>>,
    /// Set if the pod is unschedulable until its claims change.
    pub unmet: Option<Unmet>,
}

/// A requirement that no node can meet. `Display` uses kube-scheduler's wording.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Unmet {
    Claim(Box<str>),
    Binding,
    Volume,
    /// Another pod uses a `ReadWriteOncePod` PVC.
    Taken,
    /// A problem with a ResourceClaim.
    Devices(String),
}

impl fmt::Display for Unmet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unmet::Claim(name) => write!(f, "persistentvolumeclaim {name:?} not found"),
            Unmet::Devices(reason) => f.write_str(reason),
            Unmet::Binding => f.write_str(messages::UNBOUND_CLAIMS),
            Unmet::Volume => f.write_str("node(s) didn't find available persistent volumes to bind"),
            Unmet::Taken => f.write_str(
                "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode",
            ),
        }
    }
}

impl Storage {
    /// For a bound pod, only the constraints that affect other pods.
    pub fn of(pod: &Pod, view: &View) -> Storage {
        let mut storage = Storage::default();
        for name in &pod.claims {
            let key = Key::new(&pod.identity.key.namespace, &**name);
            if view.persistent_volume_claims.get(&key).is_some_and(|claim| is_for_one_pod(claim)) {
                storage.exclusive.push(key.clone());
            }

            let source = view.volume_of(&key).and_then(|volume| volume.spec.as_ref()?.csi.as_ref());
            let external = source.filter(|csi| csi.driver != DRIVER);
            storage.csi_volumes.extend(external.map(|csi| (csi.driver.clone(), key.clone())));
            if view.is_replicated(&key) {
                storage.open.push(key.clone());
                storage.replicated.push(key.clone());
            }

            storage.note_project(pod, view, &key);
            match view.claim_state(&key) {
                ClaimState::WaitsForPod(class) => {
                    if class.provisioner == NO_PROVISIONER && pod.node.is_none() {
                        storage.require_existing_volume(view, &key);
                    }
                    if class.provisioner == DRIVER && pod.node.is_none() {
                        storage.reach.extend(selected_node_terms(view, &key));
                    }
                    storage.reach.extend(allowed_topologies(class).filter(|_| pod.node.is_none()));
                    if is_driver(view, &class.provisioner) {
                        storage.csi_volumes.insert((class.provisioner.clone(), key.clone()));
                        if pod.node.is_none() {
                            storage.capacity_topologies.extend(capacity_topologies(view, &key, class));
                        }
                    }
                    storage.open.push(key);
                }
                _ if pod.node.is_some() => {}
                ClaimState::Bound(volume) => storage.reach.extend(node_terms(volume)),
                ClaimState::Unbound => {
                    storage.unmet.get_or_insert(Unmet::Binding);
                }
                ClaimState::Missing => {
                    storage.unmet.get_or_insert(Unmet::Claim(name.clone()));
                }
            }
        }
        storage
    }

    fn note_project(&mut self, pod: &Pod, view: &View, claim: &Key) {
        let Some(name) = project_of(view, claim) else { return };
        let is_new = match view.claim_state(claim) {
            ClaimState::WaitsForPod(class) if class.provisioner == DRIVER => true,
            ClaimState::Bound(volume) if LocalVolume::of(volume).is_some() => false,
            _ => return,
        };

        let project = self.project.get_or_insert_with(|| Key::new(&claim.namespace, name));
        if is_new && pod.node.is_none() && self.project_nodes.is_none() {
            self.project_nodes = Some(project_nodes(view, project));
        }
    }

    /// Requires one of the existing volumes.
    fn require_existing_volume(&mut self, view: &View, key: &Key) {
        let claim = view.persistent_volume_claims.get(key);
        let volumes = claim.map(|claim| view.volumes_for(key, claim)).unwrap_or_default();
        let terms: Option<Vec<_>> = volumes.iter().map(|volume| node_terms(volume)).collect();
        match terms {
            _ if volumes.is_empty() => {
                self.unmet.get_or_insert(Unmet::Volume);
            }
            Some(terms) => self.reach.push(terms.into_iter().flatten().collect()),
            None => {}
        }
    }
}
