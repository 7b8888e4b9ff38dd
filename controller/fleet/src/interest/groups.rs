//! The addresses behind the selectors of NetworkPolicies: a group for each selection, kept once for all nodes that need it.
//!
//! A group lies in parts, one for each node that has pods of it. A pod that comes or goes changes the part of its node, some hundred bytes, whatever the size of
//! the group; and who needs the group hears of that part alone.

use super::shelf::{Mark, Shelf};
use skiff_api::network_policy::{Namespaces, Selection, matches};
use skiff_proto::fleet::Object;
use skiff_proto::news::Encoded;
use skiff_view::{Key, Pod, View};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// Who has something new to hear.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Woken {
    pub everyone: bool,
    pub nodes: BTreeSet<String>,
}

/// As agents know it: a group's part under its name and that of the node; the group itself under its name alone.
pub const PEERS: &str = "peers";

/// A group that more nodes need is news for everyone, which come at a pace that a server can keep.
const NODES_MANY: usize = 64;

/// See the module.
#[derive(Default)]
pub struct Groups {
    /// By the namespace whose pods a group is of (empty: of several), and its name.
    all: BTreeMap<Key, Group>,
    needs: HashMap<String, BTreeMap<Key, Need>>,
}

struct Group {
    selection: Selection,
    parts: Shelf,
    nodes: BTreeSet<String>,
}

/// That a node needs a group.
struct Need {
    /// For so many policies.
    policies: usize,
    /// Who has heard only what was before knows nothing of the group.
    since: Mark,
}

/// Where a selection's group stands.
pub fn place(selection: &Selection) -> Key {
    match &selection.namespaces {
        Namespaces::One(namespace) => Key::new(namespace.clone(), selection.id()),
        Namespaces::Labelled(_) => Key::new("", selection.id()),
    }
}

impl Groups {
    /// One more policy for which a node needs a group; true where it did not before.
    pub fn join(&mut self, view: &View, node: &str, at: &Key, selection: &Selection, mark: &mut Mark) -> bool {
        let needs = self.needs.entry(node.to_owned()).or_default();
        if let Some(need) = needs.get_mut(at) {
            need.policies += 1;
            return false;
        }
        *mark += 1;
        needs.insert(at.clone(), Need { policies: 1, since: *mark });
        let group = self.all.entry(at.clone()).or_insert_with(|| {
            let mut group =
                Group { selection: selection.clone(), parts: Shelf::begun_at(*mark), nodes: BTreeSet::new() };
            let pods: &mut dyn Iterator<Item = (&Key, &Arc<Pod>)> = match &selection.namespaces {
                Namespaces::One(namespace) => &mut view.pods.namespace(namespace),
                Namespaces::Labelled(_) => &mut view.pods.iter(),
            };
            let of = pods.filter(|(_, pod)| matches(&selection.pods, &pod.labels));
            let nodes: BTreeSet<_> = of.filter_map(|(_, pod)| pod.node.clone()).collect();
            for node in &nodes {
                group.look(view, at, node, mark);
            }
            group
        });
        group.nodes.insert(node.to_owned());
        true
    }

    /// One policy less; true where the node needs the group no more.
    pub fn leave(&mut self, node: &str, at: &Key) -> bool {
        let Some(needs) = self.needs.get_mut(node) else { return false };
        let Some(need) = needs.get_mut(at) else { return false };
        need.policies -= 1;
        if need.policies > 0 {
            return false;
        }
        needs.remove(at);
        if needs.is_empty() {
            self.needs.remove(node);
        }
        if let Some(group) = self.all.get_mut(at) {
            group.nodes.remove(node);
            if group.nodes.is_empty() {
                self.all.remove(at);
            }
        }
        true
    }

    /// A pod is not as it was.
    pub fn look_at_pod(&mut self, view: &View, key: &Key, were: &[&Pod], mark: &mut Mark, woken: &mut Woken) {
        let nodes: BTreeSet<&str> = were.iter().filter_map(|pod| pod.node.as_deref()).collect();
        for scope in [key.namespace.as_str(), ""] {
            let own = self.all.range_mut(Key::new(scope, "")..).take_while(|(at, _)| at.namespace == scope);
            for (at, group) in own {
                if were.iter().any(|pod| matches(&group.selection.pods, &pod.labels)) {
                    nodes.iter().for_each(|node| group.tell(view, at, node, mark, woken));
                }
            }
        }
    }

    /// A namespace may have other labels.
    pub fn look_at_namespace(&mut self, view: &View, namespace: &str, mark: &mut Mark, woken: &mut Woken) {
        let labelled = self.all.range_mut(Key::default()..).take_while(|(at, _)| at.namespace.is_empty());
        let mut labelled = labelled.peekable();
        if labelled.peek().is_none() {
            return;
        }
        let nodes: BTreeSet<_> = view.pods.namespace(namespace).filter_map(|(_, pod)| pod.node.clone()).collect();
        for (at, group) in labelled {
            nodes.iter().for_each(|node| group.tell(view, at, node, mark, woken));
        }
    }

    /// What a node has not heard of its groups since a mark. None where that is not known any more.
    pub fn since(&self, node: &str, mark: Mark) -> Option<Vec<Arc<Encoded>>> {
        let mut news = Vec::new();
        for (need, group) in self.needed(node) {
            if need.since > mark {
                news.extend(group.parts.all().cloned());
            } else {
                news.extend(group.parts.since(mark)?);
            }
        }
        Some(news)
    }

    /// All groups of a node.
    pub fn all(&self, node: &str) -> impl Iterator<Item = &Arc<Encoded>> {
        self.needed(node).flat_map(|(_, group)| group.parts.all())
    }

    fn needed(&self, node: &str) -> impl Iterator<Item = (&Need, &Group)> {
        let needs = self.needs.get(node).into_iter().flatten();
        needs.filter_map(|(at, need)| Some((need, self.all.get(at)?)))
    }
}

impl Group {
    /// Brings a part in step with the view, and wakes whom it concerns.
    fn tell(&mut self, view: &View, at: &Key, node: &str, mark: &mut Mark, woken: &mut Woken) {
        if self.look(view, at, node, mark) {
            match self.nodes.len() > NODES_MANY {
                true => woken.everyone = true,
                false => woken.nodes.extend(self.nodes.iter().cloned()),
            }
        }
    }

    /// True where the part was another.
    fn look(&mut self, view: &View, at: &Key, node: &str, mark: &mut Mark) -> bool {
        let own = view.pods_on(node).filter(|(key, pod)| means(view, &self.selection, key, pod));
        let addresses: BTreeSet<String> = own.flat_map(|(_, pod)| addresses(&self.selection, pod)).collect();
        let part = (!addresses.is_empty()).then(|| {
            let json = serde_json::json!(addresses).to_string().into();
            let (resource, namespace, name) = (PEERS.to_owned(), at.name.clone(), node.to_owned());
            Arc::new(Object { resource, namespace, name, json, ..Object::default() }.into())
        });
        let changed = self.parts.set(*mark + 1, (PEERS, at.name.clone(), node.to_owned()), part);
        *mark += Mark::from(changed);
        changed
    }
}

fn means(view: &View, selection: &Selection, key: &Key, pod: &Pod) -> bool {
    let nothing = BTreeMap::new();
    let labels = || view.namespaces.get(&Key::new("", &*key.namespace)).and_then(|n| n.metadata.labels.as_ref());
    matches(&selection.pods, &pod.labels)
        && match &selection.namespaces {
            Namespaces::One(_) => selection.means(&key.namespace, &nothing),
            Namespaces::Labelled(_) => selection.means(&key.namespace, labels().unwrap_or(&nothing)),
        }
}

/// Where a pod is reached: its address, or, for a port by name, each `address:port` at which it has that. Who is in its node's network is that node, and who has ended
/// is nowhere: another may have the address.
fn addresses(selection: &Selection, pod: &Pod) -> Vec<String> {
    let ips = pod.ips().filter(|_| !pod.spec.host_network && !pod.is_finished());
    let Some((protocol, name)) = &selection.port else { return ips.map(str::to_owned).collect() };
    let beside = pod.spec.init_containers.iter().filter(|c| c.restart_policy.as_deref() == Some("Always"));
    let ports = pod.spec.containers.iter().chain(beside).flat_map(|container| &container.ports);
    let called = ports.filter(|port| {
        port.name.as_ref() == Some(name) && port.protocol.as_deref().unwrap_or("TCP") == protocol.as_str()
    });
    let at = |ip: &str, port: i32| if ip.contains(':') { format!("[{ip}]:{port}") } else { format!("{ip}:{port}") };
    called.flat_map(|port| ips.clone().map(move |ip| at(ip, port.container_port))).collect()
}
