//! Updates the set of objects that each node needs ([`Interest`]) from the cluster cache, and wakes the sessions of
//! affected agents.

use crate::heartbeats::Heartbeats;
use crate::interest::{Interest, Mark, NoUpdate, ObjectLoader, Update, UpdateContext, WakeSet};
use parking_lot::{Mutex, MutexGuard, RwLock};
use skiff_view::{Change, Changes, SharedView, View};
use std::cell::OnceCell;
use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::broadcast::error::TryRecvError;
use tokio::sync::{broadcast, watch};

/// Polling interval while a deletion waits for acknowledgements, because a node may become unreachable without any
/// event.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Minimum interval between scans of all nodes' acknowledgements.
const ACK_SCAN_INTERVAL: Duration = Duration::from_millis(5);

/// The cost per session of a broadcast. Broadcasts are spaced by this times the session count, which leaves most of a
/// CPU free.
const BROADCAST_COST_PER_SESSION: Duration = Duration::from_micros(40);

/// The per-node state to send, and its subscribers. Clones share the same state.
#[derive(Clone)]
pub struct Publisher {
    inner: Arc<Inner>,
}

struct Inner {
    interest: RwLock<Interest>,
    load_object: Arc<ObjectLoader>,
    everyone: watch::Sender<Mark>,
    /// Sessions that are open, by node.
    nodes: Mutex<HashMap<String, watch::Sender<Mark>>>,
    revision: watch::Sender<u64>,
    /// The view that `interest` reflects.
    view: watch::Sender<Arc<View>>,
}

/// Changes that are not applied yet.
#[derive(Default)]
struct PendingChanges {
    batches: Vec<Arc<[Change]>>,
    /// Changes were missed or the view was reset, so a full resync is needed.
    needs_resync: bool,
}

/// A view together with exactly the changes that led to it. Returns `None` when the change stream closes.
async fn consistent_snapshot(
    view: &SharedView,
    revision: &mut watch::Receiver<u64>,
    change_receiver: &mut broadcast::Receiver<Changes>,
    pending: &mut PendingChanges,
) -> Option<Arc<View>> {
    loop {
        let snapshot = view.read();
        // The view is published first, then its changes, then its revision.
        revision.wait_for(|reached| *reached >= snapshot.revision).await.ok()?;

        loop {
            match change_receiver.try_recv() {
                Ok(Changes::These(changes)) => pending.batches.push(changes),
                Ok(Changes::Everything) | Err(TryRecvError::Lagged(_)) => pending.needs_resync = true,
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Closed) => return None,
            }
        }

        if Arc::ptr_eq(&view.read(), &snapshot) {
            return Some(snapshot);
        }
    }
}

/// Rate limiter for broadcasts. The first after an idle period is immediate; later ones are spaced by session count.
#[derive(Default)]
struct BroadcastLimiter {
    last_broadcast: Option<Instant>,
    /// A broadcast is pending.
    is_pending: bool,
    sessions: u32,
}

impl BroadcastLimiter {
    /// When the next broadcast is allowed.
    fn due(&self, now: Instant) -> Instant {
        self.last_broadcast.map_or(now, |sent_at| sent_at + BROADCAST_COST_PER_SESSION * self.sessions)
    }

    /// Whether to broadcast now.
    fn should_broadcast(&mut self, has_changes: bool, sessions: usize, now: Instant) -> bool {
        self.sessions = u32::try_from(sessions).unwrap_or(u32::MAX);
        self.is_pending |= has_changes;
        let should_broadcast = self.is_pending && self.due(now) <= now;
        if should_broadcast {
            self.last_broadcast = Some(now);
            self.is_pending = false;
        }
        should_broadcast
    }
}

/// Wakes a session when its node's objects change.
pub struct Subscription {
    everyone: watch::Receiver<Mark>,
    node_changes: watch::Receiver<Mark>,
    publisher: Publisher,
    node: String,
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut nodes = self.publisher.nodes();
        // A node that has reconnected shares the channel with its new session.
        if nodes.get(&self.node).is_some_and(|sender| sender.receiver_count() == 1) {
            nodes.remove(&self.node);
        }
    }
}

impl Subscription {
    /// Marks the current state as seen, so that only later changes wake [`Subscription::changed`].
    pub fn mark_seen(&mut self) {
        self.everyone.borrow_and_update();
        self.node_changes.borrow_and_update();
    }

    /// Waits for a change since [`Subscription::mark_seen`]. Returns false when the publisher has stopped. Cancel safe.
    pub async fn changed(&mut self) -> bool {
        tokio::select! {
            changed = self.everyone.changed() => changed.is_ok(),
            changed = self.node_changes.changed() => changed.is_ok(),
        }
    }
}

impl Publisher {
    /// `load_object` returns full objects.
    pub fn new(load_object: Arc<ObjectLoader>) -> Publisher {
        let everyone = watch::Sender::new(0);
        let revision = watch::Sender::new(0);
        let view = watch::Sender::default();
        let inner =
            Inner { interest: RwLock::default(), load_object, everyone, nodes: Mutex::default(), revision, view };
        Publisher { inner: Arc::new(inner) }
    }

    fn nodes(&self) -> MutexGuard<'_, HashMap<String, watch::Sender<Mark>>> {
        self.inner.nodes.lock()
    }

    /// The update for a node since a mark.
    pub fn since(&self, node: &str, mark: Option<Mark>) -> Result<Update, NoUpdate> {
        self.inner.interest.read().since(node, mark, &*self.inner.load_object)
    }

    /// Subscribes to a node's changes.
    pub fn subscribe(&self, node: &str) -> Subscription {
        let mut nodes = self.nodes();
        let node_changes = nodes.entry(node.to_owned()).or_insert_with(|| watch::Sender::new(0)).subscribe();
        Subscription {
            everyone: self.inner.everyone.subscribe(),
            node_changes,
            publisher: self.clone(),
            node: node.to_owned(),
        }
    }

    /// The revision up to which all changes are published.
    pub fn revision(&self) -> watch::Receiver<u64> {
        self.inner.revision.subscribe()
    }

    /// The view whose objects are published.
    pub fn view(&self) -> watch::Receiver<Arc<View>> {
        self.inner.view.subscribe()
    }

    /// Returns a predicate for whether every live node has applied a pod (by UID) as an endpoint. A node that joins
    /// later does not make it false again.
    pub fn reached(
        &self,
        view: SharedView,
        heartbeats: Arc<Heartbeats>,
    ) -> impl Fn(&str) -> bool + Send + Sync + use<> {
        let inner = self.inner.clone();
        let last_scan = Mutex::new((0, Instant::now()));
        move |uid| {
            let offered_at = inner.interest.read().offered_at(uid);
            let Some(offered_at) = offered_at else { return false };

            let (acknowledged, scanned_at) = &mut *last_scan.lock();
            if *acknowledged < offered_at && scanned_at.elapsed() >= ACK_SCAN_INTERVAL {
                *scanned_at = Instant::now();
                let view = view.read();
                let min_applied =
                    heartbeats.least_applied(view.nodes.iter().map(|(key, _)| key.name.as_str()), *scanned_at);
                *acknowledged = min_applied.min(view.revision).max(*acknowledged);
            }
            *acknowledged >= offered_at
        }
    }

    /// Keeps the interest in sync with the view until the view ends.
    pub async fn run(self, view: SharedView, mut changes: broadcast::Receiver<Changes>, heartbeats: Arc<Heartbeats>) {
        let mut revision = view.revision.clone();
        let mut acknowledgements = heartbeats.acknowledgements();
        if revision.wait_for(|reached| *reached > 0).await.is_err() {
            return;
        }

        let mut pending = PendingChanges { needs_resync: true, batches: Vec::new() };
        let mut limiter = BroadcastLimiter::default();
        loop {
            acknowledgements.borrow_and_update();
            let Some(snapshot) = consistent_snapshot(&view, &mut revision, &mut changes, &mut pending).await else {
                return;
            };
            let (wake_sets, awaits_acknowledgements) =
                self.apply_changes(&snapshot, &heartbeats, std::mem::take(&mut pending));
            self.wake(&wake_sets, &mut limiter);
            self.inner.revision.send_replace(snapshot.revision);
            self.inner.view.send_replace(snapshot);

            tokio::select! {
                changed = revision.changed() => if changed.is_err() { return },
                _ = acknowledgements.changed(), if awaits_acknowledgements => {}
                () = tokio::time::sleep(DRAIN_POLL_INTERVAL), if awaits_acknowledgements => {}
                () = tokio::time::sleep_until(limiter.due(Instant::now()).into()), if limiter.is_pending => {}
            }
        }
    }

    /// Applies changes. Returns the nodes to wake, and whether anything waits for acknowledgements.
    fn apply_changes(&self, view: &View, heartbeats: &Heartbeats, pending: PendingChanges) -> (Vec<WakeSet>, bool) {
        let now = Instant::now();
        // This scans all nodes, so it is only computed when a deletion needs it.
        let min_applied = OnceCell::new();
        let node_names = || view.nodes.iter().map(|(key, _)| key.name.as_str());
        let is_acknowledged =
            |revision| *min_applied.get_or_init(|| heartbeats.least_applied(node_names(), now)) >= revision;
        let view_revision = view.revision;
        let context = UpdateContext { view, full: &*self.inner.load_object, now, acknowledged: &is_acknowledged };

        let mut interest = self.inner.interest.write();
        let mut wake_sets = Vec::new();
        if pending.needs_resync {
            wake_sets.push(interest.reset(&context, view_revision));
        } else {
            for change in pending.batches.iter().flat_map(|batch| batch.iter()) {
                // A panic on one object must not block the others.
                let apply = AssertUnwindSafe(|| interest.apply(&context, [change], view_revision));
                match std::panic::catch_unwind(apply) {
                    Ok(wake_set) => wake_sets.push(wake_set),
                    Err(_) => {
                        tracing::error!(key = %change.key, "panic while publishing an object to nodes; this is a bug in Skiff, please report it")
                    }
                }
            }
            interest.reached(view_revision);
            wake_sets.push(interest.recheck_drains(&context));
        }

        (wake_sets, interest.is_waiting())
    }

    fn wake(&self, wake_sets: &[WakeSet], limiter: &mut BroadcastLimiter) {
        let nodes = self.nodes();
        if limiter.should_broadcast(wake_sets.iter().any(|set| set.everyone), nodes.len(), Instant::now()) {
            self.inner.everyone.send_modify(|generation| *generation += 1);
        }
        for node in wake_sets.iter().flat_map(|set| &set.nodes) {
            if let Some(sender) = nodes.get(node) {
                sender.send_modify(|generation| *generation += 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broadcasts_are_rate_limited_after_the_first() {
        let start = Instant::now();
        let mut limiter = BroadcastLimiter::default();

        for (at_ms, changed, expected) in [
            (0, false, false),
            (0, true, true),
            (10, true, false),
            (20, false, false),
            // No new change, but a broadcast is pending.
            (40, false, true),
            (100, false, false),
            (101, true, true),
        ] {
            assert_eq!(
                limiter.should_broadcast(changed, 1000, start + Duration::from_millis(at_ms)),
                expected,
                "{at_ms}"
            );
        }
    }

    #[test]
    fn a_node_is_subscribed_until_its_last_session_ends() {
        let publisher = Publisher::new(Arc::new(|_| None));
        let old_session = publisher.subscribe("n");
        let new_session = publisher.subscribe("n");

        drop(old_session);
        publisher.wake(&[WakeSet { everyone: false, nodes: ["n".into()].into() }], &mut BroadcastLimiter::default());
        assert!(new_session.node_changes.has_changed().unwrap());

        drop(new_session);
        assert!(publisher.nodes().is_empty());
    }
}
