//! Disconnects a node, and measures how long its pods take to serve elsewhere.

use super::predict::Row;
use crate::serving::serving_pods;
use anyhow::{Context as _, ensure};
use skiff_client::kinds::{Node, NodeExt as _, Pod, PodExt as _};
use skiff_client::{Api, Selector};
use skiff_routes::node::{DRILL, Drill};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

/// How long a node may take to become Ready after the drill.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a drill may last.
pub const SECONDS: RangeInclusive<u64> = 5..=600;

/// Disconnects the node, and returns each row's recovery time once the node is Ready again. The agent ends the drill
/// on its own timer, so a caller that exits early leaves nothing behind.
pub async fn measure(api: &Api, node: &str, rows: &[Row], seconds: u64) -> anyhow::Result<Vec<Option<Duration>>> {
    let nodes = api.all::<Node>();
    ensure!(Node::is_ready(&nodes.get(node).await?), "node {node} is not Ready: cannot run a drill");

    let mut pods = api.all::<Pod>().watch(&Selector::ALL);
    let initial = pods.changed().await?;
    let before: Vec<_> = rows.iter().map(|row| serving(initial, row, node)).collect();
    let response = api.request_stream(&DRILL.at(node), &Drill { seconds }).await;
    drop(response.context("requesting that the node disconnect")?);

    let begun = Instant::now();
    let mut measured: Vec<Option<Duration>> = vec![None; rows.len()];
    let record = |pods: &[Pod]| {
        for ((row, before), recovery_time) in rows.iter().zip(&before).zip(&mut measured) {
            // Recovered once as many pods serve elsewhere as served in total before.
            if recovery_time.is_none() && before.here + before.elsewhere <= serving(pods, row, node).elsewhere {
                *recovery_time = Some(begun.elapsed());
            }
        }
        false
    };
    pods.until(Duration::from_secs(seconds), record).await?;

    let has_recovered = nodes.watch_one(node).until(RECOVERY_TIMEOUT, |nodes| nodes.iter().any(Node::is_ready)).await?;
    ensure!(has_recovered, "node {node} is not Ready {RECOVERY_TIMEOUT:?} after the drill");
    Ok(measured)
}

/// The numbers of ready pods with one owner.
struct Serving {
    here: usize,
    elsewhere: usize,
}

fn serving(pods: &[Pod], row: &Row, node: &str) -> Serving {
    let here = serving_pods(pods, &row.owner).filter(|pod| pod.node_name() == Some(node)).count();
    Serving { here, elsewhere: serving_pods(pods, &row.owner).count() - here }
}
