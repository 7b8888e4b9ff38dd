//! Disconnects a node, and measures how long its pods take to serve elsewhere.

use super::predict::Row;
use crate::objects::{is_owned_by, is_ready, items};
use crate::polling::Poller;
use anyhow::{Context as _, ensure};
use skiff_client::Api;
use skiff_json::Value;
use std::ops::RangeInclusive;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a node may take to become Ready after the drill.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a drill may last.
pub const SECONDS: RangeInclusive<u64> = 5..=600;

/// Disconnects the node, and returns each row's recovery time once the node is Ready again. The agent ends the drill
/// on its own timer, so a caller that exits early leaves nothing behind.
pub async fn measure(api: &Api, node: &str, rows: &[Row], seconds: u64) -> anyhow::Result<Vec<Option<Duration>>> {
    let path = format!("/api/v1/nodes/{node}");
    ensure!(is_ready(&api.get(&path).await?), "node {node} is not Ready: cannot run a drill");

    let before = serving(api, rows, node).await?;
    api.post(&format!("{path}/proxy/drill?seconds={seconds}"), &Value::Null)
        .await
        .context("requesting that the node disconnect")?;

    let duration = Duration::from_secs(seconds);
    let drill = Poller::new(POLL_INTERVAL, duration);
    let mut measured: Vec<Option<Duration>> = vec![None; rows.len()];
    while !drill.has_expired() {
        let current = serving(api, rows, node).await?;
        for (index, recovery_time) in measured.iter_mut().enumerate() {
            // Recovered once as many pods serve elsewhere as served in total before.
            if recovery_time.is_none() && before[index].here + before[index].elsewhere <= current[index].elsewhere {
                *recovery_time = Some(drill.elapsed());
            }
        }
        drill.pause().await;
    }

    let recovery = drill.with_timeout(duration + RECOVERY_TIMEOUT);
    let has_recovered = recovery.until(|| async { Ok(is_ready(&api.get(&path).await?)) }).await?;
    ensure!(has_recovered, "node {node} is not Ready {RECOVERY_TIMEOUT:?} after the drill");
    Ok(measured)
}

/// The numbers of ready pods with one owner.
struct Serving {
    here: usize,
    elsewhere: usize,
}

async fn serving(api: &Api, rows: &[Row], node: &str) -> anyhow::Result<Vec<Serving>> {
    let pods = api.get("/api/v1/pods").await?;
    let count = |row: &Row| {
        let ready: Vec<_> = items(&pods).filter(|pod| is_owned_by(pod, &row.owner) && is_ready(pod)).collect();
        let here = ready.iter().filter(|pod| pod["spec"]["nodeName"] == node).count();
        Serving { here, elsewhere: ready.len() - here }
    };
    Ok(rows.iter().map(count).collect())
}
