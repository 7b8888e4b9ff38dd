//! Reports the volumes of this node that complete no I/O. Ceph may be healthy while only this node does not reach it.

use crate::node::NodeStorage;
use anyhow::Result;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_storage::observed::Role;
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
        let message = if stalled.is_empty() { None } else { Some(storage.explain_stall(&stalled)) };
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

    fn explain_stall(&self, volumes: &[String]) -> String {
        let listeners = self.faults.unreachable.lock();
        let osds = listeners.iter().filter(|listener| listener.role == Role::Osd);
        let unreached: Vec<_> = osds.map(|listener| listener.node.as_str()).collect();

        let peers = if unreached.is_empty() { "the storage machines".into() } else { unreached.join(" and ") };
        format!(
            "reads or writes of {} do not complete; check that it reaches ports {} to {} of {peers}, or drain it",
            volumes.join(", "),
            OSD_PORTS.start(),
            OSD_PORTS.end(),
        )
    }
}
