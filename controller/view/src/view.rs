//! `View`: an immutable snapshot of the in-memory cluster cache, with one table per kind and their indexes.
//!
//! A reader sees the cluster at one revision for as long as it holds the view, and never blocks the writer. The tables
//! are persistent maps that share unchanged data with the next view.

use crate::address_manager;
use crate::changes::Change;
use crate::document::Document;
use crate::identities::Identities;
use crate::identity::{Identity, Location};
use crate::indexes::{Indexes, by_label, by_name, node};
use crate::metadata::Metadata;
use crate::moved::MovedPods;
use crate::network_policy::NetworkPolicy;
use crate::packed::Packed;
use crate::pod::Pod;
use crate::replica_set::ReplicaSet;
use crate::row::{Row, RowContext};
use crate::shared_parts::SharedParts;
use crate::summaries::{ConfigMap, Event, Secret};
use crate::table::{AnyTable, Table};
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{
    Endpoints, Namespace, Node, PersistentVolume, PersistentVolumeClaim, ReplicationController, ResourceQuota, Service,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::ClusterRole;
use k8s_openapi::api::storage::v1::StorageClass;
use skiff_objects::components::Disabled;
use skiff_objects::object::{Key, Resource};
use skiff_objects::served::ServedKinds;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Declares the typed tables, one line per kind. All other kinds are cached as identities only.
macro_rules! tables {
    ($($table:ident: $kind:ty = ($group:literal, $plural:literal),)*) => {
        /// A snapshot of the cluster. Cloning takes some tens of nanoseconds.
        #[derive(Clone, Debug, Default)]
        pub struct View {
            /// The view includes all changes up to this store revision.
            pub revision: u64,
            /// The built-in components that are turned off, and so own none of the objects.
            pub disabled: Disabled,
            kinds: Arc<ServedKinds>,
            /// The objects of other kinds that are known not to exist, by plural.
            absent: Arc<BTreeSet<(String, Key)>>,
            $(pub $table: Table<$kind>,)*
            identities: Identities,
            indexes: Indexes,
            moved: MovedPods,
            shared: Arc<SharedParts>,
        }

        impl View {
            fn table(&mut self, resource: &Resource) -> Option<&mut dyn AnyTable> {
                match (resource.group.as_str(), resource.plural.as_str()) {
                    $(($group, $plural) => Some(&mut self.$table),)*
                    _ => None,
                }
            }
        }
    };
}

tables! {
    namespaces: Namespace = ("", "namespaces"),
    nodes: Node = ("", "nodes"),
    pods: Pod = ("", "pods"),
    persistent_volume_claims: PersistentVolumeClaim = ("", "persistentvolumeclaims"),
    persistent_volumes: PersistentVolume = ("", "persistentvolumes"),
    storage_classes: StorageClass = ("storage.k8s.io", "storageclasses"),
    csi_drivers: Document = ("storage.k8s.io", "csidrivers"),
    csi_nodes: Document = ("storage.k8s.io", "csinodes"),
    storage_capacities: Document = ("storage.k8s.io", "csistoragecapacities"),
    device_classes: Document = ("resource.k8s.io", "deviceclasses"),
    resource_claims: Document = ("resource.k8s.io", "resourceclaims"),
    resource_claim_templates: Document = ("resource.k8s.io", "resourceclaimtemplates"),
    resource_slices: Document = ("resource.k8s.io", "resourceslices"),
    volume_attachments: Document = ("storage.k8s.io", "volumeattachments"),
    snapshots: Document = ("snapshot.storage.k8s.io", "volumesnapshots"),
    snapshot_contents: Document = ("snapshot.storage.k8s.io", "volumesnapshotcontents"),
    snapshot_classes: Document = ("snapshot.storage.k8s.io", "volumesnapshotclasses"),
    services: Service = ("", "services"),
    endpoints: Packed<Endpoints> = ("", "endpoints"),
    endpoint_slices: Packed<EndpointSlice> = ("discovery.k8s.io", "endpointslices"),
    config_maps: ConfigMap = ("", "configmaps"),
    secrets: Secret = ("", "secrets"),
    replica_sets: ReplicaSet = ("apps", "replicasets"),
    deployments: Deployment = ("apps", "deployments"),
    stateful_sets: StatefulSet = ("apps", "statefulsets"),
    daemon_sets: DaemonSet = ("apps", "daemonsets"),
    controller_revisions: Packed<ControllerRevision> = ("apps", "controllerrevisions"),
    replication_controllers: ReplicationController = ("", "replicationcontrollers"),
    jobs: Packed<Job> = ("batch", "jobs"),
    cron_jobs: CronJob = ("batch", "cronjobs"),
    cluster_roles: ClusterRole = ("rbac.authorization.k8s.io", "clusterroles"),
    resource_quotas: ResourceQuota = ("", "resourcequotas"),
    disruption_budgets: PodDisruptionBudget = ("policy", "poddisruptionbudgets"),
    network_policies: NetworkPolicy = ("networking.k8s.io", "networkpolicies"),
    ingresses: Ingress = ("networking.k8s.io", "ingresses"),
    ingress_classes: IngressClass = ("networking.k8s.io", "ingressclasses"),
    gateway_classes: Document = ("gateway.networking.k8s.io", "gatewayclasses"),
    gateways: Document = ("gateway.networking.k8s.io", "gateways"),
    http_routes: Document = ("gateway.networking.k8s.io", "httproutes"),
    grpc_routes: Document = ("gateway.networking.k8s.io", "grpcroutes"),
    tls_routes: Document = ("gateway.networking.k8s.io", "tlsroutes"),
    tcp_routes: Document = ("gateway.networking.k8s.io", "tcproutes"),
    udp_routes: Document = ("gateway.networking.k8s.io", "udproutes"),
    listener_sets: Document = ("gateway.networking.k8s.io", "listenersets"),
    reference_grants: Document = ("gateway.networking.k8s.io", "referencegrants"),
    backend_tls_policies: Document = ("gateway.networking.k8s.io", "backendtlspolicies"),
    middlewares: Document = ("traefik.io", "middlewares"),
    legacy_middlewares: Document = ("traefik.containo.us", "middlewares"),
    autoscalers: HorizontalPodAutoscaler = ("autoscaling", "horizontalpodautoscalers"),
    events: Event = ("", "events"),
}

/// Kinds with few objects are cached in their upstream types.
macro_rules! full_object {
    ($($kind:ty),*) => {
        $(impl Row for $kind {
            type Json = $kind;

            fn metadata(object: &mut $kind) -> Metadata {
                // `managedFields` is often a third of the object. An update that omits it leaves it unchanged.
                address_manager::prune(&mut object.metadata);
                Metadata::from(&object.metadata)
            }

            fn new(object: $kind, _: Metadata, _: RowContext<'_>) -> $kind {
                object
            }
        })*
    };
}

full_object!(Namespace, Node, Service, ClusterRole, ResourceQuota, PodDisruptionBudget);
full_object!(Deployment, StatefulSet, DaemonSet, ReplicationController, CronJob);
full_object!(PersistentVolume, PersistentVolumeClaim, StorageClass, Ingress, IngressClass);

/// Stored bytes that are not a valid object, which the API server never writes. The object still has an identity, and
/// its table retains the previous version.
#[derive(Debug)]
pub struct Unreadable {
    pub change: Box<Change>,
    pub error: skiff_json::Error,
}

impl std::fmt::Display for Unreadable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Change { resource, key, .. } = &*self.change;
        write!(
            f,
            "failed to decode {} {key} from the store: {}; this version is ignored until the object is written again",
            resource.plural, self.error
        )
    }
}

impl std::error::Error for Unreadable {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.error)
    }
}

impl View {
    pub(crate) fn empty(disabled: Disabled) -> View {
        View { disabled, ..View::default() }
    }

    /// Applies one change: the object's JSON, or None for a deletion. Kinds without a table get only an identity.
    ///
    /// # Errors
    /// The JSON is not an object of that kind. The previous version stays in effect, so it does not look deleted.
    pub fn apply(&mut self, resource: &Resource, key: &Key, json: Option<&[u8]>) -> Result<Change, Unreadable> {
        let shared = self.shared.clone();
        let location = Location { resource: shared.resources.intern(resource.clone()), key: Arc::new(key.clone()) };
        let is_resource = |group: &str, plural: &str| resource.group == group && resource.plural == plural;
        let old_pod = is_resource("", "pods").then(|| self.pods.get(key).cloned()).flatten();
        let old_slice =
            is_resource("discovery.k8s.io", "endpointslices").then(|| self.endpoint_slices.get(key).cloned()).flatten();

        let decoded = match (json, self.table(resource)) {
            (None, table) => {
                if let Some(table) = table {
                    table.remove(key);
                }
                None
            }
            (Some(json), Some(table)) => Some(table.put(&location, json, &shared)),
            (Some(json), None) => Some(Identity::read(&location, json, &shared).map(Arc::new)),
        };

        let mut decode_error = None;
        let after = decoded.map(|decoded| {
            decoded.unwrap_or_else(|error| {
                decode_error = Some(error);
                // Retain the last known identity, so its dependents are not garbage collected.
                let previous = self.identities.at(resource, key).cloned();
                previous.unwrap_or_else(|| Arc::new(Identity::unknown(&location)))
            })
        });

        let mut change = Change {
            gone: json.is_none(),
            before: self.identities.set(&location, after.clone()),
            after,
            ..Change::synthetic(resource.clone(), key.clone())
        };

        if is_resource("", "pods") {
            let new = self.pods.get(key).cloned();
            change.nodes = [&old_pod, &new].map(|pod| pod.as_deref().and_then(node).map(str::to_owned));
            self.indexes.pod(&location.key, old_pod.as_deref(), new.as_deref());
            if let Some(new) = &new {
                self.moved.observe(new);
            }
            change.labels_before = old_pod.map(|pod| pod.labels.clone());
        } else if is_resource("discovery.k8s.io", "endpointslices") {
            let new = self.endpoint_slices.get(key).cloned();
            let labels = [&old_slice, &new].map(|slice| slice.as_ref().map(|slice| &*slice.labels));
            self.indexes.slice(&location.key, labels[0], labels[1]);
        }

        match decode_error {
            None => Ok(change),
            Some(error) => Err(Unreadable { change: Box::new(change), error }),
        }
    }

    /// Adds, changes or removes a pod in a copy of the view, for a simulation. Identities stay as they are.
    pub fn suppose_pod(&mut self, key: &Key, pod: Option<Pod>) -> Change {
        let shared_key = Arc::new(key.clone());
        let new = pod.map(Arc::new);
        let old = self.pods.set(shared_key.clone(), new.clone());

        self.indexes.pod(&shared_key, old.as_deref(), new.as_deref());
        Change::synthetic(Resource::new("", "v1", "pods"), key.clone())
    }

    /// Changes a node in the same way.
    pub fn suppose_node(&mut self, key: &Key, node: Arc<Node>) -> Change {
        self.nodes.set(Arc::new(key.clone()), Some(node));
        Change::synthetic(Resource::new("", "v1", "nodes"), key.clone())
    }

    /// Records that an object does not exist, for a client that reads single objects of its kind.
    pub fn mark_absent(&mut self, resource: &Resource, key: &Key) {
        Arc::make_mut(&mut self.absent).insert((resource.plural.clone(), key.clone()));
    }

    /// Whether an object is known not to exist.
    pub fn is_absent(&self, resource: &Resource, key: &Key) -> bool {
        self.identity_at(resource, key).is_none()
            && (self.kinds.stored(&resource.group, &resource.plural).is_some()
                || self.absent.contains(&(resource.plural.clone(), key.clone())))
    }

    /// The kinds that are fully cached. For any other kind, absence from the view proves nothing.
    pub fn kinds(&self) -> &ServedKinds {
        &self.kinds
    }

    /// Whether all these kinds are fully cached. After a server's start, custom kinds arrive later than the others.
    pub fn has_kinds(&self, resources: &[Resource]) -> bool {
        resources.iter().all(|resource| self.kinds.by_resource(resource).is_some())
    }

    /// Drops objects of kinds that are no longer served, because their deletions would go unnoticed. They return if the
    /// kind does.
    pub fn set_kinds(&mut self, kinds: Arc<ServedKinds>) {
        let is_served =
            |identity: &Identity| kinds.stored(&identity.resource.group, &identity.resource.plural).is_some();
        let unserved: Vec<_> = self.identities.all().filter(|identity| !is_served(identity)).cloned().collect();
        for identity in unserved {
            if let Some(table) = self.table(&identity.resource) {
                table.remove(&identity.key);
            }
            self.identities.set(&Location { resource: identity.resource.clone(), key: identity.key.clone() }, None);
        }
        self.kinds = kinds;
    }

    /// The object with this uid, whatever its kind.
    pub fn identity(&self, uid: &str) -> Option<&Arc<Identity>> {
        self.identities.by_uid(uid)
    }

    /// The object with this resource and key, in any API version.
    pub fn identity_at(&self, resource: &Resource, key: &Key) -> Option<&Arc<Identity>> {
        self.identities.at(resource, key)
    }

    /// The objects that name this uid as an owner.
    pub fn dependents<'a>(&'a self, uid: &'a str) -> impl Iterator<Item = &'a Arc<Identity>> {
        self.identities.dependents(uid)
    }

    /// All objects.
    pub fn identities(&self) -> impl Iterator<Item = &Arc<Identity>> {
        self.identities.all()
    }

    /// All objects in a namespace. The empty name selects cluster-scoped objects.
    pub fn identities_in<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Arc<Identity>> {
        self.identities.namespace(namespace)
    }

    /// The pods that are bound to a node.
    pub fn pods_on<'a>(&'a self, node: &'a str) -> impl Iterator<Item = (&'a Key, &'a Arc<Pod>)> {
        self.pods_by_key(self.indexes.pods_by_node.find(node))
    }

    /// The pods that the owner with this uid controls.
    pub fn pods_of<'a>(&'a self, controller: &'a str) -> impl Iterator<Item = (&'a Key, &'a Arc<Pod>)> {
        self.pods_by_key(self.indexes.pods_by_controller.find(controller))
    }

    /// The other pods of the same replica: a pod's spares, or a spare's original and other spares.
    pub fn twins_of<'a>(&'a self, pod: &'a Pod) -> impl Iterator<Item = &'a Arc<Pod>> {
        let original = pod.spare_for.as_deref().and_then(|uid| self.identity(uid)).map(|identity| &identity.key);
        let keys = self.indexes.spares.find(pod.replica_id()).chain(original);
        self.pods_by_key(keys).map(|(_, twin)| twin).filter(|twin| twin.identity.uid != pod.identity.uid)
    }

    /// The fenced pods of this controller that were deleted from a lost node, and have no replacement yet.
    pub fn moved_pods_of<'a>(
        &'a self,
        controller: &'a str,
        now: jiff::Timestamp,
    ) -> impl Iterator<Item = &'a Arc<Pod>> {
        let is_deleted = |pod: &&Arc<Pod>| self.identity(&pod.identity.uid).is_none_or(|identity| identity.deleting);
        self.moved.of(controller, now).filter(is_deleted)
    }

    /// The pods in a namespace that have no controller.
    pub fn orphans<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = (&'a Key, &'a Arc<Pod>)> {
        self.pods_by_key(self.indexes.orphans.find(namespace))
    }

    /// The pods that use a PVC.
    pub fn pods_with_claim<'a>(&'a self, claim: &Key) -> impl Iterator<Item = (&'a Key, &'a Arc<Pod>)> {
        let keys: Vec<_> = self.indexes.pods_by_claim.find(&by_name(&claim.namespace, &claim.name)).collect();
        self.pods_by_key(keys.into_iter())
    }

    /// The pods that use a ResourceClaim.
    pub fn pods_with_devices<'a>(&'a self, claim: &Key) -> impl Iterator<Item = (&'a Key, &'a Arc<Pod>)> {
        let keys: Vec<_> = self.indexes.pods_by_devices.find(&by_name(&claim.namespace, &claim.name)).collect();
        self.pods_by_key(keys.into_iter())
    }

    /// The pods in a namespace that have all these labels, in order. An empty set matches none, like a Service without
    /// a selector.
    pub fn pods_labelled<'a>(
        &'a self,
        namespace: &str,
        labels: &BTreeMap<String, String>,
    ) -> impl Iterator<Item = (&'a Key, &'a Arc<Pod>)> {
        let first_label_key = labels.iter().next().map(|(label, value)| by_label(namespace, label, value));
        let candidates = first_label_key
            .into_iter()
            .flat_map(|index_key| self.indexes.pods_by_label.find(&index_key).collect::<Vec<_>>());
        self.pods_by_key(candidates).filter(|(_, pod)| {
            let has_label = |(label, value)| pod.labels.get(label) == Some(value);
            labels.iter().all(has_label)
        })
    }

    fn pods_by_key<'a>(
        &'a self,
        keys: impl Iterator<Item = &'a Arc<Key>>,
    ) -> impl Iterator<Item = (&'a Key, &'a Arc<Pod>)> {
        keys.filter_map(|key| self.pods.get_key_value(key))
    }

    /// All EndpointSlices of a Service, regardless of their manager.
    pub fn slices_of(&self, service: &Key) -> Vec<&Arc<Packed<EndpointSlice>>> {
        let index_key = by_name(&service.namespace, &service.name);
        self.indexes.slices_by_service.find(&index_key).filter_map(|key| self.endpoint_slices.get(key)).collect()
    }
}

#[cfg(test)]
#[path = "view_tests.rs"]
mod tests;
