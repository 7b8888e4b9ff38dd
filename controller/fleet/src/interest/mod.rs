//! What concerns each node, kept up to date by news: its pods, what they read, the policies that isolate them, the certificates of Ingresses that it serves, and the
//! Services, EndpointSlices, Ingresses and nodes that everybody needs to know.
//!
//! ```text
//!   news of the view -> Interest: one shelf for everyone, one for each node (each object encoded once)
//!                        |- Drains: deletions that are held back from a pod's node
//!                        `- since(node, mark): what a session has not told its agent yet
//! ```
//!
//! A change costs what it concerns: a pod's is looked at for one node, whatever the number of sessions. Sessions ask; nobody keeps a list of what each was told.

mod drain;
mod groups;
mod ingresses;
mod policies;
#[cfg(test)]
mod policy_tests;
mod routing;
mod shelf;
mod shown;
#[cfg(test)]
mod tests;

use drain::Drains;
use ingresses::{Ingresses, Readers};
use policies::{ForNode, POLICIES, Policies};
use shelf::{Place, Shelf};
use skiff_api::local_volumes::{Local, is_to_go};
use skiff_api::reads::Reads;
use skiff_proto::news::Encoded;
use skiff_view::claims::claim_of;
use skiff_view::{Change, Identity, Key, Pod, Resource, View};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;

pub use groups::Woken;
pub use shelf::Mark;

/// Removals that are remembered for one node: there may be thousands of nodes, and who was away for longer gets its own part anew.
const OWN_GONE_MAX: usize = 128;

const CLAIMS: &str = "persistentvolumeclaims";
const VOLUMES: &str = "persistentvolumes";
const INGRESSES: &str = "ingresses";
const CLASSES: &str = "ingressclasses";

/// What somebody is to be told.
#[derive(Debug, Default)]
pub struct Update {
    /// Everything up to this revision of the store is in here or was told before.
    pub revision: u64,
    pub objects: Vec<Arc<Encoded>>,
    /// This is the whole: what is not named is gone.
    pub whole: bool,
    /// From where to ask the next time.
    pub mark: Mark,
}

/// A node's own part.
struct Own {
    shelf: Shelf,
    /// How many of its pods read an object.
    reads: HashMap<(&'static str, Key), usize>,
}

/// A pod that is bound to a node.
struct Bound {
    node: String,
    uid: String,
    reads: Reads,
    /// As it was when its node was last told of it.
    row: Arc<Pod>,
}

/// See [`super::interest`].
#[derive(Default)]
pub struct Interest {
    revision: u64,
    mark: Mark,
    everyone: Shelf,
    own: HashMap<String, Own>,
    pods: HashMap<Key, Bound>,
    /// By object: the nodes whose pods read it.
    readers: HashMap<(&'static str, Key), BTreeSet<String>>,
    /// Volumes whose data a node is to remove, with its name.
    removals: HashMap<Key, String>,
    policies: Policies,
    ingresses: Ingresses,
    routing: routing::Routing,
    /// It is judged once for all changes that are told with one revision.
    routed_at: u64,
    drains: Drains,
}

/// Gives an object whole, as it is at the version of its identity; None where there is a newer one by now, of which the news are on their way.
pub type Whole = dyn Fn(&Identity) -> Option<Vec<u8>> + Send + Sync;

/// With what it is decided: the view (at least as new as the news) and the objects whole, the time, and whether every live node has taken in a revision.
pub struct Moment<'a> {
    pub view: &'a View,
    pub whole: &'a Whole,
    pub now: Instant,
    pub acknowledged: &'a dyn Fn(u64) -> bool,
}

/// Something newer is there than what the view shows: what is told stays as it is until that comes.
struct Outdated;

impl Moment<'_> {
    /// An object as agents are told of it; None where it is gone.
    fn object(&self, resource: &'static str, key: &Key) -> Result<Option<Arc<Encoded>>, Outdated> {
        if resource == CLAIMS {
            return self.volume(key);
        }
        let Some(identity) = self.view.identity_at(&Resource::new("", "v1", resource), key) else { return Ok(None) };
        let json = (self.whole)(identity).ok_or(Outdated)?;
        Ok(Some(shown::whole(resource, identity, &json, &[])))
    }

    /// The volume of a claim.
    fn volume(&self, claim: &Key) -> Result<Option<Arc<Encoded>>, Outdated> {
        let name = self.view.volume_of(claim).and_then(|volume| volume.metadata.name.as_deref());
        let key = name.map(|name| Key::new("", name));
        let identity = key.and_then(|key| self.view.identity_at(&Resource::new("", "v1", VOLUMES), &key));
        let Some(identity) = identity else { return Ok(None) };
        let json = (self.whole)(identity).ok_or(Outdated)?;
        Ok(Some(shown::volume(CLAIMS, claim, identity, &json)))
    }
}

fn place(resource: &'static str, key: &Key) -> Place {
    (resource, key.namespace.clone(), key.name.clone())
}

impl Interest {
    /// Builds everything anew from the view as of `revision`. Whoever asks next gets the whole.
    pub fn reset(&mut self, moment: &Moment<'_>, revision: u64) -> Woken {
        let mark = self.mark + 1;
        *self = Interest { mark, everyone: Shelf::begun_at(mark), ..Interest::default() };
        let view = moment.view;
        let resources: [(&'static str, Vec<&Key>); 7] = [
            ("services", view.services.iter().map(|(key, _)| key).collect()),
            ("endpointslices", view.endpoint_slices.iter().map(|(key, _)| key).collect()),
            ("nodes", view.nodes.iter().map(|(key, _)| key).collect()),
            ("pods", view.pods.iter().map(|(key, _)| key).collect()),
            (VOLUMES, view.persistent_volumes.iter().map(|(key, _)| key).collect()),
            (POLICIES, view.network_policies.iter().map(|(key, _)| key).collect()),
            (INGRESSES, view.ingresses.iter().map(|(key, _)| key).collect()),
        ];
        let mut woken = Woken::default();
        for (resource, keys) in resources {
            for key in keys {
                self.look(moment, resource, key, revision, &mut woken);
            }
        }
        self.look_at_routing(moment, revision, &mut woken);
        self.revision = revision;
        Woken { everyone: true, nodes: self.own.keys().cloned().collect() }
    }

    /// Takes in changes, which are all told with `revision` or before; [`Interest::reached`] says when that is all.
    pub fn take<'c>(
        &mut self,
        moment: &Moment<'_>,
        changes: impl IntoIterator<Item = &'c Change>,
        revision: u64,
    ) -> Woken {
        let mut woken = Woken::default();
        let mut is_rerouted = false;
        for change in changes {
            is_rerouted = is_rerouted || self.routing.concerns(moment.view, change);
            if let Some(resource) = known(change) {
                self.look(moment, resource, &change.key, revision, &mut woken);
            }
        }
        if is_rerouted && std::mem::replace(&mut self.routed_at, revision) != revision {
            self.look_at_routing(moment, revision, &mut woken);
        }
        woken
    }

    /// Everything up to `revision` is taken in.
    pub fn reached(&mut self, revision: u64) {
        (self.revision, self.routed_at) = (revision, 0);
    }

    /// Looks again at the deletions that are held back: somebody has acknowledged, or time has passed.
    pub fn look_at_waiting(&mut self, moment: &Moment<'_>) -> Woken {
        let mut woken = Woken::default();
        for key in self.drains.waiting() {
            self.look(moment, "pods", &key, self.revision, &mut woken);
        }
        woken
    }

    /// The revision since which nodes are told that a pod is an endpoint.
    pub fn offered_at(&self, uid: &str) -> Option<u64> {
        self.drains.offered_at(uid)
    }

    /// Whether deletions are held back: then acknowledgements matter.
    pub fn is_waiting(&self) -> bool {
        self.drains.is_waiting()
    }

    /// What a node has not been told since a mark (None: it was told nothing). None where the cluster has no such node.
    pub fn since(&self, node: &str, mark: Option<Mark>) -> Option<Update> {
        // A node that the cluster has stands on its own shelf.
        let own = &self.own.get(node)?.shelf;
        own.get(&place("nodes", &Key::new("", node)))?;
        let news = mark.and_then(|mark| {
            let groups = &self.policies.groups;
            Some([self.everyone.since(mark)?, own.since(mark)?, groups.since(node, mark)?].concat())
        });
        let whole = news.is_none();
        let mut objects = news.unwrap_or_else(|| {
            let groups = self.policies.groups.all(node);
            self.everyone.all().chain(own.all()).chain(groups).cloned().collect()
        });
        // Of itself a node knows everything, which stands on its own shelf.
        objects.retain(|object| !(object.resource == "nodes" && object.name == node && self.is_neighbours(object)));
        Some(Update { revision: self.revision, objects, whole, mark: self.mark })
    }

    fn is_neighbours(&self, object: &Arc<Encoded>) -> bool {
        let place = ("nodes", String::new(), object.name.clone());
        let own = self.own.get(&object.name).and_then(|own| own.shelf.get(&place));
        own.is_some_and(|own| !Arc::ptr_eq(own, object))
    }

    /// Brings what is told of one object in step with the view.
    fn look(&mut self, moment: &Moment<'_>, resource: &'static str, key: &Key, revision: u64, woken: &mut Woken) {
        let view = moment.view;
        match resource {
            "pods" => {
                let row = |interest: &Interest| interest.pods.get(key).map(|bound| bound.row.clone());
                let before = row(self);
                self.look_at_pod(moment, key, woken);
                let rows = [before, row(self)];
                let rows = [rows[0].as_deref(), rows[1].as_deref()];
                let own = self.policies.look_at_pod(view, key, rows, &mut self.mark, woken);
                self.tell_own(own, woken);
            }
            POLICIES => {
                let own = self.policies.look_at_policy(view, key, &mut self.mark);
                self.tell_own(own, woken);
            }
            "namespaces" => self.policies.groups.look_at_namespace(view, &key.name, &mut self.mark, woken),
            "services" => {
                let Ok(object) = moment.object(resource, key) else { return };
                self.tell_everyone(resource, key, object, woken);
            }
            "endpointslices" => {
                let slice = view.endpoint_slices.get(key);
                // What it says is so since its own revision, whichever batch of news it came in: every server counts from the same.
                let own = slice.and_then(|slice| slice.identity.resource_version.parse().ok());
                self.drains.slice(key, slice.map(|slice| slice.read()).as_ref(), own.unwrap_or(revision));
                let object = slice.map(|slice| shown::shown(resource, &slice.identity, slice.json()));
                self.tell_everyone(resource, key, object, woken);
            }
            "nodes" => {
                let Ok(own) = moment.object(resource, key) else { return };
                let identity = view.identity_at(&Resource::new("", "v1", resource), key);
                let neighbour = view.nodes.get(key).zip(identity).and_then(|(node, it)| shown::neighbour(it, node));
                self.tell_everyone(resource, key, neighbour, woken);
                self.tell(&key.name, resource, key, own, woken);
                let readers = self.ingresses.look_at_node(view, &key.name);
                self.set_readers(moment, readers, woken);
            }
            INGRESSES => self.look_at_ingress(moment, key, woken),
            CLASSES => view.ingresses.iter().for_each(|(key, _)| self.look_at_ingress(moment, key, woken)),
            VOLUMES => {
                if let Some(claim) = view.persistent_volumes.get(key).and_then(|volume| claim_of(volume)) {
                    self.look(moment, CLAIMS, &claim, revision, woken);
                }
                self.look_at_removal(moment, key, woken);
            }
            _ => {
                let Some(readers) = self.readers.get(&(resource, key.clone())).cloned() else { return };
                let Ok(object) = moment.object(resource, key) else { return };
                for node in readers {
                    self.tell(&node, resource, key, object.clone(), woken);
                }
            }
        }
    }

    /// Everybody is told of an Ingress that nodes serve; those that do, of its certificates too.
    fn look_at_ingress(&mut self, moment: &Moment<'_>, key: &Key, woken: &mut Woken) {
        let (object, readers) = self.ingresses.look_at_ingress(moment.view, key);
        self.set_readers(moment, readers, woken);
        self.tell_everyone(INGRESSES, key, object, woken);
    }

    /// The same for all Gateways at once.
    fn look_at_routing(&mut self, moment: &Moment<'_>, revision: u64, woken: &mut Woken) {
        for (key, part) in self.routing.look(moment.view, revision) {
            self.tell_everyone(skiff_routing::RESOURCE, &key, part, woken);
        }
        let readers = self.ingresses.look_at_gateways(self.routing.secrets());
        self.set_readers(moment, readers, woken);
    }

    fn set_readers(&mut self, moment: &Moment<'_>, readers: Vec<Readers>, woken: &mut Woken) {
        for Readers { nodes, ingress, had, has } in readers {
            nodes.iter().for_each(|node| self.set_reads(moment, node, &ingress, &had, &has, woken));
        }
    }

    /// A volume whose data are to go is told of to the node that has them.
    fn look_at_removal(&mut self, moment: &Moment<'_>, key: &Key, woken: &mut Woken) {
        let volume = moment.view.persistent_volumes.get(key).filter(|volume| is_to_go(volume));
        let node = volume.and_then(|volume| Local::of(volume)).map(|local| local.node.to_owned());
        let before = self.removals.get(key).cloned();
        if let Some(before) = before.filter(|before| Some(before) != node.as_ref()) {
            self.removals.remove(key);
            self.tell(&before, VOLUMES, key, None, woken);
        }
        if let Some(node) = node
            && let Ok(object) = moment.object(VOLUMES, key)
        {
            self.removals.insert(key.clone(), node.clone());
            self.tell(&node, VOLUMES, key, object, woken);
        }
    }

    fn look_at_pod(&mut self, moment: &Moment<'_>, key: &Key, woken: &mut Woken) {
        let pod = moment.view.pods.get(key);
        let node = pod.and_then(|pod| pod.node.as_deref()).map(str::to_owned);
        let json = match pod.filter(|_| node.is_some()).map(|pod| (moment.whole)(&pod.identity)) {
            Some(None) => return,
            there => there.flatten().unwrap_or_default(),
        };
        let uid = pod.map(|pod| pod.identity.uid.clone()).unwrap_or_default();
        let before = self.pods.remove(key);
        if let Some(before) = &before
            && (before.uid != uid || Some(&before.node) != node.as_ref())
        {
            self.tell(&before.node, "pods", key, None, woken);
            self.set_reads(moment, &before.node, key, &before.reads, &Reads::new(), woken);
            if before.uid != uid {
                self.drains.gone(&before.uid);
            }
        }
        let (Some(pod), Some(node)) = (pod, node) else { return };
        let known = before.filter(|before| before.uid == uid && before.node == node);
        // What a pod reads stands in its spec, whose changes its generation counts.
        let is_same = |known: &Bound| pod.generation.is_some() && known.row.generation == pod.generation;
        let reads = match known {
            Some(known) if is_same(&known) => known.reads,
            known => {
                let reads = shown::reads(&json);
                let had = known.map(|known| known.reads).unwrap_or_default();
                self.set_reads(moment, &node, key, &had, &reads, woken);
                reads
            }
        };
        self.drains.there(&uid);
        let deleted = pod.is_deleting() && !pod.is_finished();
        if !deleted {
            self.drains.ended(&uid);
        }
        if !(deleted && self.drains.holds(key, pod, moment.now, moment.acknowledged)) {
            self.tell(&node, "pods", key, Some(shown::whole("pods", &pod.identity, &json, &[])), woken);
        } else if self.own(&node).shelf.get(&place("pods", key)).is_none() {
            // It is told of as it was before: its node may be one that does not know of it yet, or a session may have begun anew.
            let deletion = ["deletionTimestamp", "deletionGracePeriodSeconds"];
            self.tell(&node, "pods", key, Some(shown::whole("pods", &pod.identity, &json, &deletion)), woken);
        }
        self.pods.insert(key.clone(), Bound { node, uid, reads, row: pod.clone() });
    }

    /// A pod on a node, or an Ingress that the node serves, reads other objects than before.
    fn set_reads(&mut self, moment: &Moment<'_>, node: &str, by: &Key, had: &Reads, has: &Reads, woken: &mut Woken) {
        for (resource, name) in has.difference(had) {
            let object = (*resource, Key::new(&by.namespace, name.clone()));
            let count = self.own(node).reads.entry(object.clone()).or_default();
            *count += 1;
            if *count == 1 {
                self.readers.entry(object.clone()).or_default().insert(node.to_owned());
                if let Ok(now) = moment.object(resource, &object.1) {
                    self.tell(node, resource, &object.1, now, woken);
                }
            }
        }
        for (resource, name) in had.difference(has) {
            let object = (*resource, Key::new(&by.namespace, name.clone()));
            let Some(count) = self.own(node).reads.get_mut(&object) else { continue };
            *count -= 1;
            if *count > 0 {
                continue;
            }
            self.own(node).reads.remove(&object);
            if let Some(readers) = self.readers.get_mut(&object) {
                readers.remove(node);
                if readers.is_empty() {
                    self.readers.remove(&object);
                }
            }
            self.tell(node, resource, &object.1, None, woken);
        }
    }

    fn own(&mut self, node: &str) -> &mut Own {
        let mark = self.mark;
        let fresh = || Own { shelf: Shelf::begun_at(mark).remembering(OWN_GONE_MAX), reads: HashMap::new() };
        self.own.entry(node.to_owned()).or_insert_with(fresh)
    }

    fn tell(&mut self, node: &str, resource: &'static str, key: &Key, object: Option<Arc<Encoded>>, woken: &mut Woken) {
        let mark = self.mark + 1;
        if self.own(node).shelf.set(mark, place(resource, key), object) {
            self.mark = mark;
            woken.nodes.insert(node.to_owned());
        }
        let own = self.own(node);
        if own.reads.is_empty() && own.shelf.all().next().is_none() {
            self.own.remove(node);
        }
    }

    fn tell_own(&mut self, all: Vec<ForNode>, woken: &mut Woken) {
        for ForNode { node, resource, key, object } in all {
            self.tell(&node, resource, &key, object, woken);
        }
    }

    fn tell_everyone(&mut self, resource: &'static str, key: &Key, object: Option<Arc<Encoded>>, woken: &mut Woken) {
        let mark = self.mark + 1;
        if self.everyone.set(mark, place(resource, key), object) {
            self.mark = mark;
            woken.everyone = true;
        }
    }
}

/// The name under which agents know what changed; None for what does not concern them.
fn known(change: &Change) -> Option<&'static str> {
    let resource = &change.resource;
    match (resource.group.as_str(), resource.plural.as_str()) {
        ("", "pods") => Some("pods"),
        ("", "services") => Some("services"),
        ("", "nodes") => Some("nodes"),
        ("", "namespaces") => Some("namespaces"),
        ("networking.k8s.io", POLICIES) => Some(POLICIES),
        ("networking.k8s.io", INGRESSES) => Some(INGRESSES),
        ("networking.k8s.io", CLASSES) => Some(CLASSES),
        ("", "configmaps") => Some("configmaps"),
        ("", "secrets") => Some("secrets"),
        ("", CLAIMS) => Some(CLAIMS),
        ("", VOLUMES) => Some(VOLUMES),
        ("discovery.k8s.io", "endpointslices") => Some("endpointslices"),
        _ => None,
    }
}
