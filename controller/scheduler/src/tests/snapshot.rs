//! A snapshot of scheduler state keyed by names and not IDs, to compare two schedulers with different histories.

use crate::Scheduler;
use crate::ids::CounterId;
use crate::pods::PodState;
use std::collections::{BTreeMap, BTreeSet};

pub type Snapshot = BTreeMap<String, String>;

impl Scheduler {
    pub fn snapshot(&self) -> Snapshot {
        let mut snapshot = Snapshot::new();
        let state = &self.state;
        for (_, node) in state.nodes.slab.iter() {
            let here: BTreeSet<_> =
                node.pods_by_class.iter().map(|(c, h)| format!("{:?} {h:?}", state.classes[*c].facts)).collect();
            let siblings: BTreeSet<_> = state
                .owners
                .iter()
                .filter_map(|(_, o)| {
                    Some((
                        format!("{o:?}").split("classes").next()?.to_owned(),
                        o.pods.get(&state.nodes.find(&node.name)?)?,
                    ))
                })
                .collect();
            let sums = (&node.requested, node.pods, &node.ports, &node.facts, node.allocatable.clone(), node.pods_max);
            snapshot.insert(
                format!("node {}", node.name),
                format!(
                    "{sums:?} {here:?} {siblings:?} {} {:?}",
                    node.is_unrestricted,
                    state.nodes.outlines[state.nodes.find(&node.name).unwrap().index()]
                ),
            );
        }

        let order: Vec<_> = state.nodes.iter().map(|(_, n)| (n.name.clone(), n.rank)).collect();
        snapshot.insert("order".into(), format!("{order:?}"));

        for (_, counter) in state.topology.counters.iter() {
            let domains = state.topology.key_of(counter);
            let named = |map: &mut dyn Iterator<Item = (usize, u32)>| -> BTreeMap<String, u32> {
                let find = |i: usize| domains.iter().find(|(id, _)| id.index() == i).map(|(_, d)| d.value.clone());
                map.map(|(i, n)| (find(i).unwrap_or_else(|| "nowhere".into()), n)).collect()
            };
            let counts = named(&mut counter.counts.iter().map(|(d, n)| (d.index(), *n)));
            let (nodes, by_pods) = counter.domains.parts();
            let nodes = named(&mut nodes.iter().map(|(d, n)| (d.index(), *n)));
            let rest = (counts, nodes, by_pods, counter.total, counter.users);
            snapshot.insert(format!("counter {:?}", counter.query), format!("{rest:?}"));
        }

        for (_, class) in state.classes.iter() {
            let queries = |ids: &mut dyn Iterator<Item = CounterId>| -> BTreeSet<String> {
                ids.map(|id| format!("{:?}", state.topology.counters[id].query)).collect()
            };
            let links = class.links.parts();
            let parts = links.map(|list| queries(&mut list.into_iter()));
            snapshot.insert(format!("class {:?}", class.facts), format!("{} {parts:?}", class.members));
        }

        for (_, pod) in self.pods.iter() {
            let place = match pod.state {
                PodState::Waiting | PodState::Backoff(_) => "waits".to_owned(),
                PodState::Assumed(node) => format!("assumed on {}", state.nodes.slab[node].name),
                PodState::Reserved { node, .. } => format!("has room on {}", state.nodes.slab[node].name),
                PodState::Bound { node, ending } => format!("on {}, ending: {ending}", state.nodes.slab[node].name),
            };
            snapshot.insert(
                format!("pod {} {}", pod.key, pod.uid),
                format!("{place} {:?}", state.classes[pod.class].facts),
            );
        }

        let later =
            self.pods.iter().filter(|(_, p)| matches!(p.state, PodState::Backoff(_))).map(|(_, p)| p.key.to_string());
        snapshot.insert(
            "queue".into(),
            format!("{:?}", self.queue.names().into_iter().chain(later).collect::<BTreeSet<_>>()),
        );

        let numbers = (state.owners.len(), state.classes.len(), state.topology.counters.len(), state.nodes.slab.len());
        snapshot
            .insert("numbers".into(), format!("{numbers:?} {:?}", state.namespaces.iter().collect::<BTreeMap<_, _>>()));
        snapshot
    }

    /// Copies another scheduler's assumed placements.
    pub fn assume_as(&mut self, other: &Scheduler) {
        for (_, pod) in other.pods.iter() {
            let (PodState::Assumed(node) | PodState::Reserved { node, .. }) = pod.state else { continue };
            let node = self.state.nodes.find_or_insert(&other.state.nodes.slab[node].name);
            let id = self.by_key[&pod.key];
            self.leave(id);
            let same = match pod.state {
                PodState::Reserved { until, .. } => PodState::Reserved { node, until },
                _ => PodState::Assumed(node),
            };
            self.enter(id, same);
        }
    }
}
