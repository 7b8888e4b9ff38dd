//! Reports the volumes of this node that complete no I/O. Ceph may be healthy while only this node does not reach it.

use crate::node::NodeStorage;
use anyhow::Result;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_storage::observed::Listener;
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
        let unreached: Vec<_> = self.faults.unreachable.lock().iter().map(Listener::to_string).collect();
        let next_step = if unreached.is_empty() {
            "it reaches the storage machines, so if other nodes' volumes work, its client may be hung: reboot it".into()
        } else {
            format!("check why it cannot connect to {}", unreached.join(", "))
        };
        format!("reads or writes of {} do not complete; {next_step}", volumes.join(", "))
    }
}
