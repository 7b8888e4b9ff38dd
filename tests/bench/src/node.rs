//! Node loss benchmark: time from killing an agent and cutting its link until its endpoints are withdrawn, other nodes
//! apply that, and its pods run elsewhere. Each round kills the node with the most pods and then restores it.

use super::cluster;
use super::samples::{ResultTable, Samples};
use crate::json::{is_ready, items};
use nix::sys::signal::Signal;
use skiff_client::kinds::PodExt as _;
use skiff_json::json;
use skiff_local::Direction;
use skiff_machine::commands::demo::client::DemoClient;
use skiff_machine::demo_image;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(60);
const REPLICAS: usize = 6;

pub async fn measure(runs: usize, table: &mut ResultTable) -> anyhow::Result<()> {
    let cluster = cluster("node", 3, 3).await?;
    let demo = DemoClient::new(&cluster);
    let host = &cluster.host;

    demo_image::upload(&cluster.api).await?;
    demo.apply(include_str!("../../../manifests/demo/web.yaml")).await?;
    demo.patch_deployment(json!({"spec": {"replicas": REPLICAS}})).await?;

    let all_pods_ready = || async { Ok(demo.ready_web().await?.len() == REPLICAS) };
    let mut withdrawn = Samples::default();
    let mut propagated = Samples::default();
    let mut replaced = Samples::default();
    let mut rejoined = Samples::default();
    for _ in 0..runs {
        demo.until("all pods are Ready", TIMEOUT, all_pods_ready).await?;
        let victim = fullest(&demo).await?;

        let lost_at = Instant::now();
        host.kill(&victim, Signal::SIGKILL)?;
        host.cut(&victim, Direction::Both)?;

        let withdrawal_revision = AtomicU64::new(0);
        let is_withdrawn = || async {
            let (nodes, revision) = demo.endpoint_nodes().await?;
            withdrawal_revision.store(revision, Ordering::Relaxed);
            Ok(!nodes.contains(&victim))
        };
        demo.until("its endpoints are withdrawn", TIMEOUT, is_withdrawn).await?;
        withdrawn.add(lost_at.elapsed());

        let is_applied = || async { demo.all_have_applied(withdrawal_revision.load(Ordering::Relaxed), &victim).await };
        demo.until("the other nodes have applied the change", TIMEOUT, is_applied).await?;
        propagated.add(lost_at.elapsed());

        let is_replaced = || async {
            let pods = demo.ready_web().await?;
            Ok(pods.iter().filter(|pod| pod.node_name() != Some(&victim)).count() == REPLICAS)
        };
        demo.until("replacements are Ready", TIMEOUT, is_replaced).await?;
        replaced.add(lost_at.elapsed());

        let restored_at = Instant::now();
        host.heal(&victim)?;
        host.restart(&victim)?;
        let is_adopted = || async {
            let nodes = demo.api.get("/api/v1/nodes").await?;
            let all_nodes_ready = items(&nodes).filter(|node| is_ready(node)).count() == 3;
            Ok(all_nodes_ready && demo.pods("app=web").await?.len() == REPLICAS)
        };
        demo.until("the node is back and the surplus pods are gone", TIMEOUT, is_adopted).await?;
        rejoined.add(restored_at.elapsed());
    }

    table.times("node lost to endpoints withdrawn", &withdrawn);
    table.times("node lost to the other nodes' rules", &propagated);
    table.times("node lost to replacements Ready", &replaced);
    table.times("node back to adopted", &rejoined);

    cluster.host.shutdown()
}

/// Returns the node that runs the most `web` pods.
async fn fullest(demo: &DemoClient<'_>) -> anyhow::Result<String> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for pod in demo.ready_web().await? {
        *counts.entry(pod.node_name().unwrap_or_default().to_owned()).or_default() += 1;
    }

    let fullest = counts.into_iter().max_by_key(|(_, count)| *count);
    fullest.map(|(node, _)| node).ok_or_else(|| anyhow::anyhow!("no pod of web is Ready"))
}
