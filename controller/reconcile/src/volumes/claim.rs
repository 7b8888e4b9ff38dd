//! Reconciles one PVC: binding, provisioning and status.

use super::{PROVISIONED_BY, claims, note, volumes};
use crate::action::{Action, Context, Plan, value};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use skiff_json::{Value, json};
use skiff_objects::state_annotations::FORMER_CLAIM_CLASS;
use skiff_storage::local_volumes::{self, DRIVER, LocalVolume, NO_PROVISIONER};
use skiff_storage::volume_classes::{CHANGING, FORMER_CLASS};
use skiff_view::claims::{
    SELECTED_NODE, class_of, is_for, node_terms, satisfies, selected_node, storage, volume_name, waits_for_pod,
};
use skiff_view::{Identity, Key, Pod};
use std::sync::Arc;

/// Marks a PVC whose binding is complete. If its volume then disappears, the PVC is lost.
const COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// Marks a binding made by this controller and not by the user.
const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// PVC annotations with the name of an external provisioner.
const PROVISIONER: [&str; 2] =
    ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];

const DISABLED: &str = "the servers have --disable local-path; use another StorageClass, or remove that flag";

/// The reconcile state of one PVC.
struct ClaimState<'a> {
    context: &'a Context<'a>,
    key: &'a Key,
    claim: &'a PersistentVolumeClaim,
    identity: &'a Arc<Identity>,
    plan: Plan,
}

pub fn plan(context: &Context<'_>, key: &Key) -> Option<Plan> {
    let claim = context.view.persistent_volume_claims.get(key)?;
    let identity = context.view.identity_at(&claims(), key).filter(|identity| !identity.deleting)?;
    let mut state = ClaimState { context, key, claim, identity, plan: Plan::default() };
    match volume_name(claim) {
        Some(name) => state.sync_bound(name),
        None => state.sync_unbound(),
    }
    Some(state.plan)
}

impl ClaimState<'_> {
    fn uid(&self) -> Option<&str> {
        self.claim.metadata.uid.as_deref()
    }

    fn has_annotation(&self, annotation: &str) -> bool {
        self.claim.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(annotation))
    }

    fn record_event(&mut self, is_warning: bool, reason: &'static str, message: String) {
        let event = note(self.identity, "PersistentVolumeClaim", is_warning, reason, message);
        self.plan.actions.extend(event.once(self.context.view));
    }

    fn change(&mut self, patch: Value) {
        self.plan.push(Action::Change { object: self.identity.clone(), patch });
    }

    /// Handles a PVC that names a volume, set by this controller or by the user.
    fn sync_bound(&mut self, name: &str) {
        let Some(volume) = self.context.view.persistent_volumes.get(&Key::new("", name)) else {
            if self.has_annotation(COMPLETED) {
                self.mark_lost("ClaimLost", "Bound claim has lost its PersistentVolume. Data on the volume is lost!");
            }
            return;
        };

        let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
        match reference {
            None if !satisfies(volume, self.claim) => {
                let message = format!(
                    "Cannot bind to requested volume {name:?}: it is too small, or its class, volume mode or access modes do not match"
                );
                self.record_event(true, "VolumeMismatch", message);
            }
            None => self.bind_volume(volume),
            Some(reference) if !is_for(reference, self.key, self.uid()) => {
                if self.has_annotation(COMPLETED) {
                    let message = "Two claims are bound to the same volume, this one is bound incorrectly";
                    self.mark_lost("ClaimMisbound", message);
                } else {
                    let message = format!("volume {name:?} already bound to a different claim.");
                    self.record_event(true, "FailedBinding", message);
                }
            }
            Some(reference) if reference.uid.as_deref().unwrap_or_default().is_empty() => self.bind_volume(volume),
            Some(_) if !self.has_annotation(COMPLETED) => {
                self.change(json!({"metadata": {"annotations": {COMPLETED: "yes"}}}))
            }
            Some(_) => match self.expanded_capacity(volume) {
                Some(capacity) => self.change_volume(volume, json!({"spec": {"capacity": capacity}})),
                None => {
                    self.set_bound_status(volume);
                    if self.plan.actions.is_empty() {
                        self.follow_class(volume);
                    }
                }
            },
        }
    }

    /// Gives the PVC the class that its volume has moved to. A condition permits that update, and is removed after it.
    fn follow_class(&mut self, volume: &PersistentVolume) {
        let has_moved =
            volume.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(FORMER_CLASS));
        let class = volume.spec.as_ref().and_then(|spec| spec.storage_class_name.as_ref());
        let Some(class) = class.filter(|_| has_moved) else { return };

        let current = self.claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_ref());
        let conditions = self.claim.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let (changing, others): (Vec<_>, Vec<_>) = conditions.partition(|condition| condition.type_ == CHANGING);
        let mut conditions: Vec<_> = others.into_iter().map(|condition| json!(condition)).collect();

        if current == Some(class) {
            if !changing.is_empty() {
                self.set_status(json!({"conditions": conditions}));
            }
        } else if changing.iter().any(|condition| condition.reason.as_ref() == Some(class)) {
            // COMPAT(0.3): those leaders wrote the legacy key, which readers prefer.
            let annotations = json!({(FORMER_CLAIM_CLASS.key): current, (FORMER_CLAIM_CLASS.legacy_key): null});
            self.change(json!({"metadata": {"annotations": annotations}, "spec": {"storageClassName": class}}));
        } else {
            conditions.push(json!({"type": CHANGING, "status": "True", "reason": class}));
            self.set_status(json!({"conditions": conditions}));
        }
    }

    fn change_volume(&mut self, volume: &PersistentVolume, patch: Value) {
        let key = Key::new("", volume.metadata.name.clone().unwrap_or_default());
        if let Some(identity) = self.context.view.identity_at(&volumes(), &key) {
            self.plan.push(Action::Change { object: identity.clone(), patch });
        }
    }

    /// Sets the volume's `claimRef` to this PVC.
    fn bind_volume(&mut self, volume: &PersistentVolume) {
        let mut patch = json!({"spec": {"claimRef": reference(self.claim)}});
        if volume_name(self.claim).is_none() {
            patch["metadata"]["annotations"][BOUND_BY_CONTROLLER] = "yes".into();
        }
        self.change_volume(volume, patch);
    }

    fn set_status(&mut self, status: Value) {
        let mut object = value(self.claim);
        let before = object["status"].take();
        let mut after = before.clone();
        for (field, value) in status.as_object().into_iter().flatten() {
            after[field] = value.clone();
        }
        if before != after {
            object["status"] = after;
            self.plan.push(Action::Update { resource: claims(), object, subresource: Some("status") });
        }
    }

    /// The requested capacity, if it exceeds that of a local volume, which is limited only by its disk.
    fn expanded_capacity(&self, volume: &PersistentVolume) -> Option<Value> {
        let requests = self.claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
        let capacity = volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref());
        (LocalVolume::of(volume).is_some() && storage(requests) > storage(capacity)).then(|| json!(requests))
    }

    fn set_bound_status(&mut self, volume: &PersistentVolume) {
        let spec = volume.spec.clone().unwrap_or_default();
        // A CSI volume grows before its filesystem does, so the component that resizes the filesystem updates the
        // capacity.
        let is_csi = spec.csi.is_some() && LocalVolume::of(volume).is_none();
        let reported = self.claim.status.as_ref().and_then(|status| status.capacity.clone()).filter(|_| is_csi);
        let mut status =
            json!({"phase": "Bound", "accessModes": spec.access_modes, "capacity": reported.or(spec.capacity)});

        // Only at binding: later changes of the class are the resizer's to report.
        let is_bound = self.claim.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Bound"));
        if let Some(class) = spec.volume_attributes_class_name.filter(|_| !is_bound) {
            status["currentVolumeAttributesClassName"] = class.into();
        }
        self.set_status(status);
    }

    fn mark_lost(&mut self, reason: &'static str, message: &str) {
        self.record_event(true, reason, message.into());
        self.set_status(json!({"phase": "Lost"}));
    }

    /// Handles a PVC with no volume yet.
    fn sync_unbound(&mut self) {
        let view = self.context.view;
        let Some(class_name) = class_of(self.claim) else {
            return match view.default_class().and_then(|class| class.metadata.name.as_deref()) {
                Some(name) => self.change(json!({"spec": {"storageClassName": name}})),
                None => self.bind_or_provision(None, None),
            };
        };

        let class = view.storage_classes.get(&Key::new("", class_name)).map(|class| &**class);
        if !class.is_some_and(waits_for_pod) {
            return self.bind_or_provision(class, None);
        }

        let pods = view.pods_with_claim(self.key).filter(|(_, pod)| !pod.is_finished() && !pod.is_deleting());
        let first_pod = pods.min_by_key(|(key, pod)| (pod.node.is_none(), pod.created, *key));
        let reserved =
            || view.volumes_for(self.key, self.claim).into_iter().find(|volume| self.is_reserved_for_claim(volume));
        let is_foreign = first_pod.map(|(_, pod)| has_foreign_scheduler(pod));
        // Skiff's scheduler follows the annotation only for a local volume, and overwrites it for the others.
        let is_local = class.is_some_and(|class| class.provisioner == DRIVER);
        let selected = selected_node(self.claim).filter(|_| is_local || is_foreign != Some(false));

        match first_pod.map(|(key, pod)| (key, pod.node.as_deref())) {
            Some((_, Some(node))) => {
                // If the node is gone, so is its disk, and its pods will be deleted.
                if let Some(node) = view.nodes.get(&Key::new("", node)) {
                    self.bind_or_provision(class, Some(node));
                }
            }
            // The volume was provisioned for a pod that is gone. The next pod is scheduled to the volume's node.
            _ if let Some(volume) = reserved() => self.set_volume_name(volume),
            _ if let Some(node) = selected.and_then(|name| view.nodes.get(&Key::new("", name))) => {
                self.bind_or_provision(class, Some(node));
            }
            // The node is gone. kube-scheduler selects another one once the annotation is removed.
            _ if selected.is_some() && is_foreign == Some(true) => {
                self.change(json!({"metadata": {"annotations": {SELECTED_NODE: null}}}));
            }
            Some((pod, None)) => {
                let message = format!("waiting for pod {} to be scheduled", pod.name);
                self.record_event(false, "WaitForPodScheduled", message);
            }
            None => {
                let message = "waiting for first consumer to be created before binding";
                self.record_event(false, "WaitForFirstConsumer", message.into());
            }
        }
    }

    /// Binds an existing volume or provisions one. If `node` is set, the volume must be accessible from it.
    fn bind_or_provision(&mut self, class: Option<&StorageClass>, node: Option<&Node>) {
        let candidates = self.context.view.volumes_for(self.key, self.claim);
        let best = candidates.into_iter().find(|volume| node.is_none_or(|node| is_accessible(volume, node)));
        let Some(volume) = best else { return self.provision(class, node) };
        if self.is_reserved_for_claim(volume) { self.set_volume_name(volume) } else { self.bind_volume(volume) }
    }

    /// Whether the volume's `claimRef` has this PVC's UID.
    fn is_reserved_for_claim(&self, volume: &PersistentVolume) -> bool {
        let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
        reference.is_some_and(|reference| reference.uid.as_deref() == self.uid())
    }

    /// Sets the PVC's `volumeName` to a volume that references it.
    fn set_volume_name(&mut self, volume: &PersistentVolume) {
        let annotations = json!({COMPLETED: "yes", BOUND_BY_CONTROLLER: "yes"});
        self.change(json!({"metadata": {"annotations": annotations}, "spec": {"volumeName": volume.metadata.name}}));
    }

    /// Provisions a volume, because no existing one matches.
    fn provision(&mut self, class: Option<&StorageClass>, node: Option<&Node>) {
        let Some(class) = class else {
            let class_name = class_of(self.claim).filter(|name| !name.is_empty());
            return match class_name {
                Some(local_volumes::CLASS) if self.context.view.disabled.local_path => {
                    self.record_event(true, "ProvisioningFailed", DISABLED.into())
                }
                Some(name) => {
                    let message = format!("storageclass.storage.k8s.io {name:?} not found");
                    self.record_event(true, "ProvisioningFailed", message);
                }
                None => {
                    let message = "no persistent volumes available for this claim and no storage class is set";
                    self.record_event(false, "FailedBinding", message.into());
                }
            };
        };

        let node_name = node.and_then(|node| node.metadata.name.as_deref());
        match class.provisioner.as_str() {
            DRIVER if self.context.view.disabled.local_path => {
                self.record_event(true, "ProvisioningFailed", DISABLED.into())
            }
            DRIVER => match self.create_local_volume(class, node) {
                Ok(action) => self.plan.push(action),
                Err(cause) => self.record_event(true, "ProvisioningFailed", cause.into()),
            },
            NO_PROVISIONER => {
                let location = node_name.map(|node| format!(" on node {node}")).unwrap_or_default();
                let message = format!(
                    "no persistent volume available for this claim{location}, and its class has no provisioner"
                );
                self.record_event(false, "FailedBinding", message);
            }
            provisioner => {
                // The pod that selected the node may have been replaced on another node.
                let is_placed = node.is_none() || selected_node(self.claim) == node_name;
                let is_annotated = is_placed && PROVISIONER.iter().all(|name| self.has_annotation(name));
                if !is_annotated {
                    let mut annotations = json!({PROVISIONER[0]: provisioner, PROVISIONER[1]: provisioner});
                    if let Some(node) = node_name {
                        annotations[SELECTED_NODE] = node.into();
                    }
                    self.change(json!({"metadata": {"annotations": annotations}}));
                }
                let message = format!(
                    "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the system \
                     administrator. If volume creation is delayed, please verify that the provisioner is running and correctly registered."
                );
                self.record_event(false, "ExternalProvisioning", message);
            }
        }
    }

    /// Creates a local volume that is pre-bound to this PVC.
    fn create_local_volume(&self, class: &StorageClass, node: Option<&Node>) -> Result<Action, &'static str> {
        let node = node.ok_or(
            "volumes of this class are created on the pod's node: its volumeBindingMode must be WaitForFirstConsumer",
        )?;
        let spec = self.claim.spec.as_ref().ok_or("the claim has no spec")?;
        if spec.volume_mode.as_deref() == Some("Block") {
            return Err("volumes of this class are directories: volumeMode Block is not supported");
        }
        if spec.access_modes.iter().flatten().any(|mode| !mode.starts_with("ReadWriteOnce")) {
            return Err(
                "volumes of this class are local to one node: only ReadWriteOnce and ReadWriteOncePod are supported",
            );
        }
        if spec.data_source.is_some() || spec.data_source_ref.is_some() {
            return Err("volumes of this class start empty: a dataSource needs a class whose driver can copy data");
        }
        if spec.selector.is_some() {
            return Err("volumes of this class are provisioned for their claim: a selector is not supported");
        }

        let name = format!("pvc-{}", self.uid().unwrap_or_default());
        let node_name = node.metadata.name.as_deref().unwrap_or_default();
        let hostname = node.metadata.labels.as_ref().and_then(|labels| labels.get("kubernetes.io/hostname"));
        let mut volume = local_volumes::location_spec(&name, node_name, hostname.map_or(node_name, String::as_str));
        volume["accessModes"] = json!(spec.access_modes);
        volume["capacity"] = json!(spec.resources.as_ref().and_then(|resources| resources.requests.as_ref()));
        volume["claimRef"] = reference(self.claim);
        volume["persistentVolumeReclaimPolicy"] = json!(class.reclaim_policy);
        if let Some(options) = &class.mount_options {
            volume["mountOptions"] = json!(options);
        }
        volume["storageClassName"] = json!(class.metadata.name);
        volume["volumeMode"] = "Filesystem".into();

        let metadata =
            json!({"name": name, "finalizers": [local_volumes::FINALIZER], "annotations": {PROVISIONED_BY: DRIVER}});
        let message = format!("Successfully provisioned volume {name}");
        Ok(Action::Create {
            resource: volumes(),
            object: json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": volume}),
            announce: Some(note(self.identity, "PersistentVolumeClaim", false, "ProvisioningSucceeded", message)),
        })
    }
}

fn has_foreign_scheduler(pod: &Pod) -> bool {
    pod.spec.scheduler_name.as_deref().is_some_and(|name| name != "default-scheduler" && !name.starts_with("skiff-"))
}

fn is_accessible(volume: &PersistentVolume, node: &Node) -> bool {
    let labels = node.metadata.labels.clone().unwrap_or_default();
    let name = node.metadata.name.as_deref().unwrap_or_default();
    node_terms(volume).is_none_or(|terms| terms.iter().any(|term| term.matches(name, &labels)))
}

/// The `claimRef` for a PVC.
fn reference(claim: &PersistentVolumeClaim) -> Value {
    let meta = &claim.metadata;
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": meta.namespace, "name": meta.name,
        "uid": meta.uid, "resourceVersion": meta.resource_version})
}
