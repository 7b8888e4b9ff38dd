//! Indirect probes: before the leader suspects a silent node, other nodes check whether its agent responds, as in the
//! SWIM membership protocol. Requests and results travel on the probers' heartbeat streams.

use parking_lot::{Mutex, MutexGuard};
use skiff_proto::fleet as pb;
use std::collections::BTreeMap;
use std::time::Instant;
use tokio::sync::mpsc;

/// The number of nodes that probe in one round. One success is enough.
const PROBERS_PER_ROUND: usize = 3;
/// Bounds the work of a prober when many nodes are silent.
const TARGETS_PER_ROUND: usize = 32;

type Response = Result<pb::BeatAnswer, tonic::Status>;

/// The nodes that can probe, and the results for the nodes that are being probed.
#[derive(Default)]
pub struct IndirectProbes(Mutex<State>);

#[derive(Default)]
struct State {
    /// The senders are weak, so that they keep no heartbeat stream open.
    probers: BTreeMap<String, mpsc::WeakSender<Response>>,
    /// The current targets, and when each last responded.
    targets: BTreeMap<String, Option<Instant>>,
    round: usize,
}

impl IndirectProbes {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Registers the heartbeat stream of a node that can probe.
    pub(crate) fn add_prober(&self, node: &str, stream: &mpsc::Sender<Response>) {
        self.state().probers.insert(node.to_owned(), stream.downgrade());
    }

    /// Records that a prober has reached this node. A result that nobody requested is ignored.
    pub(crate) fn record(&self, target: &str, now: Instant) {
        if let Some(reached_at) = self.state().targets.get_mut(target) {
            *reached_at = Some(now);
        }
    }

    /// When the node last responded to a probe during its present silence.
    pub fn reached_at(&self, target: &str) -> Option<Instant> {
        self.state().targets.get(target).copied().flatten()
    }

    /// Requests one round of probes from the next few nodes that are live.
    pub fn request(&self, targets: Vec<String>, is_live: impl Fn(&str) -> bool) {
        let mut state = self.state();
        let known = std::mem::take(&mut state.targets);
        if targets.is_empty() {
            return;
        }

        state.targets = targets.iter().map(|name| (name.clone(), known.get(name).copied().flatten())).collect();
        state.probers.retain(|_, stream| stream.strong_count() > 0);
        state.round += 1;

        let probers: Vec<_> = state.probers.iter().filter(|(name, _)| is_live(name)).collect();
        let probe: Vec<_> = rotate(&targets, state.round, TARGETS_PER_ROUND).cloned().collect();
        for (prober, stream) in rotate(&probers, state.round, PROBERS_PER_ROUND) {
            let request = pb::BeatAnswer { probe: probe.clone(), ..Default::default() };
            if let Some(Err(error)) = stream.upgrade().map(|stream| stream.try_send(Ok(request))) {
                tracing::debug!(prober, "cannot request a probe: {error}");
            }
        }
    }
}

/// Up to `count` items, and the following ones in the next round.
fn rotate<T>(items: &[T], round: usize, count: usize) -> impl Iterator<Item = &T> {
    (0..count.min(items.len())).map(move |nth| &items[(round * count + nth) % items.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_nodes_probe_in_turn() {
        let probes = IndirectProbes::default();
        let streams = ["a", "b", "c", "d", "e", "f", "silent"].map(|name| {
            let (sender, receiver) = mpsc::channel(4);
            probes.add_prober(name, &sender);
            (sender, receiver)
        });

        for _ in 0..2 {
            probes.request(vec!["silent".into()], |name| name != "silent");
        }

        assert_eq!(streams.map(|(_, receiver)| receiver.len()), [1, 1, 1, 1, 1, 1, 0]);
    }

    #[test]
    fn a_result_counts_only_while_its_node_is_a_target() {
        let probes = IndirectProbes::default();
        let now = Instant::now();

        probes.record("a", now);
        probes.request(vec!["a".into()], |_| true);
        assert_eq!(probes.reached_at("a"), None);

        probes.record("a", now);
        probes.request(vec!["a".into(), "b".into()], |_| true);
        assert_eq!(probes.reached_at("a"), Some(now));

        probes.request(Vec::new(), |_| true);
        assert_eq!(probes.reached_at("a"), None);
    }
}
