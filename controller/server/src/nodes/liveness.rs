//! The leader's task that runs the failure detector, and publishes the nodes' liveness to the controllers.

use super::failure_detector::{DETECT_INTERVAL, MonitoredNode, NodeMonitor, NodeTimeouts};
use crate::state::Leader;
use crate::state::features::Nodes;
use jiff::Timestamp;
use skiff_daemon::polling::round_after;
use skiff_daemon::tasks::TaskResult;
use skiff_failover::suspicion;
use skiff_fleet::Heartbeats;
use skiff_reconcile::{Liveness, Stage};
use skiff_view::{Change, Changes, Key, Resource, View};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep_until;

/// The number of failure detector intervals between two rounds of indirect probes.
const TICKS_PER_PROBE: u64 = 2;
/// The interval while the cluster does not change and no heartbeat is older than [`CALM_SILENCE_MAX`].
const CALM_INTERVAL: Duration = Duration::from_millis(250);
const CALM_SILENCE_MAX: Duration = Duration::from_millis(280);

pub async fn detect_failures(Leader { server, leading, liveness }: Leader<Nodes>) -> TaskResult {
    let heartbeats = &server.heartbeats;
    let timeouts = NodeTimeouts {
        suspicion: server.options.node_suspicion_timeout,
        grace_period: server.options.node_monitor_grace_period,
    };
    let mut monitor = NodeMonitor::begin(heartbeats, timeouts, Instant::now());
    let mut revision = leading.view.revision.clone();
    let mut due = tokio::time::Instant::now();
    let mut calm_until = None;
    let mut tick = 0_u64;

    loop {
        if let Some(round) = calm_until {
            tokio::select! {
                () = sleep_until(round) => {}
                changed = revision.changed() => changed?,
            }
            monitor.rested_until(round.into_std().min(Instant::now()));
            tick = 0;
        }
        sleep_until(due).await;

        let view = leading.view.read();
        let old = liveness.borrow().clone();
        let now = Instant::now();
        let new = monitor.next(heartbeats, &monitored_nodes(&view, heartbeats, now), &old, (now, Timestamp::now()));

        if tick.is_multiple_of(TICKS_PER_PROBE) {
            request_probes(heartbeats, &new);
        }
        tick += 1;
        due = (now + DETECT_INTERVAL).into();
        calm_until = is_calm(heartbeats, &new, now).then(|| round_after(now.into(), CALM_INTERVAL));
        if new == *old {
            continue;
        }

        let changed: Vec<Change> = new
            .0
            .iter()
            .filter(|(name, state)| old.0.get(*name) != Some(*state))
            .map(|(name, _)| Change::synthetic(Resource::new("", "v1", "nodes"), Key::new("", name)))
            .collect();
        log_changes(&old, &new, &changed);
        let new = Arc::new(new);
        liveness.send_replace(new.clone());
        for Change { key, .. } in &changed {
            server.renewals.set_liveness(&key.name, new.stage(&key.name).is_some());
        }
        // If a deleted Node joins again, it has to learn which of its pods were replaced before it uses a lease.
        for deleted in old.0.keys().filter(|name| !new.0.contains_key(*name)) {
            server.renewals.set_liveness(deleted, true);
        }
        let _ = leading.changes.send(Changes::These(changed.into()));
    }
}

/// Whether every heartbeat is on time. No node can then reach its timeout before the evaluation after the next.
fn is_calm(heartbeats: &Heartbeats, liveness: &Liveness, now: Instant) -> bool {
    let is_on_time = |node: &str| heartbeats.silence(node, now).is_some_and(|silence| silence < CALM_SILENCE_MAX);
    liveness.0.keys().all(|node| liveness.is_live(node) && is_on_time(node))
}

fn monitored_nodes<'v>(view: &'v View, heartbeats: &Heartbeats, now: Instant) -> Vec<MonitoredNode<'v>> {
    let storage_machines = view.storage_machines();
    let nodes = view.nodes.iter().map(|(Key { name, .. }, node)| {
        let is_being_fenced = storage_machines.contains(name) && skiff_reconcile::is_being_fenced(view, node);

        // Only a silent node's object matters, and reading thousands at each tick is costly.
        if heartbeats.silence(name, now).is_some_and(|silence| silence < suspicion::TIMEOUT_MIN) {
            return MonitoredNode { name, is_being_fenced, ..Default::default() };
        }

        MonitoredNode {
            name,
            // The node controller reports an invalid timeout.
            timeout: suspicion::timeout_of(node).and_then(Result::ok),
            is_joining: node.status.as_ref().is_none_or(|status| status.conditions.is_none()),
            is_being_fenced,
        }
    });
    nodes.collect()
}

/// Starts probing a node at its first missed heartbeat, so that the results arrive before its timeout.
fn request_probes(heartbeats: &Heartbeats, liveness: &Liveness) {
    let now = Instant::now();
    let overdue_after = heartbeats.interval() * 3 / 2;
    let is_overdue = |node: &str| heartbeats.silence(node, now).is_none_or(|silence| silence > overdue_after);

    let targets = liveness.0.keys().filter(|node| is_overdue(node) && liveness.lost_since(node).is_none());
    heartbeats.probes.request(targets.cloned().collect(), |node| !is_overdue(node));
}

/// Logs each stage of a node's silence, and its return.
fn log_changes(old: &Liveness, new: &Liveness, changed: &[Change]) {
    for node in changed.iter().map(|change| &change.key.name).filter(|node| old.stage(node) != new.stage(node)) {
        match new.stage(node) {
            Some(Stage::Disconnected) => {
                tracing::warn!(
                    node,
                    "node sends no heartbeats or is being fenced, but may still serve; keeping its endpoints"
                )
            }
            Some(_) if old.lost_since(node).is_none() => {
                tracing::warn!(node, "node stopped sending heartbeats; withdrawing its endpoints")
            }
            Some(_) => tracing::warn!(node, "the node's grace period is over; marking it and its pods as not Ready"),
            None if new.is_live(node) => tracing::info!(node, "node is sending heartbeats again"),
            None => {}
        }
    }

    let is_replacement_paused =
        |liveness: &Liveness| liveness.is_partitioned() && liveness.0.keys().any(|name| liveness.stage(name).is_some());
    if is_replacement_paused(new) && !is_replacement_paused(old) {
        tracing::warn!("more than half of the nodes are unreachable; pod replacement is paused until that changes");
    }
}
