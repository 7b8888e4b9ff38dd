//! What a pod's claims of storage say about where it may go.
//!
//! A claim that is bound is reached from some nodes. One that waits for its first pod is open: that pod may go anywhere, and whoever shares the claim goes
//! where it went, from the moment of that decision.

use k8s_openapi::api::core::v1::{
    NodeSelectorRequirement, NodeSelectorTerm, TopologySelectorLabelRequirement, TopologySelectorTerm,
};
use k8s_openapi::api::storage::v1::StorageClass;
use skiff_api::local_volumes::{BY_HAND, DRIVER};
use skiff_api::meta::{list_at, str_at};
use skiff_api::quantity::Quantity;
use skiff_api::requirement::{Labels, NodeTerm, Selector};
use skiff_view::claims::{is_for_one_pod, reach, storage};
use skiff_view::{ClaimState, Document, Key, Pod, View};
use std::collections::BTreeSet;
use std::fmt;

/// Where volumes of a class may be made, by its `allowedTopologies`; None: anywhere.
fn allowed(class: &StorageClass) -> Option<Vec<NodeTerm>> {
    let terms = class.allowed_topologies.as_ref().filter(|terms| !terms.is_empty())?;
    let requirement = |one: &TopologySelectorLabelRequirement| NodeSelectorRequirement {
        key: one.key.clone(),
        operator: "In".into(),
        values: Some(one.values.clone()),
    };
    let term = |term: &TopologySelectorTerm| NodeSelectorTerm {
        match_expressions: Some(term.match_label_expressions.iter().flatten().map(requirement).collect()),
        match_fields: None,
    };
    Some(terms.iter().map(|one| NodeTerm::of(&term(one))).collect())
}

/// The drivers of a CSINode, and how many volumes each takes.
pub fn drivers(node: &Document) -> impl Iterator<Item = (&str, u64)> {
    let all = list_at(&node.json, &["spec", "drivers"]).iter();
    all.map(|one| (str_at(one, &["name"]), one["allocatable"]["count"].as_u64().unwrap_or(u64::MAX)))
}

/// A provisioner may also be a program that makes volumes of other kinds.
fn is_driver(view: &View, name: &str) -> bool {
    let is_on_a_node = || view.csi_nodes.values().any(|node| drivers(node).any(|(driver, _)| driver == name));
    !matches!(name, DRIVER | BY_HAND) && (view.csi_drivers.get(&Key::new("", name)).is_some() || is_on_a_node())
}

/// Where the volume of a claim can be made (Kubernetes documentation, "Storage Capacity"). None where nobody says: a driver without its sidecars publishes nothing.
fn room(view: &View, key: &Key, class: &StorageClass) -> Option<Vec<Selector>> {
    view.csi_drivers
        .get(&Key::new("", &class.provisioner))
        .filter(|driver| driver.json["spec"]["storageCapacity"] == true)?;
    let claim = view.persistent_volume_claims.get(key).filter(|claim| view.volumes_for(key, claim).is_empty())?;
    let asked = storage(claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref());
    let all = view.storage_capacities.values().map(|one| &one.json);
    let mut own = all.filter(|one| one["storageClassName"].as_str() == class.metadata.name.as_deref()).peekable();
    own.peek()?;
    let places = own.filter_map(|one| {
        Quantity::from_value(one.get("maximumVolumeSize").or(one.get("capacity"))?)
            .filter(|most| most.value() >= asked)?;
        Some(Selector::of(&serde_json::from_value(one["nodeTopology"].clone()).ok()?, &Labels::new(), None, None))
    });
    Some(places.collect())
}

/// See the module. Pods without claims have an empty one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Storage {
    /// For each volume that is not reached from everywhere: one of its terms must match.
    pub reach: Vec<Vec<NodeTerm>>,
    pub open: Vec<Key>,
    /// Claims that one pod alone may have (`ReadWriteOncePod`).
    pub sole: Vec<Key>,
    /// Its volumes of CSI drivers, by driver and claim.
    pub driven: BTreeSet<(String, Key)>,
    /// For each of those that is still to be made: one of these must match, for there its driver has room.
    pub room: Vec<Vec<Selector>>,
    /// Why it goes nowhere before its claims change.
    pub lacks: Option<Lack>,
}

/// What no node can make good. The display is kube-scheduler's wording.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Lack {
    Claim(Box<str>),
    Binding,
    Volume,
    /// Another pod has a claim that is for one alone.
    Taken,
    /// What is wrong with a claim of devices.
    Devices(String),
}

impl fmt::Display for Lack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Lack::Claim(name) => write!(f, "persistentvolumeclaim {name:?} not found"),
            Lack::Devices(why) => f.write_str(why),
            Lack::Binding => f.write_str("pod has unbound immediate PersistentVolumeClaims"),
            Lack::Volume => f.write_str("node(s) didn't find available persistent volumes to bind"),
            Lack::Taken => f.write_str(
                "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode",
            ),
        }
    }
}

impl Storage {
    /// Of a pod that is on a node already, only what it means for others.
    pub fn of(pod: &Pod, view: &View) -> Storage {
        let mut storage = Storage::default();
        for name in &pod.claims {
            let key = Key::new(&pod.identity.key.namespace, &**name);
            if view.persistent_volume_claims.get(&key).is_some_and(|claim| is_for_one_pod(claim)) {
                storage.sole.push(key.clone());
            }
            let source = view.volume_of(&key).and_then(|volume| volume.spec.as_ref()?.csi.as_ref());
            storage
                .driven
                .extend(source.filter(|csi| csi.driver != DRIVER).map(|csi| (csi.driver.clone(), key.clone())));
            match view.claim_state(&key) {
                ClaimState::WaitsForPod(class) => {
                    if class.provisioner == BY_HAND && pod.node.is_none() {
                        storage.found(view, &key);
                    }
                    storage.reach.extend(allowed(class).filter(|_| pod.node.is_none()));
                    if is_driver(view, &class.provisioner) {
                        storage.driven.insert((class.provisioner.clone(), key.clone()));
                        storage.room.extend(pod.node.is_none().then(|| room(view, &key, class)).flatten());
                    }
                    storage.open.push(key);
                }
                _ if pod.node.is_some() => {}
                ClaimState::Bound(volume) => storage.reach.extend(reach(volume)),
                ClaimState::Unbound => drop(storage.lacks.get_or_insert(Lack::Binding)),
                ClaimState::Missing => drop(storage.lacks.get_or_insert(Lack::Claim(name.clone()))),
            }
        }
        storage
    }

    /// It needs one of the volumes that are there.
    fn found(&mut self, view: &View, key: &Key) {
        let claim = view.persistent_volume_claims.get(key);
        let found = claim.map(|claim| view.volumes_for(key, claim)).unwrap_or_default();
        let terms: Option<Vec<_>> = found.iter().map(|volume| reach(volume)).collect();
        match terms {
            _ if found.is_empty() => drop(self.lacks.get_or_insert(Lack::Volume)),
            Some(terms) => self.reach.push(terms.into_iter().flatten().collect()),
            None => {}
        }
    }
}
