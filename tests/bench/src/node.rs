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
    let world = DemoClient::new(&cluster);
    let host = &cluster.host;
    demo_image::upload(&cluster.api).await?;
    world.apply(include_str!("../../../manifests/demo/web.yaml")).await?;
    world.patch_deployment(json!({"spec": {"replicas": REPLICAS}})).await?;
    let ready = || async { Ok(world.ready_web().await?.len() == REPLICAS) };
    let mut withdrawn = Samples::default();
    let mut followed = Samples::default();
    let mut replaced = Samples::default();
    let mut returned = Samples::default();
    for _ in 0..runs {
        world.until("all pods are Ready", TIMEOUT, ready).await?;
        let victim = fullest(&world).await?;
        let lost = Instant::now();
        host.kill(&victim, Signal::SIGKILL)?;
        host.cut(&victim, Direction::Both)?;
        let at = AtomicU64::new(0);
        let gone = || async {
            let (nodes, revision) = world.endpoint_nodes().await?;
            at.store(revision, Ordering::Relaxed);
            Ok(!nodes.contains(&victim))
        };
        world.until("its endpoints are withdrawn", TIMEOUT, gone).await?;
        withdrawn.add(lost.elapsed());
        let applied = || async { world.all_have_applied(at.load(Ordering::Relaxed), &victim).await };
        world.until("the other nodes have applied the change", TIMEOUT, applied).await?;
        followed.add(lost.elapsed());
        let elsewhere = || async {
            let pods = world.ready_web().await?;
            Ok(pods.iter().filter(|p| p.node_name() != Some(&victim)).count() == REPLICAS)
        };
        world.until("replacements are Ready", TIMEOUT, elsewhere).await?;
        replaced.add(lost.elapsed());
        let back = Instant::now();
        host.heal(&victim)?;
        host.restart(&victim)?;
        let adopted = || async {
            let nodes = world.api.get("/api/v1/nodes").await?;
            let all = items(&nodes).filter(|n| is_ready(n)).count() == 3;
            Ok(all && world.pods("app=web").await?.len() == REPLICAS)
        };
        world.until("the node is back and the surplus pods are gone", TIMEOUT, adopted).await?;
        returned.add(back.elapsed());
    }
    table.times("node lost to endpoints withdrawn", &withdrawn);
    table.times("node lost to the other nodes' rules", &followed);
    table.times("node lost to replacements Ready", &replaced);
    table.times("node back to adopted", &returned);
    cluster.host.shutdown()
}

/// Returns the node that runs the most `web` pods.
async fn fullest(world: &DemoClient<'_>) -> anyhow::Result<String> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for pod in world.ready_web().await? {
        *counts.entry(pod.node_name().unwrap_or_default().to_owned()).or_default() += 1;
    }
    let fullest = counts.into_iter().max_by_key(|(_, count)| *count);
    fullest.map(|(node, _)| node).ok_or_else(|| anyhow::anyhow!("no pod of web is Ready"))
}
