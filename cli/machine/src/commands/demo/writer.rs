//! Background API writer for `skiff demo`, which records acknowledged writes to verify that none is lost.

use crate::local_cluster::LocalCluster;
use parking_lot::Mutex;
use skiff_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// A write that the API acknowledged.
#[derive(Clone)]
pub struct AckedWrite {
    pub name: String,
    pub started_at: Instant,
    pub acknowledged: Instant,
}

/// Writes objects back to back and records the acknowledged ones.
pub struct Writer {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<Mutex<Vec<AckedWrite>>>,
    task: tokio::task::JoinHandle<()>,
}

impl Writer {
    /// Writes ConfigMaps `PREFIX-0`, `PREFIX-1`, ... labelled `writer=PREFIX` to the default namespace, through any
    /// available server.
    pub fn start(cluster: &LocalCluster, prefix: &str) -> Writer {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged: Arc<Mutex<Vec<_>>> = Arc::default();

        let api = cluster.api.clone();
        let stopped = stop.clone();
        let writes = acknowledged.clone();
        let prefix = prefix.to_owned();
        let task = tokio::spawn(async move {
            let mut number = 0;
            while !stopped.load(Ordering::Relaxed) {
                let name = format!("{prefix}-{number}");
                number += 1;
                let started_at = Instant::now();
                let object = json!({
                    "apiVersion": "v1", "kind": "ConfigMap",
                    "metadata": {"name": name, "labels": {"writer": prefix}}, "data": {"n": name},
                });

                let write = api.post("/api/v1/namespaces/default/configmaps", &object);
                match tokio::time::timeout(Duration::from_secs(5), write).await {
                    Ok(Ok(_)) => writes.lock().push(AckedWrite { name, started_at, acknowledged: Instant::now() }),
                    _ => tokio::time::sleep(Duration::from_millis(5)).await,
                }
            }
        });
        Writer { stop, acknowledged, task }
    }

    pub fn acknowledged(&self) -> Vec<AckedWrite> {
        self.acknowledged.lock().clone()
    }

    /// Returns when the first write started after `moment` was acknowledged. Earlier writes may have committed before
    /// `moment`.
    pub async fn next_after(&self, moment: Instant, timeout: Duration) -> anyhow::Result<Instant> {
        loop {
            if let Some(write) = self.acknowledged().iter().find(|write| write.started_at > moment) {
                return Ok(write.acknowledged);
            }
            anyhow::ensure!(moment.elapsed() < timeout, "no write was acknowledged within {} s", timeout.as_secs());
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    /// Stops writing and returns all acknowledged writes.
    pub async fn finish(self) -> anyhow::Result<Vec<AckedWrite>> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await?;
        Ok(self.acknowledged.lock().clone())
    }
}
