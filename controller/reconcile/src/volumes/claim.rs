//! A claim: which volume it gets, and what its status says of that.

use super::{PROVISIONED_BY, claims, note, volumes};
use crate::action::{Action, Context, Plan, value};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};
use skiff_api::local_volumes::{self, BY_HAND, DRIVER, Local};
use skiff_view::claims::{class_of, is_fit, is_for, reach, storage, volume_name, waits_for_pod};
use skiff_view::{Identity, Key};
use std::sync::Arc;

/// On a claim whose binding is complete: without its volume it has lost its data.
const COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// On what this controller has bound, rather than the user.
const BOUND_HERE: &str = "pv.kubernetes.io/bound-by-controller";
/// On a claim, for provisioners outside: who is to make the volume, and where its pod will be.
const PROVISIONER: [&str; 2] =
    ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

/// A claim that is looked at.
struct Case<'a> {
    c: &'a Context<'a>,
    key: &'a Key,
    claim: &'a PersistentVolumeClaim,
    identity: &'a Arc<Identity>,
    plan: Plan,
}

pub fn plan(c: &Context<'_>, key: &Key) -> Option<Plan> {
    let claim = c.view.persistent_volume_claims.get(key)?;
    let identity = c.view.identity_at(&claims(), key).filter(|identity| !identity.deleting)?;
    let mut case = Case { c, key, claim, identity, plan: Plan::default() };
    match volume_name(claim) {
        Some(name) => case.settle(name),
        None => case.look(),
    }
    Some(case.plan)
}

impl Case<'_> {
    fn uid(&self) -> Option<&str> {
        self.claim.metadata.uid.as_deref()
    }

    fn has(&self, annotation: &str) -> bool {
        self.claim.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(annotation))
    }

    fn tell(&mut self, warning: bool, reason: &'static str, message: String) {
        let news = note(self.identity, "PersistentVolumeClaim", warning, reason, message);
        self.plan.actions.extend(news.once(self.c.view));
    }

    fn change(&mut self, patch: Value) {
        self.plan.push(Action::Change { object: self.identity.clone(), patch });
    }

    /// It names a volume: by our hand, or by the user's.
    fn settle(&mut self, name: &str) {
        let Some(volume) = self.c.view.persistent_volumes.get(&Key::new("", name)) else {
            if self.has(COMPLETED) {
                self.lose("ClaimLost", "Bound claim has lost its PersistentVolume. Data on the volume is lost!");
            }
            return;
        };
        let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
        match reference {
            None if !is_fit(volume, self.claim) => {
                let why = format!(
                    "Cannot bind to requested volume {name:?}: it is smaller than what is asked for, or of another class, mode or access"
                );
                self.tell(true, "VolumeMismatch", why);
            }
            None => self.take(volume),
            Some(reference) if !is_for(reference, self.key, self.uid()) => {
                if self.has(COMPLETED) {
                    let why = "Two claims are bound to the same volume, this one is bound incorrectly";
                    self.lose("ClaimMisbound", why);
                } else {
                    self.tell(true, "FailedBinding", format!("volume {name:?} already bound to a different claim."));
                }
            }
            Some(reference) if reference.uid.as_deref().unwrap_or_default().is_empty() => self.take(volume),
            Some(_) if !self.has(COMPLETED) => self.change(json!({"metadata": {"annotations": {COMPLETED: "yes"}}})),
            Some(_) => match self.growth(volume) {
                Some(capacity) => self.change_volume(volume, json!({"spec": {"capacity": capacity}})),
                None => self.show(volume),
            },
        }
    }

    fn change_volume(&mut self, volume: &PersistentVolume, patch: Value) {
        let key = Key::new("", volume.metadata.name.clone().unwrap_or_default());
        if let Some(identity) = self.c.view.identity_at(&volumes(), &key) {
            self.plan.push(Action::Change { object: identity.clone(), patch });
        }
    }

    /// The volume names this claim from now on.
    fn take(&mut self, volume: &PersistentVolume) {
        let mut patch = json!({"spec": {"claimRef": reference(self.claim)}});
        if volume_name(self.claim).is_none() {
            patch["metadata"]["annotations"][BOUND_HERE] = "yes".into();
        }
        self.change_volume(volume, patch);
    }

    fn set_status(&mut self, status: Value) {
        let mut object = value(self.claim);
        let before = object["status"].take();
        let mut after = before.clone();
        status.as_object().into_iter().flatten().for_each(|(field, value)| after[field] = value.clone());
        if before != after {
            object["status"] = after;
            self.plan.push(Action::Update { resource: claims(), object, subresource: Some("status") });
        }
    }

    /// What it asks for, where a volume that is as large as its disk says less.
    fn growth(&self, volume: &PersistentVolume) -> Option<Value> {
        let asks = self.claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
        let has = volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref());
        (Local::of(volume).is_some() && storage(asks) > storage(has)).then(|| json!(asks))
    }

    fn show(&mut self, volume: &PersistentVolume) {
        let spec = volume.spec.clone().unwrap_or_default();
        // A driver's volume is larger before its file system is: who has made that grow says so.
        let is_driven = spec.csi.is_some() && Local::of(volume).is_none();
        let shown = self.claim.status.as_ref().and_then(|status| status.capacity.clone()).filter(|_| is_driven);
        let mut status =
            json!({"phase": "Bound", "accessModes": spec.access_modes, "capacity": shown.or(spec.capacity)});
        // Only at binding: later changes of the class are the resizer's to report.
        let is_bound = self.claim.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Bound"));
        if let Some(class) = spec.volume_attributes_class_name.filter(|_| !is_bound) {
            status["currentVolumeAttributesClassName"] = class.into();
        }
        self.set_status(status);
    }

    fn lose(&mut self, reason: &'static str, why: &str) {
        self.tell(true, reason, why.into());
        self.set_status(json!({"phase": "Lost"}));
    }

    /// It has no volume yet.
    fn look(&mut self) {
        let view = self.c.view;
        let Some(class_name) = class_of(self.claim) else {
            return match view.default_class().and_then(|class| class.metadata.name.as_deref()) {
                Some(name) => self.change(json!({"spec": {"storageClassName": name}})),
                None => self.find(None, None),
            };
        };
        let class = view.storage_classes.get(&Key::new("", class_name)).map(|class| &**class);
        if !class.is_some_and(waits_for_pod) {
            return self.find(class, None);
        }
        let pods = view.pods_with(self.key).filter(|(_, pod)| !pod.is_finished() && !pod.is_deleting());
        let first = pods.min_by_key(|(key, pod)| (pod.node.is_none(), pod.created, *key));
        let own = || view.volumes_for(self.key, self.claim).into_iter().find(|volume| self.is_taken(volume));
        match first.map(|(key, pod)| (key, pod.node.as_deref())) {
            Some((_, Some(node))) => {
                // One that is gone has no disk either: its pods go as well.
                if let Some(node) = view.nodes.get(&Key::new("", node)) {
                    self.find(class, Some(node));
                }
            }
            // It was made for a pod that has gone since: the next one goes where it is.
            _ if let Some(volume) = own() => self.name(volume),
            Some((pod, None)) => {
                self.tell(false, "WaitForPodScheduled", format!("waiting for pod {} to be scheduled", pod.name));
            }
            None => {
                let why = "waiting for first consumer to be created before binding";
                self.tell(false, "WaitForFirstConsumer", why.into());
            }
        }
    }

    /// Finds a volume that is there, or has one made; `node`: where it must be reached, if that matters.
    fn find(&mut self, class: Option<&StorageClass>, node: Option<&Node>) {
        let found = self.c.view.volumes_for(self.key, self.claim);
        let best = found.into_iter().find(|volume| node.is_none_or(|node| is_reached(volume, node)));
        let Some(volume) = best else { return self.provide(class, node) };
        if self.is_taken(volume) { self.name(volume) } else { self.take(volume) }
    }

    /// Whether a volume names this claim, and no other of its name.
    fn is_taken(&self, volume: &PersistentVolume) -> bool {
        let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
        reference.is_some_and(|reference| reference.uid.as_deref() == self.uid())
    }

    /// The claim names a volume that names it.
    fn name(&mut self, volume: &PersistentVolume) {
        let annotations = json!({COMPLETED: "yes", BOUND_HERE: "yes"});
        self.change(json!({"metadata": {"annotations": annotations}, "spec": {"volumeName": volume.metadata.name}}));
    }

    /// Nothing that is there will do.
    fn provide(&mut self, class: Option<&StorageClass>, node: Option<&Node>) {
        let Some(class) = class else {
            let named = class_of(self.claim).filter(|name| !name.is_empty());
            return match named {
                Some(name) => {
                    let why = format!("storageclass.storage.k8s.io {name:?} not found");
                    self.tell(true, "ProvisioningFailed", why);
                }
                None => {
                    let why = "no persistent volumes available for this claim and no storage class is set";
                    self.tell(false, "FailedBinding", why.into());
                }
            };
        };
        let node_name = node.and_then(|node| node.metadata.name.as_deref());
        match class.provisioner.as_str() {
            DRIVER => match self.local(class, node) {
                Ok(made) => self.plan.push(made),
                Err(why) => self.tell(true, "ProvisioningFailed", why.into()),
            },
            BY_HAND => {
                let place = node_name.map(|node| format!(" on node {node}")).unwrap_or_default();
                let why = format!("no persistent volume available for this claim{place}, and its class makes none");
                self.tell(false, "FailedBinding", why);
            }
            outside => {
                // The pod for which a node was named may have a successor on another.
                let selected = self.claim.metadata.annotations.as_ref().and_then(|all| all.get(SELECTED_NODE));
                let is_placed = node.is_none() || selected.map(String::as_str) == node_name;
                let told = is_placed && PROVISIONER.iter().all(|name| self.has(name));
                if !told {
                    let mut annotations = json!({PROVISIONER[0]: outside, PROVISIONER[1]: outside});
                    if let Some(node) = node_name {
                        annotations[SELECTED_NODE] = node.into();
                    }
                    self.change(json!({"metadata": {"annotations": annotations}}));
                }
                let why = format!(
                    "Waiting for a volume to be created either by the external provisioner '{outside}' or manually by the system \
                     administrator. If volume creation is delayed, please verify that the provisioner is running and correctly registered."
                );
                self.tell(false, "ExternalProvisioning", why);
            }
        }
    }

    /// A volume on a node's own disk, for this claim from the start.
    fn local(&self, class: &StorageClass, node: Option<&Node>) -> Result<Action, &'static str> {
        let node = node.ok_or(
            "volumes of this class are made where a pod is: its volumeBindingMode must be WaitForFirstConsumer",
        )?;
        let spec = self.claim.spec.as_ref().ok_or("the claim asks for nothing")?;
        if spec.volume_mode.as_deref() == Some("Block") {
            return Err("volumes of this class are directories: volumeMode Block cannot be had");
        }
        if spec.access_modes.iter().flatten().any(|mode| !mode.starts_with("ReadWriteOnce")) {
            return Err("volumes of this class are on one node: only ReadWriteOnce and ReadWriteOncePod can be had");
        }
        if spec.data_source.is_some() || spec.data_source_ref.is_some() {
            return Err("volumes of this class begin empty: a dataSource needs the class of a driver that can copy");
        }
        if spec.selector.is_some() {
            return Err("volumes of this class are made for their claim, which cannot select among them");
        }
        let name = format!("pvc-{}", self.uid().unwrap_or_default());
        let node_name = node.metadata.name.as_deref().unwrap_or_default();
        let hostname = node.metadata.labels.as_ref().and_then(|labels| labels.get("kubernetes.io/hostname"));
        let mut volume = local_volumes::place(&name, node_name, hostname.map_or(node_name, String::as_str));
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

fn is_reached(volume: &PersistentVolume, node: &Node) -> bool {
    let labels = node.metadata.labels.clone().unwrap_or_default();
    let name = node.metadata.name.as_deref().unwrap_or_default();
    reach(volume).is_none_or(|terms| terms.iter().any(|term| term.matches(name, &labels)))
}

/// How a volume names its claim.
fn reference(claim: &PersistentVolumeClaim) -> Value {
    let meta = &claim.metadata;
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": meta.namespace, "name": meta.name,
        "uid": meta.uid, "resourceVersion": meta.resource_version})
}
