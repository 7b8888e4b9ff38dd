//! Deletes the oldest terminated pods above a threshold. The rest are retained for inspection.

use super::force_delete;
use crate::action::{Context, Plan};
use crate::clock::after;
use crate::parent::BURST;
use crate::{Controller, Reads};
use jiff::SignedDuration;
use skiff_view::{Change, Key, Pod, View};
use std::sync::Arc;

/// The cluster-wide threshold, the default of kube-controller-manager's `--terminated-pod-gc-threshold`.
const THRESHOLD: usize = 12_500;

/// The check interval, and a shorter one for when more pods remain than one plan deletes.
const INTERVAL: SignedDuration = SignedDuration::from_secs(20);
const BACKLOG_INTERVAL: SignedDuration = SignedDuration::from_secs(1);

/// Uses a single key for all pods.
pub(crate) struct FinishedPods;

impl Controller for FinishedPods {
    fn name(&self) -> &'static str {
        "finishedpods"
    }

    /// It runs on a timer and watches nothing.
    fn reads(&self) -> Reads {
        Reads::Only(&[])
    }

    fn keys(&self, _: &View, _: &Change) -> Vec<Key> {
        Vec::new()
    }

    fn all(&self, _: &View) -> Vec<Key> {
        vec![Key::default()]
    }

    fn plan(&self, context: &Context<'_>, _: &Key) -> Plan {
        let mut plan = Plan::default();
        let excess = excess_pods(context.view, THRESHOLD);
        plan.requeue_at(after(context.now, if excess.len() > BURST { BACKLOG_INTERVAL } else { INTERVAL }));
        plan.actions.extend(excess.iter().take(BURST).map(|(key, pod)| force_delete(key, pod)));
        plan
    }
}

/// The oldest terminated pods beyond the `limit` newest. Pods with finalizers, such as uncounted Job pods, are
/// excluded.
pub fn excess_pods(view: &View, limit: usize) -> Vec<(&Key, &Arc<Pod>)> {
    let is_collectable = |pod: &Pod| pod.is_finished() && !pod.is_deleting() && pod.identity.finalizers.is_empty();
    let mut terminated: Vec<_> = view.pods.iter().filter(|(_, pod)| is_collectable(pod)).collect();
    let excess = terminated.len().saturating_sub(limit);
    if excess > 0 {
        terminated.sort_by_key(|(key, pod)| (pod.created, *key));
    }
    terminated.truncate(excess);
    terminated
}
