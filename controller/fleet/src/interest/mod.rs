//! Tracks which objects each node needs: its pods, the objects that they reference, their NetworkPolicies, and the TLS
//! Secrets of its Ingresses. All nodes also get Services, EndpointSlices, Ingresses and Nodes.
//!
//! ```text
//!   view changes -> Interest: one shared cache and one per node (each object is encoded once)
//!                    |- Drains: pod deletions that are withheld from the pod's node
//!                    `- since(node, mark): what a session has not sent yet
//! ```
//!
//! The cost of a change does not depend on the number of sessions. Sessions pull by mark, so no per-session state is
//! kept here.

mod cache;
mod drain;
mod encode;
mod groups;
mod ingresses;
mod isolation;
mod policies;
#[cfg(test)]
mod policy_tests;
mod routing;
#[cfg(test)]
mod tests;

use cache::{CacheKey, ObjectCache};
use drain::Drains;
use ingresses::{Ingresses, Readers};
use policies::{ForNode, POLICIES, Policies};
use skiff_objects::reads::PodReferences;
use skiff_proto::object_updates::Encoded;
use skiff_storage::local_volumes::{LocalVolume, should_reclaim};
use skiff_view::claims::claim_of;
use skiff_view::{Change, Identity, Key, Pod, Resource, View};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;

pub use cache::Mark;
pub use groups::WakeSet;

/// Tombstones kept per node. There may be thousands of nodes, and one that falls further behind gets a full snapshot.
const NODE_TOMBSTONES_MAX: usize = 128;

/// With more nodes than this, two frequent changes wake no session and travel with its next update: a new peer, and a
/// pod's readiness, which its node reported itself.
const SMALL_CLUSTER_NODES: usize = 100;

const CLAIMS: &str = "persistentvolumeclaims";
const VOLUMES: &str = "persistentvolumes";
const INGRESSES: &str = "ingresses";
const CLASSES: &str = "ingressclasses";
const MIDDLEWARES: &str = "middlewares";

/// The objects to send to a node.
#[derive(Debug, Default)]
pub struct Update {
    /// All changes up to this store revision are included or were sent earlier.
    pub revision: u64,
    pub objects: Vec<Arc<Encoded>>,
    /// This is a full snapshot; objects that are not listed are deleted.
    pub full: bool,
    /// The mark for the next call.
    pub mark: Mark,
}

/// Why a node cannot be sent an update.
#[derive(Debug, PartialEq, Eq)]
pub enum NoUpdate {
    /// The node does not exist.
    Removed,
    /// The store has replaced and compacted the version of a pod. A later call succeeds, once that change is applied.
    Outdated,
}

/// The objects specific to one node.
struct NodeObjects {
    cache: ObjectCache,
    /// Reference counts of the objects that its pods read.
    reads: HashMap<(&'static str, Key), usize>,
}

/// A pod that is bound to a node.
struct BoundPod {
    node: String,
    uid: String,
    reads: Arc<PodReferences>,
    /// The pod as last sent to its node.
    row: Arc<Pod>,
}

/// The objects that each node needs. See [`super::interest`].
#[derive(Default)]
pub struct Interest {
    revision: u64,
    mark: Mark,
    everyone: ObjectCache,
    by_node: HashMap<String, NodeObjects>,
    pods: HashMap<Key, BoundPod>,
    /// The references of the pod that was bound last, which the next one usually shares.
    last_reads: Arc<PodReferences>,
    /// By object: the nodes whose pods read it.
    readers: HashMap<(&'static str, Key), BTreeSet<String>>,
    /// Volumes whose data must be deleted, with the node that has it.
    removals: HashMap<Key, String>,
    policies: Policies,
    isolation: isolation::Isolation,
    ingresses: Ingresses,
    routing: routing::Routing,
    /// The revision of the last routing evaluation, which runs once per revision.
    routed_at: u64,
    drains: Drains,
}

/// Loads an object's full JSON at the version of its identity. Returns `None` if it has changed since, in which case
/// another change follows.
pub type ObjectLoader = dyn Fn(&Identity) -> Option<Vec<u8>> + Send + Sync;

/// The inputs of an update: the view (at least as new as the changes), the object loader, the time, and whether all
/// live nodes have applied a revision.
pub struct UpdateContext<'a> {
    pub view: &'a View,
    pub full: &'a ObjectLoader,
    pub now: Instant,
    pub acknowledged: &'a dyn Fn(u64) -> bool,
}

/// The store is ahead of the view. The cached object stays until the view catches up.
struct Outdated;

impl UpdateContext<'_> {
    /// An object as it is sent to agents, or `None` if it is deleted.
    fn object(&self, resource: &'static str, key: &Key) -> Result<Option<Arc<Encoded>>, Outdated> {
        if resource == CLAIMS {
            return self.volume(key);
        }
        let Some(identity) = self.view.identity_at(&Resource::new("", "v1", resource), key) else { return Ok(None) };
        let json = (self.full)(identity).ok_or(Outdated)?;
        Ok(Some(encode::full_object(resource, identity, &json, &[])))
    }

    /// The volume of a claim.
    fn volume(&self, claim: &Key) -> Result<Option<Arc<Encoded>>, Outdated> {
        let name = self.view.volume_of(claim).and_then(|volume| volume.metadata.name.as_deref());
        let key = name.map(|name| Key::new("", name));
        let identity = key.and_then(|key| self.view.identity_at(&Resource::new("", "v1", VOLUMES), &key));
        let Some(identity) = identity else { return Ok(None) };
        let json = (self.full)(identity).ok_or(Outdated)?;
        Ok(Some(encode::volume(CLAIMS, claim, identity, &json)))
    }
}

fn cache_key(resource: &'static str, key: &Key) -> CacheKey {
    (resource, key.namespace.clone(), key.name.clone())
}

impl Interest {
    /// Rebuilds everything from the view at `revision`. Every session then gets a full snapshot.
    pub fn reset(&mut self, context: &UpdateContext<'_>, revision: u64) -> WakeSet {
        let mark = self.mark + 1;
        *self = Interest { mark, everyone: ObjectCache::starting_at(mark), ..Interest::default() };

        let view = context.view;
        let resources: [(&'static str, Vec<&Key>); 7] = [
            ("services", view.services.iter().map(|(key, _)| key).collect()),
            ("endpointslices", view.endpoint_slices.iter().map(|(key, _)| key).collect()),
            ("nodes", view.nodes.iter().map(|(key, _)| key).collect()),
            ("pods", view.pods.iter().map(|(key, _)| key).collect()),
            (VOLUMES, view.persistent_volumes.iter().map(|(key, _)| key).collect()),
            (POLICIES, view.network_policies.iter().map(|(key, _)| key).collect()),
            (INGRESSES, view.ingresses.iter().map(|(key, _)| key).collect()),
        ];

        let mut wake_set = WakeSet::default();
        for (resource, keys) in resources {
            for key in keys {
                self.sync_object(context, resource, key, revision, &mut wake_set);
            }
        }

        self.sync_routing(context, revision, &mut wake_set);
        self.revision = revision;
        WakeSet { everyone: true, nodes: self.by_node.keys().cloned().collect() }
    }

    /// Applies changes up to `revision`. Call [`Interest::reached`] once all are applied.
    pub fn apply<'c>(
        &mut self,
        context: &UpdateContext<'_>,
        changes: impl IntoIterator<Item = &'c Change>,
        revision: u64,
    ) -> WakeSet {
        let mut wake_set = WakeSet::default();
        let mut is_routing_affected = false;
        for change in changes {
            is_routing_affected = is_routing_affected || self.routing.concerns(context.view, change);
            if let Some(resource) = agent_resource(change) {
                self.sync_object(context, resource, &change.key, revision, &mut wake_set);
            }
        }

        if is_routing_affected && self.routed_at != revision {
            self.routed_at = revision;
            self.sync_routing(context, revision, &mut wake_set);
        }
        wake_set
    }

    /// Records that all changes up to `revision` are applied.
    pub fn reached(&mut self, revision: u64) {
        self.revision = revision;
        self.routed_at = 0;
    }

    /// Re-evaluates the withheld deletions after an acknowledgement or a timeout.
    pub fn recheck_drains(&mut self, context: &UpdateContext<'_>) -> WakeSet {
        let mut wake_set = WakeSet::default();
        for key in self.drains.waiting() {
            self.sync_object(context, "pods", &key, self.revision, &mut wake_set);
        }
        wake_set
    }

    /// The revision since which a pod has been published as an endpoint.
    pub fn offered_at(&self, uid: &str) -> Option<u64> {
        self.drains.offered_at(uid)
    }

    /// Whether any deletion is waiting for acknowledgements.
    pub fn is_waiting(&self) -> bool {
        self.drains.is_waiting()
    }

    /// The update for a node since a mark, or a full snapshot without one.
    pub fn since(&self, node: &str, mark: Option<Mark>, load: &ObjectLoader) -> Result<Update, NoUpdate> {
        // An existing node has its Node object in its own cache.
        let node_cache = &self.by_node.get(node).ok_or(NoUpdate::Removed)?.cache;
        node_cache.get(&cache_key("nodes", &Key::new("", node))).ok_or(NoUpdate::Removed)?;

        let groups = &self.policies.groups;
        let changed = mark
            .and_then(|mark| Some((self.everyone.since(mark)?, node_cache.since(mark)?, groups.since(node, mark)?)));
        let is_snapshot = changed.is_none();
        let (mut objects, own_objects, group_objects) = changed.unwrap_or_else(|| {
            (
                self.everyone.all().cloned().collect(),
                node_cache.all().cloned().collect(),
                groups.all(node).cloned().collect(),
            )
        });

        // A node gets its full Node object, and neither the shared summary nor the deletion of an earlier one.
        let is_own_node = |object: &Encoded| object.name == node && object.resource == "nodes";
        objects.retain(|object| !is_own_node(object));
        for object in own_objects {
            if encode::is_placeholder(&object) {
                objects.push(encode::resolve(&object, load).ok_or(NoUpdate::Outdated)?);
            } else if !(is_own_node(&object) && object.json.is_empty()) {
                objects.push(object);
            }
        }
        objects.extend(group_objects);

        Ok(Update { revision: self.revision, objects, full: is_snapshot, mark: self.mark })
    }

    /// Syncs one object with the view.
    fn sync_object(
        &mut self,
        context: &UpdateContext<'_>,
        resource: &'static str,
        key: &Key,
        revision: u64,
        wake_set: &mut WakeSet,
    ) {
        let view = context.view;
        for (key, fact) in self.isolation.sync(view, resource, key) {
            self.publish_to_all(skiff_routing::isolation::RESOURCE, &key, fact, wake_set);
        }

        match resource {
            "pods" => {
                let row = |interest: &Interest| interest.pods.get(key).map(|bound| bound.row.clone());
                let before = row(self);
                self.sync_pod(context, key, wake_set);
                let rows = [before, row(self)];
                let rows = [rows[0].as_deref(), rows[1].as_deref()];
                let node_updates = self.policies.sync_pod(view, key, rows, &mut self.mark, wake_set);
                self.publish_each(node_updates, wake_set);
            }
            POLICIES => {
                let node_updates = self.policies.sync_policy(view, key, &mut self.mark);
                self.publish_each(node_updates, wake_set);
            }
            "namespaces" => self.policies.groups.sync_namespace(view, &key.name, &mut self.mark, wake_set),
            "services" => {
                let Ok(object) = context.object(resource, key) else { return };
                self.publish_to_all(resource, key, object, wake_set);
            }
            "endpointslices" => {
                let slice = view.endpoint_slices.get(key);
                // Use the slice's own revision rather than the batch's, so that all servers agree.
                let slice_revision = slice.and_then(|slice| slice.identity.resource_version.parse().ok());
                self.drains.slice(key, slice.map(|slice| slice.read()).as_ref(), slice_revision.unwrap_or(revision));
                let object = slice.map(|slice| encode::encoded(resource, &slice.identity, slice.json()));
                self.publish_to_all(resource, key, object, wake_set);
            }
            "nodes" => {
                let Ok(encoded) = context.object(resource, key) else { return };
                let identity = view.identity_at(&Resource::new("", "v1", resource), key);
                let summary =
                    view.nodes.get(key).zip(identity).and_then(|(node, identity)| encode::peer_summary(identity, node));
                self.publish_peer(key, summary, wake_set);
                self.publish(&key.name, resource, key, encoded, wake_set);
                let readers = self.ingresses.sync_node(view, &key.name);
                self.set_readers(context, readers, wake_set);
            }
            INGRESSES => self.sync_ingress(context, key, wake_set),
            CLASSES | MIDDLEWARES => {
                for (key, _) in view.ingresses.iter() {
                    self.sync_ingress(context, key, wake_set);
                }
            }
            VOLUMES => {
                if let Some(claim) = view.persistent_volumes.get(key).and_then(|volume| claim_of(volume)) {
                    self.sync_object(context, CLAIMS, &claim, revision, wake_set);
                }
                self.sync_removal(context, key, wake_set);
            }
            _ => {
                let Some(readers) = self.readers.get(&(resource, key.clone())).cloned() else { return };
                let Ok(object) = context.object(resource, key) else { return };
                for node in readers {
                    self.publish(&node, resource, key, object.clone(), wake_set);
                }
            }
        }
    }

    /// Publishes a served Ingress to all nodes, and its TLS Secrets to the nodes that serve it.
    fn sync_ingress(&mut self, context: &UpdateContext<'_>, key: &Key, wake_set: &mut WakeSet) {
        let (object, readers) = self.ingresses.sync_ingress(context.view, key);
        self.set_readers(context, readers, wake_set);
        self.publish_to_all(INGRESSES, key, object, wake_set);
    }

    /// Publishes the routing of all Gateways to all nodes, and their TLS Secrets to the nodes that serve them.
    fn sync_routing(&mut self, context: &UpdateContext<'_>, revision: u64, wake_set: &mut WakeSet) {
        for (key, part) in self.routing.recompute(context.view, revision) {
            self.publish_to_all(skiff_routing::RESOURCE, &key, part, wake_set);
        }
        let readers = self.ingresses.sync_gateways(self.routing.secrets());
        self.set_readers(context, readers, wake_set);
    }

    fn set_readers(&mut self, context: &UpdateContext<'_>, readers: Vec<Readers>, wake_set: &mut WakeSet) {
        for Readers { nodes, ingress, old_reads, new_reads } in readers {
            for node in nodes.iter() {
                self.set_reads(context, node, &ingress, &old_reads, &new_reads, wake_set);
            }
        }
    }

    /// Publishes a volume to the node that must delete its data.
    fn sync_removal(&mut self, context: &UpdateContext<'_>, key: &Key, wake_set: &mut WakeSet) {
        let volume = context.view.persistent_volumes.get(key).filter(|volume| should_reclaim(volume));
        let node = volume.and_then(|volume| LocalVolume::of(volume)).map(|local| local.node.to_owned());

        let previous_node = self.removals.get(key).cloned();
        if let Some(previous_node) = previous_node.filter(|previous_node| Some(previous_node) != node.as_ref()) {
            self.removals.remove(key);
            self.publish(&previous_node, VOLUMES, key, None, wake_set);
        }

        if let Some(node) = node
            && let Ok(object) = context.object(VOLUMES, key)
        {
            self.removals.insert(key.clone(), node.clone());
            self.publish(&node, VOLUMES, key, object, wake_set);
        }
    }

    fn sync_pod(&mut self, context: &UpdateContext<'_>, key: &Key, wake_set: &mut WakeSet) {
        let pod = context.view.pods.get(key);
        let node = pod.and_then(|pod| pod.node.as_deref()).map(str::to_owned);
        let uid = pod.map(|pod| pod.identity.uid.clone()).unwrap_or_default();

        // A pod's references only change with its generation.
        let is_same = |bound: &BoundPod, pod: &Pod| {
            bound.uid == uid
                && bound.row.node == pod.node
                && pod.generation.is_some_and(|generation| bound.row.generation == Some(generation))
        };
        let needs_json = |pod: &&Arc<Pod>| {
            node.is_some() && (pod.is_deleting() || !self.pods.get(key).is_some_and(|bound| is_same(bound, pod)))
        };
        let json = match pod.filter(needs_json).map(|pod| (context.full)(&pod.identity)) {
            Some(None) => return,
            loaded => loaded.flatten().unwrap_or_default(),
        };

        let previous = self.pods.remove(key);
        if let Some(previous) = &previous
            && (previous.uid != uid || Some(&previous.node) != node.as_ref())
        {
            self.publish(&previous.node, "pods", key, None, wake_set);
            self.set_reads(context, &previous.node, key, &previous.reads, &PodReferences::new(), wake_set);
            if previous.uid != uid {
                self.drains.gone(&previous.uid);
            }
        }

        let (Some(pod), Some(node)) = (pod, node) else { return };
        let bound = previous.filter(|previous| previous.uid == uid && previous.node == node);
        let was_deleting = bound.as_ref().is_some_and(|bound| bound.row.is_deleting());
        let is_readiness_echo = bound.as_ref().is_some_and(|bound| has_only_become_ready(&bound.row, pod));

        let reads = match bound {
            Some(bound) if is_same(&bound, pod) => bound.reads,
            bound => {
                let reads = encode::reads(&json);
                let old_reads = bound.map(|bound| bound.reads).unwrap_or_default();
                self.set_reads(context, &node, key, &old_reads, &reads, wake_set);
                if reads != *self.last_reads {
                    self.last_reads = Arc::new(reads);
                }
                self.last_reads.clone()
            }
        };

        self.drains.existing(&uid);
        let is_deleted = pod.is_deleting() && !pod.is_finished();
        if !is_deleted {
            self.drains.ended(&uid);
        }
        let is_withheld = is_deleted && self.drains.holds(key, pod, context.now, context.acknowledged);

        let is_placeholder =
            self.node_objects(&node).cache.get(&cache_key("pods", key)).map(|sent| encode::is_placeholder(sent));
        let is_deletion_sent = was_deleting && is_placeholder == Some(true);
        if is_readiness_echo && self.by_node.len() > SMALL_CLUSTER_NODES {
            self.publish(&node, "pods", key, Some(encode::placeholder(&pod.identity)), &mut WakeSet::default());
        } else if !is_withheld || is_deletion_sent {
            // A deletion that was already sent to the node is never withheld again.
            self.publish(&node, "pods", key, Some(encode::placeholder(&pod.identity)), wake_set);
        } else if is_placeholder != Some(false) {
            // The store may drop the version before the deletion, so this one is kept, without its timestamp. The
            // grace period shows the node that a new pod may be this one's successor.
            let deletion = ["deletionTimestamp"];
            self.publish(
                &node,
                "pods",
                key,
                Some(encode::full_object("pods", &pod.identity, &json, &deletion)),
                wake_set,
            );
        }

        self.pods.insert(key.clone(), BoundPod { node, uid, reads, row: pod.clone() });
    }

    /// Updates the objects that a pod or a served Ingress makes a node read.
    fn set_reads(
        &mut self,
        context: &UpdateContext<'_>,
        node: &str,
        reader: &Key,
        old_reads: &PodReferences,
        new_reads: &PodReferences,
        wake_set: &mut WakeSet,
    ) {
        for (resource, name) in new_reads.difference(old_reads) {
            let object = (*resource, Key::new(&reader.namespace, name.clone()));
            let count = self.node_objects(node).reads.entry(object.clone()).or_default();
            *count += 1;
            if *count == 1 {
                self.readers.entry(object.clone()).or_default().insert(node.to_owned());
                if let Ok(current) = context.object(resource, &object.1) {
                    self.publish(node, resource, &object.1, current, wake_set);
                }
            }
        }

        for (resource, name) in old_reads.difference(new_reads) {
            let object = (*resource, Key::new(&reader.namespace, name.clone()));
            let Some(count) = self.node_objects(node).reads.get_mut(&object) else { continue };
            *count -= 1;
            if *count > 0 {
                continue;
            }

            self.node_objects(node).reads.remove(&object);
            if let Some(readers) = self.readers.get_mut(&object) {
                readers.remove(node);
                if readers.is_empty() {
                    self.readers.remove(&object);
                }
            }
            self.publish(node, resource, &object.1, None, wake_set);
        }
    }

    fn node_objects(&mut self, node: &str) -> &mut NodeObjects {
        let mark = self.mark;
        let new_objects = || NodeObjects {
            cache: ObjectCache::starting_at(mark).with_tombstones_max(NODE_TOMBSTONES_MAX),
            reads: HashMap::new(),
        };
        self.by_node.entry(node.to_owned()).or_insert_with(new_objects)
    }

    fn publish(
        &mut self,
        node: &str,
        resource: &'static str,
        key: &Key,
        object: Option<Arc<Encoded>>,
        wake_set: &mut WakeSet,
    ) {
        let mark = self.mark + 1;
        let is_changed = self.node_objects(node).cache.set(mark, cache_key(resource, key), object);
        if is_changed {
            self.mark = mark;
            wake_set.nodes.insert(node.to_owned());
        }

        let node_state = self.node_objects(node);
        if node_state.reads.is_empty() && node_state.cache.all().next().is_none() {
            self.by_node.remove(node);
        }
    }

    /// Publishes a node's summary. A change or a removal is always broadcast, because it may revoke a key.
    fn publish_peer(&mut self, key: &Key, summary: Option<Arc<Encoded>>, wake_set: &mut WakeSet) {
        let is_new = self.everyone.get(&cache_key("nodes", key)).is_none();
        if is_new && self.by_node.len() > SMALL_CLUSTER_NODES {
            self.publish_to_all("nodes", key, summary, &mut WakeSet::default());
        } else {
            self.publish_to_all("nodes", key, summary, wake_set);
        }
    }

    fn publish_each(&mut self, node_updates: Vec<ForNode>, wake_set: &mut WakeSet) {
        for ForNode { node, resource, key, object } in node_updates {
            self.publish(&node, resource, &key, object, wake_set);
        }
    }

    fn publish_to_all(
        &mut self,
        resource: &'static str,
        key: &Key,
        object: Option<Arc<Encoded>>,
        wake_set: &mut WakeSet,
    ) {
        let mark = self.mark + 1;
        let is_changed = self.everyone.set(mark, cache_key(resource, key), object);
        if is_changed {
            self.mark = mark;
            wake_set.everyone = true;
        }
    }
}

/// Whether a pod has become Ready, with no change that its node must act on at once.
fn has_only_become_ready(before: &Pod, after: &Pod) -> bool {
    let is_same = before.generation == after.generation && before.labels == after.labels && before.lease == after.lease;
    is_same && !before.is_ready() && after.is_ready() && !after.is_deleting() && !after.is_suspected
}

/// The resource name that agents use for a change, or `None` if they do not need it.
fn agent_resource(change: &Change) -> Option<&'static str> {
    let resource = &change.resource;
    match (resource.group.as_str(), resource.plural.as_str()) {
        ("", "pods") => Some("pods"),
        ("", "services") => Some("services"),
        ("", "nodes") => Some("nodes"),
        ("", "namespaces") => Some("namespaces"),
        ("networking.k8s.io", POLICIES) => Some(POLICIES),
        ("networking.k8s.io", INGRESSES) => Some(INGRESSES),
        ("networking.k8s.io", CLASSES) => Some(CLASSES),
        ("traefik.io" | "traefik.containo.us", MIDDLEWARES) => Some(MIDDLEWARES),
        ("", "configmaps") => Some("configmaps"),
        ("", "secrets") => Some("secrets"),
        ("", CLAIMS) => Some(CLAIMS),
        ("", VOLUMES) => Some(VOLUMES),
        ("discovery.k8s.io", "endpointslices") => Some("endpointslices"),
        _ => None,
    }
}
