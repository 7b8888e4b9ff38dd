//! PVC state and PV matching, shared by the volume controller and the scheduler.
//!
//! Source of the rules: Kubernetes documentation, "Persistent Volumes" and "Storage Classes".

use crate::pod::Pod;
use crate::view::View;
use k8s_openapi::api::core::v1::{
    Node, NodeSelectorRequirement, NodeSelectorTerm, ObjectReference, PersistentVolume, PersistentVolumeClaim,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Amount;
use skiff_failover::fencing::{annotation, has_one_writer, only_node, runs_once};
use skiff_objects::object::Key;
use skiff_objects::requirement::{Labels, NodeTerm, Selector};
use skiff_storage::replicated;
pub use skiff_storage::volume_moves::is_held;
use skiff_types::quantity::Quantity;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The annotation of a faulty storage machine's Node while its copy of the replicated volumes is not used.
pub const STORAGE_EXCLUDED: &str = "skiff.dev/storage-excluded";

pub fn is_excluded_from_storage(node: &Node) -> bool {
    annotation(node, STORAGE_EXCLUDED).is_some()
}

/// The legacy annotation that predates `storageClassName`.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
/// Marks the default StorageClass.
const DEFAULT_CLASS_ANNOTATION: &str = "storageclass.kubernetes.io/is-default-class";

/// The node for which a claim's volume is to be provisioned. kube-scheduler sets it before it binds the pod.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

/// The binding state of a PVC.
#[derive(Clone, Debug, PartialEq)]
pub enum ClaimState<'a> {
    /// It does not exist or is being deleted.
    Missing,
    Bound(&'a Arc<PersistentVolume>),
    /// It is bound or provisioned once its first pod is scheduled.
    WaitsForPod(&'a Arc<StorageClass>),
    /// It binds immediately, but is not bound yet.
    Unbound,
}

/// A claim's storage class. None if unset, and empty if it requests a volume without a class.
pub fn class_of(claim: &PersistentVolumeClaim) -> Option<&str> {
    let legacy_class = claim.metadata.annotations.as_ref().and_then(|annotations| annotations.get(CLASS_ANNOTATION));
    legacy_class.or(claim.spec.as_ref()?.storage_class_name.as_ref()).map(String::as_str)
}

/// The volume that a claim names.
pub fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref().filter(|name| !name.is_empty())
}

/// The value of [`SELECTED_NODE`].
pub fn selected_node(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.metadata.annotations.as_ref()?.get(SELECTED_NODE).map(String::as_str)
}

/// The claim that a volume references, ignoring its UID.
pub fn claim_of(volume: &PersistentVolume) -> Option<Key> {
    let reference = volume.spec.as_ref()?.claim_ref.as_ref()?;
    Some(Key::new(reference.namespace.as_deref()?, reference.name.as_deref()?))
}

/// Whether a class has the binding mode `WaitForFirstConsumer`.
pub fn waits_for_pod(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

/// Whether a `claimRef` references this claim. A different UID means an earlier claim with the same name.
pub fn is_for(reference: &ObjectReference, key: &Key, uid: Option<&str>) -> bool {
    let has_same_name =
        reference.namespace.as_deref() == Some(&key.namespace) && reference.name.as_deref() == Some(&key.name);
    let is_set = |uid: &&String| !uid.is_empty();
    has_same_name && reference.uid.as_ref().filter(is_set).is_none_or(|bound_uid| Some(bound_uid.as_str()) == uid)
}

/// Whether the claim is `ReadWriteOncePod`.
pub fn is_for_one_pod(claim: &PersistentVolumeClaim) -> bool {
    let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.as_ref());
    modes.into_iter().flatten().any(|mode| mode == "ReadWriteOncePod")
}

/// The node terms from which a volume is accessible. One must match. None means all nodes.
pub fn node_terms(volume: &PersistentVolume) -> Option<Vec<NodeTerm>> {
    // Its pods wait until a move or a restore has decided where the data is.
    if is_held(volume) {
        return Some(Vec::new());
    }

    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    let mut terms = affinity.map(|required| required.node_selector_terms.clone());
    for key in ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"] {
        if let Some(label_value) = volume.metadata.labels.as_ref().and_then(|labels| labels.get(key)) {
            let base_terms = terms.unwrap_or_else(|| vec![NodeSelectorTerm::default()]);
            terms = Some(base_terms.iter().flat_map(|term| restrict_to_topology(term, key, label_value)).collect());
        }
    }
    Some(terms?.iter().map(NodeTerm::of).collect())
}

/// Restricts a term to nodes in one of a volume label's values (`a__b`), or without that label.
fn restrict_to_topology(term: &NodeSelectorTerm, key: &str, label_value: &str) -> [NodeSelectorTerm; 2] {
    [("In", Some(label_value.split("__").map(String::from).collect())), ("DoesNotExist", None)].map(
        |(operator, values)| {
            let mut term = term.clone();
            let requirement = NodeSelectorRequirement { key: key.into(), operator: operator.into(), values };
            term.match_expressions.get_or_insert_default().push(requirement);
            term
        },
    )
}

/// The `storage` amount in bytes, or 0 if unset.
pub fn storage(amounts: Option<&BTreeMap<String, Amount>>) -> i64 {
    let amount = amounts.and_then(|amounts| amounts.get("storage"));
    amount.and_then(|amount| Quantity::parse(&amount.0).ok()).map_or(0, |amount| amount.value())
}

/// Whether a volume satisfies a claim, regardless of its current binding.
pub fn satisfies(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let Some(offered) = &volume.spec else { return false };
    let Some(requested) = &claim.spec else { return false };

    let mode = |mode: &Option<String>| mode.clone().unwrap_or_else(|| "Filesystem".into());
    let is_selected = || {
        let selector = requested.selector.as_ref().map(|selector| Selector::of(selector, &Labels::new(), None, None));
        selector.is_none_or(|selector| selector.matches(volume.metadata.labels.as_ref().unwrap_or(&Labels::new())))
    };
    let supports_access_mode = |mode: &String| offered.access_modes.iter().flatten().any(|supported| supported == mode);
    let requests = requested.resources.as_ref().and_then(|resources| resources.requests.as_ref());

    offered.storage_class_name.as_deref().unwrap_or_default() == class_of(claim).unwrap_or_default()
        && mode(&offered.volume_mode) == mode(&requested.volume_mode)
        && requested.access_modes.iter().flatten().all(supports_access_mode)
        && storage(offered.capacity.as_ref()) >= storage(requests)
        && is_selected()
}

impl View {
    /// The volume bound to a claim in both directions. This includes a terminating claim that waits for its pods.
    pub fn volume_of(&self, key: &Key) -> Option<&Arc<PersistentVolume>> {
        let claim = self.persistent_volume_claims.get(key)?;
        let volume = self.persistent_volumes.get(&Key::new("", volume_name(claim)?))?;
        let reference = volume.spec.as_ref()?.claim_ref.as_ref()?;
        is_for(reference, key, claim.metadata.uid.as_deref()).then_some(volume)
    }

    /// A single-node volume that pins the pod to that node.
    pub fn pinning_volume(&self, pod: &Pod) -> Option<&Arc<PersistentVolume>> {
        let claims = pod.claims.iter().map(|claim| Key::new(&pod.identity.key.namespace, &**claim));
        let mut volumes = claims.filter_map(|claim| self.volume_of(&claim));
        volumes.find(|volume| only_node(volume).is_some())
    }

    /// Whether a pod must never run twice, because it has a stable identity or a single-writer volume.
    pub fn runs_once(&self, pod: &Pod) -> bool {
        let claims = pod.claims.iter().map(|claim| Key::new(&pod.identity.key.namespace, &**claim));
        pod.identity.controller().is_some_and(|owner| runs_once(&owner.kind))
            || claims.filter_map(|claim| self.volume_of(&claim)).any(|volume| has_one_writer(volume))
    }

    /// Whether one of a pod's volumes is of the `replicated` class.
    pub fn uses_replicated(&self, pod: &Pod) -> bool {
        pod.claims.iter().any(|claim| self.is_replicated(&Key::new(&pod.identity.key.namespace, &**claim)))
    }

    /// Whether a claim is bound to a volume of the `replicated` class.
    pub fn is_replicated(&self, claim: &Key) -> bool {
        self.volume_of(claim).is_some_and(|volume| replicated::image_of(volume).is_some())
    }

    /// The nodes that hold copies of replicated volumes. Empty unless that storage is enabled.
    pub fn storage_machines(&self) -> BTreeSet<String> {
        let driver = self.csi_drivers.get(&Key::new("", replicated::DRIVER));
        let machines = driver.and_then(|driver| skiff_types::meta::annotation(&driver.json, replicated::MACHINES));
        machines.unwrap_or_default().split_terminator(',').map(String::from).collect()
    }

    /// Whether the leader has taken a faulty storage machine out, so that pods with replicated volumes must leave it.
    pub fn is_excluded_from_storage(&self, node: &str) -> bool {
        self.nodes.get(&Key::new("", node)).is_some_and(|node| is_excluded_from_storage(node))
    }

    pub fn claim_state(&self, key: &Key) -> ClaimState<'_> {
        let claim = self.persistent_volume_claims.get(key).filter(|claim| claim.metadata.deletion_timestamp.is_none());
        let Some(claim) = claim else { return ClaimState::Missing };

        if let Some(volume) = self.volume_of(key) {
            return ClaimState::Bound(volume);
        }
        if volume_name(claim).is_some() {
            return ClaimState::Unbound;
        }

        let class = class_of(claim).and_then(|name| self.storage_classes.get(&Key::new("", name)));
        match class {
            Some(class) if waits_for_pod(class) => ClaimState::WaitsForPod(class),
            _ => ClaimState::Unbound,
        }
    }

    /// The VolumeAttachments of a PersistentVolume.
    pub fn attachments_of(&self, volume: &str) -> impl Iterator<Item = &Key> {
        let attachments = self.volume_attachments.iter();
        attachments
            .filter(move |(_, attachment)| attachment.json["spec"]["source"]["persistentVolumeName"] == volume)
            .map(|(key, _)| key)
    }

    /// The unbound claims.
    pub fn unbound_claims(&self) -> impl Iterator<Item = &Key> {
        self.persistent_volume_claims.iter().filter(|(_, claim)| volume_name(claim).is_none()).map(|(key, _)| key)
    }

    /// The volumes that a claim can bind to, best first: pre-bound ones, then the smallest.
    pub fn volumes_for(&self, key: &Key, claim: &PersistentVolumeClaim) -> Vec<&Arc<PersistentVolume>> {
        let uid = claim.metadata.uid.as_deref();
        let ranked = self.persistent_volumes.values().filter_map(|volume| {
            let spec = volume.spec.as_ref()?;
            let is_reserved = spec.claim_ref.as_ref().map(|reference| is_for(reference, key, uid));
            let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending");
            let is_free = is_reserved.unwrap_or(matches!(phase, "Available" | "Pending"))
                || skiff_types::bug!("volumes_given_twice");
            let is_reserved = is_reserved == Some(true);
            let is_live = volume.metadata.deletion_timestamp.is_none();
            let rank = (!is_reserved, storage(spec.capacity.as_ref()), volume.metadata.name.as_ref());
            (is_free && is_live && satisfies(volume, claim)).then_some((rank, volume))
        });

        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().map(|(_, volume)| volume).collect()
    }

    /// The newest class marked as the default.
    pub fn default_class(&self) -> Option<&Arc<StorageClass>> {
        let is_default = |class: &&Arc<StorageClass>| {
            class
                .metadata
                .annotations
                .as_ref()
                .and_then(|annotations| annotations.get(DEFAULT_CLASS_ANNOTATION))
                .is_some_and(|value| value == "true")
        };
        let created = |class: &Arc<StorageClass>| class.metadata.creation_timestamp.as_ref().map(|time| time.0);

        let defaults = self.storage_classes.values().filter(is_default);
        defaults.max_by(|a, b| created(a).cmp(&created(b)).then_with(|| b.metadata.name.cmp(&a.metadata.name)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::{Value, json};
    use skiff_objects::object::Resource;

    fn view(objects: &[(&str, &str, Value)]) -> View {
        let mut view = View::default();
        for (plural, name, fields) in objects {
            let group = if *plural == "storageclasses" { "storage.k8s.io" } else { "" };
            let namespace = if *plural == "persistentvolumeclaims" { "d" } else { "" };
            let mut object = fields.clone();
            object["metadata"]["name"] = (*name).into();
            object["metadata"]["uid"] = (*name).into();
            let key = Key::new(namespace, *name);
            view.apply(&Resource::new(group, "v1", plural), &key, Some(object.to_string().as_bytes())).unwrap();
        }
        view
    }

    fn claim_with_spec(fields: Value) -> Value {
        let mut spec = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "", "resources": {"requests": {"storage": "5Gi"}}});
        fields.as_object().unwrap().iter().for_each(|(field, value)| spec[field] = value.clone());
        json!({"spec": spec})
    }

    #[test]
    fn prefers_smallest_matching_volume() {
        let volume = |size: &str, fields: Value| {
            let mut spec = json!({"accessModes": ["ReadWriteOnce", "ReadOnlyMany"], "capacity": {"storage": size}});
            fields.as_object().unwrap().iter().for_each(|(field, value)| spec[field] = value.clone());
            json!({"metadata": {"labels": {"size": size}}, "spec": spec, "status": {"phase": "Available"}})
        };

        let volumes = [
            ("persistentvolumes", "small", volume("1Gi", json!({}))),
            ("persistentvolumes", "large", volume("50Gi", json!({}))),
            ("persistentvolumes", "right", volume("6Gi", json!({}))),
            ("persistentvolumes", "fast", volume("5Gi", json!({"storageClassName": "fast"}))),
            ("persistentvolumes", "block", volume("5Gi", json!({"volumeMode": "Block"}))),
            ("persistentvolumes", "kept", volume("90Gi", json!({"claimRef": {"namespace": "d", "name": "mine"}}))),
            (
                "persistentvolumes",
                "taken",
                volume("5Gi", json!({"claimRef": {"namespace": "d", "name": "other", "uid": "x"}})),
            ),
        ];

        for (name, spec, expected) in [
            ("c", json!({}), "right large"),
            ("mine", json!({}), "kept right large"),
            ("other", json!({}), "right large"),
            ("c", json!({"storageClassName": "fast"}), "fast"),
            ("c", json!({"volumeMode": "Block"}), "block"),
            ("c", json!({"accessModes": ["ReadWriteMany"]}), ""),
            ("c", json!({"selector": {"matchLabels": {"size": "50Gi"}}}), "large"),
        ] {
            let view =
                view(&[&volumes[..], &[("persistentvolumeclaims", name, claim_with_spec(spec.clone()))]].concat());
            let key = Key::new("d", name);
            let found = view.volumes_for(&key, view.persistent_volume_claims.get(&key).unwrap());
            let names: Vec<_> = found.iter().filter_map(|volume| volume.metadata.name.as_deref()).collect();
            assert_eq!(names.join(" "), expected, "{name} {spec}");
        }
    }

    #[test]
    fn derives_claim_state() {
        let class = |mode: &str| json!({"provisioner": "p", "volumeBindingMode": mode});
        let reference = |uid: &str| json!({"spec": {"claimRef": {"namespace": "d", "name": "c", "uid": uid}}});
        let check = |claim: Value, expected: &str| {
            let view = view(&[
                ("storageclasses", "later", class("WaitForFirstConsumer")),
                ("storageclasses", "now", class("Immediate")),
                ("persistentvolumes", "mine", reference("c")),
                ("persistentvolumes", "theirs", reference("before")),
                ("persistentvolumeclaims", "c", claim.clone()),
            ]);
            let found = match view.claim_state(&Key::new("d", "c")) {
                ClaimState::Missing => "missing",
                ClaimState::Bound(_) => "bound",
                ClaimState::WaitsForPod(_) => "waits for a pod",
                ClaimState::Unbound => "unbound",
            };
            assert_eq!(found, expected, "{claim}");
        };

        check(claim_with_spec(json!({"storageClassName": "later"})), "waits for a pod");
        check(claim_with_spec(json!({"storageClassName": "now"})), "unbound");
        check(claim_with_spec(json!({"storageClassName": "none"})), "unbound");
        check(claim_with_spec(json!({"volumeName": "mine"})), "bound");
        check(claim_with_spec(json!({"volumeName": "theirs"})), "unbound");
        check(claim_with_spec(json!({"volumeName": "gone"})), "unbound");
        check(json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}), "missing");
    }
}
