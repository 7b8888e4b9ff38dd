//! Tests whether this node can open new connections to the storage machines, and to its own bridge.
//!
//! A firewall may keep the connections that exist, and a mounted volume needs no monitor. Everything then works until
//! the next attach, restart or failover.

use super::path;
use crate::node::NodeStorage;
use anyhow::Result;
use futures_util::future::join_all;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_storage::measured::TIMEOUT_MS;
use skiff_storage::observed::{Listener, Role};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(10);
/// While a probe fails. The report then ends before Ceph has taken a returning machine back.
const RETRY: Duration = Duration::from_secs(1);
/// A busy daemon may miss a few probes.
const REPORT_AFTER: Duration = Duration::from_secs(6);
/// Longer than a restart of the bridge.
const BRIDGE_SILENCE_MAX: Duration = Duration::from_secs(20);

/// Since when each listener has failed every probe.
#[derive(Default)]
struct Failures(BTreeMap<Listener, Instant>);

impl Failures {
    /// Returns the listeners to report.
    fn update(&mut self, failed: BTreeSet<Listener>, now: Instant) -> BTreeSet<Listener> {
        self.0.retain(|listener, _| failed.contains(listener));
        for listener in failed {
            self.0.entry(listener).or_insert(now);
        }

        let lasting = self.0.iter().filter(|(_, since)| now - **since >= REPORT_AFTER);
        lasting.map(|(listener, _)| listener.clone()).collect()
    }
}

pub(crate) async fn test_connections(storage: Arc<NodeStorage>) -> TaskResult {
    let mut failures = Failures::default();

    loop {
        storage.wait_until_enabled().await?;

        let failed = tasks::report(storage.probe_listeners().await).unwrap_or_default();
        let pause = if failed.is_empty() { INTERVAL } else { RETRY };
        *storage.faults.unreachable.lock() = failures.update(failed, Instant::now());
        tokio::time::sleep(pause).await;
    }
}

pub(crate) async fn test_bridge(storage: Arc<NodeStorage>) -> TaskResult {
    loop {
        storage.wait_until_enabled().await?;

        let started = Instant::now();
        while let Err(error) = storage.bridge.check().await {
            tracing::debug!("the bridge to Ceph does not respond: {error:#}");
            storage.faults.is_bridge_silent.store(started.elapsed() >= BRIDGE_SILENCE_MAX, Ordering::Relaxed);
            tokio::time::sleep(RETRY).await;
        }

        storage.faults.is_bridge_silent.store(false, Ordering::Relaxed);
        tokio::time::sleep(INTERVAL).await;
    }
}

impl NodeStorage {
    /// Returns those that fail. A node without a daemon or a volume needs none, and may be on another network.
    async fn probe_listeners(&self) -> Result<BTreeSet<Listener>> {
        let spec = self.spec()?;
        if !spec.has_daemon_on(&self.node) && self.attachments()?.is_empty() {
            return Ok(BTreeSet::new());
        }

        let addresses = self.faults.addresses.lock().clone();
        let monitors = spec.monitors.iter().map(|monitor| (&monitor.daemon.node, Role::Monitor, monitor.address));
        let osds = addresses.iter().map(|(node, address)| (node, Role::Osd, *address));

        let mut probes = Vec::new();
        for (node, role, address) in monitors.chain(osds) {
            probes.push(async move {
                let is_reached = path::reaches(address, role, Duration::from_millis(TIMEOUT_MS)).await;
                (!is_reached).then(|| Listener { node: node.clone(), role })
            });
        }
        Ok(join_all(probes).await.into_iter().flatten().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_is_reported_while_its_failures_last() {
        let start = Instant::now();
        let mut failures = Failures::default();

        for (second, fails, is_reported) in
            [(0, true, false), (5, false, false), (7, true, false), (13, true, true), (14, false, false)]
        {
            let failed = BTreeSet::from_iter(fails.then(|| Listener { node: "a".into(), role: Role::Monitor }));
            let reported = failures.update(failed, start + Duration::from_secs(second));
            assert_eq!(!reported.is_empty(), is_reported, "at {second} s");
        }
    }
}
