//! Disconnects a node, and measures how long its pods take to serve elsewhere.

use super::predict::Row;
use crate::whatif::{WhatIf, set_pods};
use anyhow::{Context as _, ensure};
use skiff_client::kinds::{Node, NodeExt as _, Pod};
use skiff_client::{Api, Selector};
use skiff_reconcile::serving::{self, Ports};
use skiff_routes::node::{DRILL, Drill};
use skiff_view::View;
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

    let mut view = WhatIf::load_with_workloads(api).await?.view;
    let before: Vec<_> = rows.iter().map(|row| Before::of(&view, row)).collect();
    let mut pods = api.all::<Pod>().watch(&Selector::ALL);
    pods.changed().await?;

    let response = api.request_stream(&DRILL.at(node), &Drill { seconds }).await;
    drop(response.context("requesting that the node disconnect")?);

    let begun = Instant::now();
    let mut measured: Vec<Option<Duration>> = vec![None; rows.len()];
    let mut failure = None;
    let record = |pods: &[Pod]| {
        failure = set_pods(&mut view, pods).err();

        for ((row, before), recovery_time) in rows.iter().zip(&before).zip(&mut measured) {
            // Recovered once as many pods serve elsewhere as served in total before.
            let elsewhere = view.pods_of(&row.owner).filter(|(_, pod)| pod.node.as_deref() != Some(node));
            let serving = elsewhere.filter(|(_, pod)| serving::serves_on(&view, pod, &before.ports)).count();
            if recovery_time.is_none() && serving >= before.serving {
                *recovery_time = Some(begun.elapsed());
            }
        }
        failure.is_some()
    };
    pods.until(Duration::from_secs(seconds), record).await?;
    failure.map_or(Ok(()), Err)?;

    let has_recovered = nodes.watch_one(node).until(RECOVERY_TIMEOUT, |nodes| nodes.iter().any(Node::is_ready)).await?;
    ensure!(has_recovered, "node {node} is not Ready {RECOVERY_TIMEOUT:?} after the drill");
    Ok(measured)
}

/// The ports of a row's pod, and the number of its owner's pods that serve.
struct Before {
    ports: Ports,
    serving: usize,
}

impl Before {
    fn of(view: &View, row: &Row) -> Before {
        let ports = view.pods.get(&row.pod).map(|pod| serving::ports(view, pod)).unwrap_or_default();
        let serving = view.pods_of(&row.owner).filter(|(_, pod)| serving::serves_on(view, pod, &ports)).count();
        Before { ports, serving }
    }
}
