//! Reports the volumes of this node that complete no I/O. Ceph may be healthy while only this node does not reach it.

use super::path;
use crate::node::NodeStorage;
use anyhow::Result;
use futures_util::future::join_all;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_storage::measured::TIMEOUT_MS;
use skiff_types::replicated::OSD_PORTS;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(5);
/// Longer than the stall from the loss or the exclusion of a storage machine.
const STALL_MAX: Duration = Duration::from_secs(20);

pub(crate) async fn watch_volumes(storage: Arc<NodeStorage>) -> TaskResult {
    loop {
        storage.wait_until_enabled().await?;

        let stalled = tasks::report(storage.stalled_volumes()).unwrap_or_default();
        let message = if stalled.is_empty() { None } else { Some(storage.explain_stall(&stalled).await) };
        *storage.faults.stall.lock() = message;
        tokio::time::sleep(INTERVAL).await;
    }
}

impl NodeStorage {
    fn stalled_volumes(&self) -> Result<Vec<String>> {
        let attachments = self.attachments()?;
        if attachments.is_empty() {
            return Ok(Vec::new());
        }

        let waits = self.faults.waits.lock().sample()?;
        let stalled = attachments.iter().filter(|attachment| waits.get(&attachment.image) >= Some(&STALL_MAX));
        Ok(stalled.map(|attachment| attachment.described().to_string()).collect())
    }

    async fn explain_stall(&self, volumes: &[String]) -> String {
        let monitors = self.spec().map(|spec| spec.monitors.clone()).unwrap_or_default();
        let probes = monitors.iter().map(async |monitor| {
            let is_reached = path::reaches(monitor.address, Duration::from_millis(TIMEOUT_MS)).await;
            (!is_reached).then_some(monitor.daemon.node.as_str())
        });
        let unreached: Vec<_> = join_all(probes).await.into_iter().flatten().collect();

        let peers = if unreached.is_empty() { "the storage machines".into() } else { unreached.join(" and ") };
        format!(
            "reads or writes of {} do not complete; check that it reaches ports {} to {} of {peers}, or drain it",
            volumes.join(", "),
            OSD_PORTS.start(),
            OSD_PORTS.end(),
        )
    }
}
