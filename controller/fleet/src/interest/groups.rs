//! NetworkPolicy peer groups: the pod IPs that match each peer selector, stored once for all nodes that need them.
//!
//! A group is split into one part per node that hosts its pods. A pod change updates only that part, a few hundred
//! bytes whatever the group's size.

use super::cache::{Mark, ObjectCache};
use skiff_objects::network_policy::{Namespaces, Selection, matches};
use skiff_proto::fleet::Object;
use skiff_proto::object_updates::Encoded;
use skiff_view::{Key, Pod, View};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// The sessions to wake.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct WakeSet {
    pub everyone: bool,
    pub nodes: BTreeSet<String>,
}

/// The resource name for agents. A part is keyed by group and node, and the group itself by its name alone.
pub const PEERS: &str = "peers";

/// Changes to a group that more nodes need use the rate-limited broadcast.
const BROADCAST_THRESHOLD: usize = 64;

/// All peer groups, and the nodes that need them.
#[derive(Default)]
pub struct Groups {
    /// By the pods' namespace (empty for several) and the group's name.
    by_key: BTreeMap<Key, Group>,
    needs: HashMap<String, BTreeMap<Key, Need>>,
}

struct Group {
    selection: Selection,
    parts: ObjectCache,
    nodes: BTreeSet<String>,
}

/// A node's use of a group.
struct Need {
    /// The number of policies that use it.
    policies: usize,
    /// A session before this mark needs the full group.
    since: Mark,
}

/// The key of a selection's group.
pub fn group_key(selection: &Selection) -> Key {
    match &selection.namespaces {
        Namespaces::One(namespace) => Key::new(namespace.clone(), selection.id()),
        Namespaces::Labelled(_) => Key::new("", selection.id()),
    }
}

impl Groups {
    /// Adds a policy's use of a group on a node. Returns true for the first.
    pub fn join(&mut self, view: &View, node: &str, group_key: &Key, selection: &Selection, mark: &mut Mark) -> bool {
        let needs = self.needs.entry(node.to_owned()).or_default();
        if let Some(need) = needs.get_mut(group_key) {
            need.policies += 1;
            return false;
        }

        *mark += 1;
        needs.insert(group_key.clone(), Need { policies: 1, since: *mark });

        let group = self.by_key.entry(group_key.clone()).or_insert_with(|| {
            let mut group =
                Group { selection: selection.clone(), parts: ObjectCache::starting_at(*mark), nodes: BTreeSet::new() };
            let pods: &mut dyn Iterator<Item = (&Key, &Arc<Pod>)> = match &selection.namespaces {
                Namespaces::One(namespace) => &mut view.pods.namespace(namespace),
                Namespaces::Labelled(_) => &mut view.pods.iter(),
            };
            let selected = pods.filter(|(_, pod)| matches(&selection.pods, &pod.labels));
            let nodes: BTreeSet<_> = selected.filter_map(|(_, pod)| pod.node.clone()).collect();
            for node in &nodes {
                group.sync_part(view, group_key, node, mark);
            }
            group
        });

        group.nodes.insert(node.to_owned());
        true
    }

    /// Removes one use. Returns true if the node no longer needs the group.
    pub fn leave(&mut self, node: &str, group_key: &Key) -> bool {
        let Some(needs) = self.needs.get_mut(node) else { return false };
        let Some(need) = needs.get_mut(group_key) else { return false };
        need.policies -= 1;
        if need.policies > 0 {
            return false;
        }

        needs.remove(group_key);
        if needs.is_empty() {
            self.needs.remove(node);
        }

        if let Some(group) = self.by_key.get_mut(group_key) {
            group.nodes.remove(node);
            if group.nodes.is_empty() {
                self.by_key.remove(group_key);
            }
        }
        true
    }

    /// Updates the groups after a pod change.
    pub fn sync_pod(&mut self, view: &View, key: &Key, versions: &[&Pod], mark: &mut Mark, wake_set: &mut WakeSet) {
        let nodes: BTreeSet<&str> = versions.iter().filter_map(|pod| pod.node.as_deref()).collect();

        for scope in [key.namespace.as_str(), ""] {
            let scope_groups =
                self.by_key.range_mut(Key::new(scope, "")..).take_while(|(group_key, _)| group_key.namespace == scope);
            for (group_key, group) in scope_groups {
                if versions.iter().any(|pod| matches(&group.selection.pods, &pod.labels)) {
                    for node in nodes.iter() {
                        group.publish(view, group_key, node, mark, wake_set);
                    }
                }
            }
        }
    }

    /// Updates the groups after a namespace's labels may have changed.
    pub fn sync_namespace(&mut self, view: &View, namespace: &str, mark: &mut Mark, wake_set: &mut WakeSet) {
        let labelled =
            self.by_key.range_mut(Key::default()..).take_while(|(group_key, _)| group_key.namespace.is_empty());
        let mut labelled = labelled.peekable();
        if labelled.peek().is_none() {
            return;
        }

        let nodes: BTreeSet<_> = view.pods.namespace(namespace).filter_map(|(_, pod)| pod.node.clone()).collect();
        for (group_key, group) in labelled {
            for node in nodes.iter() {
                group.publish(view, group_key, node, mark, wake_set);
            }
        }
    }

    /// The changes to a node's groups since a mark. Returns `None` if the mark is too old.
    pub fn since(&self, node: &str, mark: Mark) -> Option<Vec<Arc<Encoded>>> {
        let mut changes = Vec::new();
        for (need, group) in self.needed(node) {
            if need.since > mark {
                changes.extend(group.parts.all().cloned());
            } else {
                changes.extend(group.parts.since(mark)?);
            }
        }
        Some(changes)
    }

    /// All groups of a node.
    pub fn all(&self, node: &str) -> impl Iterator<Item = &Arc<Encoded>> {
        self.needed(node).flat_map(|(_, group)| group.parts.all())
    }

    fn needed(&self, node: &str) -> impl Iterator<Item = (&Need, &Group)> {
        let needs = self.needs.get(node).into_iter().flatten();
        needs.filter_map(|(group_key, need)| Some((need, self.by_key.get(group_key)?)))
    }
}

impl Group {
    /// Syncs a part with the view, and wakes the affected nodes.
    fn publish(&mut self, view: &View, group_key: &Key, node: &str, mark: &mut Mark, wake_set: &mut WakeSet) {
        if self.sync_part(view, group_key, node, mark) {
            if self.nodes.len() > BROADCAST_THRESHOLD {
                wake_set.everyone = true;
            } else {
                wake_set.nodes.extend(self.nodes.iter().cloned());
            }
        }
    }

    /// Syncs a part with the view, and returns whether it changed.
    fn sync_part(&mut self, view: &View, group_key: &Key, node: &str, mark: &mut Mark) -> bool {
        let local_pods = view.pods_on(node).filter(|(key, pod)| selects(view, &self.selection, key, pod));
        let addresses: BTreeSet<String> = local_pods.flat_map(|(_, pod)| addresses(&self.selection, pod)).collect();
        let part = (!addresses.is_empty()).then(|| {
            let json = skiff_json::json!(addresses).to_string().into();
            let object = Object {
                resource: PEERS.to_owned(),
                namespace: group_key.name.clone(),
                name: node.to_owned(),
                json,
                ..Object::default()
            };
            Arc::new(object.into())
        });

        let is_changed = self.parts.set(*mark + 1, (PEERS, group_key.name.clone(), node.to_owned()), part);
        *mark += Mark::from(is_changed);
        is_changed
    }
}

fn selects(view: &View, selection: &Selection, key: &Key, pod: &Pod) -> bool {
    let no_labels = BTreeMap::new();
    let labels =
        || view.namespaces.get(&Key::new("", &*key.namespace)).and_then(|namespace| namespace.metadata.labels.as_ref());
    matches(&selection.pods, &pod.labels)
        && match &selection.namespaces {
            Namespaces::One(_) => selection.matches_namespace(&key.namespace, &no_labels),
            Namespaces::Labelled(_) => selection.matches_namespace(&key.namespace, labels().unwrap_or(&no_labels)),
        }
}

/// A pod's addresses, or `address:port` pairs for a named port. Host-network pods have none, and neither do finished
/// pods, whose IP may be reused.
fn addresses(selection: &Selection, pod: &Pod) -> Vec<String> {
    let ips = pod.ips().filter(|_| !pod.spec.host_network && !pod.is_finished());
    let Some((protocol, name)) = &selection.port else { return ips.map(str::to_owned).collect() };

    let sidecars =
        pod.spec.init_containers.iter().filter(|container| container.restart_policy.as_deref() == Some("Always"));
    let ports = pod.spec.containers.iter().chain(sidecars).flat_map(|container| &container.ports);
    let named_ports = ports.filter(|port| {
        port.name.as_ref() == Some(name) && port.protocol.as_deref().unwrap_or("TCP") == protocol.as_str()
    });

    let endpoint =
        |ip: &str, port: i32| if ip.contains(':') { format!("[{ip}]:{port}") } else { format!("{ip}:{port}") };
    named_ports.flat_map(|port| ips.clone().map(move |ip| endpoint(ip, port.container_port))).collect()
}
