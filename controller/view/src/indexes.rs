//! Secondary indexes over pods and EndpointSlices, updated with their tables.

use crate::index::Index;
use crate::metadata::Labels;
use crate::pod::Pod;
use skiff_objects::object::Key;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The label that names a slice's Service.
const SERVICE_LABEL: &str = "kubernetes.io/service-name";

/// See [`View`](crate::View) for the query that each serves.
#[derive(Clone, Debug, Default)]
pub(crate) struct Indexes {
    pub pods_by_node: Index<Arc<Key>>,
    /// By the uid of the controlling owner.
    pub pods_by_controller: Index<Arc<Key>>,
    /// By the uid of the pod that they are spares for.
    pub spares: Index<Arc<Key>>,
    /// Pods without a controller, by namespace.
    pub orphans: Index<Arc<Key>>,
    /// By namespace, label and value.
    pub pods_by_label: Index<Arc<Key>>,
    /// By the namespace and name of their PVCs.
    pub pods_by_claim: Index<Arc<Key>>,
    /// By the namespace and name of their ResourceClaims.
    pub pods_by_devices: Index<Arc<Key>>,
    /// By namespace and name of the Service.
    pub slices_by_service: Index<Arc<Key>>,
}

/// The index key for a pod label. It is unambiguous, because a namespace contains no slash.
pub(crate) fn by_label(namespace: &str, label: &str, value: &str) -> String {
    format!("{namespace}/{label}={value}")
}

/// The index key for a namespaced object.
pub(crate) fn by_name(namespace: &str, name: &str) -> String {
    format!("{namespace}/{name}")
}

/// The node that a pod is bound to.
pub(crate) fn node(pod: &Pod) -> Option<&str> {
    pod.node.as_deref()
}

fn controller(pod: &Pod) -> Option<&str> {
    pod.identity.controller().map(|owner| owner.uid.as_str())
}

impl Indexes {
    /// Updates the indexes for a pod change. Unchanged entries are skipped, because most changes only touch the status.
    pub fn pod(&mut self, key: &Arc<Key>, before: Option<&Pod>, after: Option<&Pod>) {
        let old_and_new = |read: fn(&Pod) -> Option<&str>| [before.and_then(read), after.and_then(read)];
        update_one(&mut self.pods_by_node, key, old_and_new(node));
        update_one(&mut self.pods_by_controller, key, old_and_new(controller));
        update_one(&mut self.spares, key, old_and_new(|pod| pod.spare_for.as_deref()));
        let orphan_namespace = |pod: &Pod| controller(pod).is_none().then_some(key.namespace.as_str());
        update_one(&mut self.orphans, key, [before.and_then(orphan_namespace), after.and_then(orphan_namespace)]);

        if before.map(|pod| &pod.claims) != after.map(|pod| &pod.claims) {
            let claims = [before, after].map(|pod| {
                let claims = pod.into_iter().flat_map(|pod| &pod.claims);
                claims.map(|claim| by_name(&key.namespace, claim)).collect()
            });
            update(&mut self.pods_by_claim, key, claims);
        }

        let devices = [before, after].map(|pod| pod.map_or(&[][..], |pod| &pod.devices[..]));
        if devices[0] != devices[1] {
            let claims = devices.map(|devices| {
                devices.iter().filter_map(|device| Some(by_name(&key.namespace, device.claim.as_ref()?))).collect()
            });
            update(&mut self.pods_by_devices, key, claims);
        }

        let skips_label_update = before.is_some() && after.is_some() && skiff_types::bug!("labels_found_as_they_were");
        if before.map(|pod| &pod.labels) != after.map(|pod| &pod.labels) && !skips_label_update {
            let labels = [before, after].map(|pod| {
                let labels = pod.into_iter().flat_map(|pod| &*pod.labels);
                labels.map(|(label, value)| by_label(&key.namespace, label, value)).collect()
            });
            update(&mut self.pods_by_label, key, labels);
        }
    }

    /// Updates the index for a slice change, given its old and new labels.
    pub fn slice(&mut self, key: &Arc<Key>, before: Option<&Labels>, after: Option<&Labels>) {
        let service = |labels: &Labels| Some(by_name(&key.namespace, labels.get(SERVICE_LABEL)?));
        let [old_service, new_service] = [before, after].map(|labels| labels.and_then(service));
        update_one(&mut self.slices_by_service, key, [old_service.as_deref(), new_service.as_deref()]);
    }
}

/// Moves an object from its old index key to its new one.
fn update_one(index: &mut Index<Arc<Key>>, key: &Arc<Key>, [before, after]: [Option<&str>; 2]) {
    if before == after {
        return;
    }
    for index_key in before.iter() {
        index.remove(index_key, key);
    }
    for index_key in after.iter() {
        index.insert(index_key, key.clone());
    }
}

/// The same for sets of index keys.
fn update(index: &mut Index<Arc<Key>>, key: &Arc<Key>, [before, after]: [BTreeSet<String>; 2]) {
    for index_key in before.difference(&after) {
        index.remove(index_key, key);
    }
    for index_key in after.difference(&before) {
        index.insert(index_key, key.clone());
    }
}
