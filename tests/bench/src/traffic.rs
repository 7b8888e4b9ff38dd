//! Request loss benchmark: 2,000 requests a second to one Service, each on a new connection, during repeated rollouts,
//! scaling, node drains and leader failures.

use super::cluster;
use super::samples::ResultTable;
use nix::sys::signal::Signal;
use skiff_client::kinds::{PodExt as _, ResourceExt as _};
use skiff_json::json;
use skiff_machine::commands::demo::client::{DemoClient, now_ms};
use skiff_machine::commands::demo::traffic::{CLIENTS, between};
use skiff_machine::demo_image;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(90);
/// Polling interval. Servers have CPU priority over pods, so polling at the demo's rate would starve the pods on two
/// cores.
const PAUSE: Duration = Duration::from_millis(150);
/// The node to drain; no client runs on it.
const DRAINED: &str = "a3";

pub async fn measure(requests: usize, table: &mut ResultTable) -> anyhow::Result<()> {
    let cluster = cluster("traffic", 3, 3).await?;
    let demo = DemoClient { pause: PAUSE, ..DemoClient::new(&cluster) };

    demo_image::upload(&cluster.api).await?;
    demo.apply(include_str!("../../../manifests/demo/web.yaml")).await?;
    settled(&demo, 3).await?;

    let service = demo.api.get("/api/v1/namespaces/default/services/web").await?;
    let clients = include_str!("../../../manifests/demo/clients.yaml")
        .replace("web.default.svc.cluster.local", service["spec"]["clusterIP"].as_str().unwrap_or_default())
        .replace(r#""100""#, r#""1000", "--timeout-ms", "5000""#);
    demo.apply(&clients).await?;
    for client in CLIENTS {
        demo.until("the client is running", TIMEOUT, || async { Ok(demo.pod(client).await?.is_ready()) }).await?;
    }

    let start_ms = now_ms();
    let start = Instant::now();
    let mut rounds = 0;
    let traffic = loop {
        rounds += 1;
        round(&demo, rounds).await?;
        let traffic = between(&demo, start_ms, now_ms()).await?;
        outln!("    round {rounds}: {} succeeded, {} failed {:?}", traffic.ok, traffic.failed, traffic.errors);
        if traffic.ok + traffic.failed >= requests as u64 {
            break traffic;
        }
    };

    let rate = traffic.ok as f64 / start.elapsed().as_secs_f64();
    table.once(&format!("requests served in {rounds} rounds"), format!("{}, {rate:.0}/s", traffic.ok));
    table.once("requests failed", traffic.failed.to_string());
    table.once("slowest request", format!("{} ms", traffic.slowest_ms));

    cluster.host.shutdown()
}

async fn round(demo: &DemoClient<'_>, number: usize) -> anyhow::Result<()> {
    let template = json!({"metadata": {"annotations": {"round": number.to_string()}}});
    let leader = demo.cluster.leader().await?;
    demo.patch_deployment(json!({"spec": {"replicas": 6, "template": template}})).await?;
    demo.until("a new pod is Ready", TIMEOUT, || async { Ok(demo.ready_web().await?.len() > 3) }).await?;

    demo.cluster.host.kill(&leader, Signal::SIGKILL)?;
    settled(demo, 6).await?;
    demo.cluster.host.restart(&leader)?;
    demo.until("the old leader is serving again", TIMEOUT, || async {
        demo.cluster.has(&leader, skiff_types::keys::LEADER_LEASE)
    })
    .await?;

    cordon(demo, true).await?;
    for pod in demo.ready_web().await?.iter().filter(|pod| pod.node_name() == Some(DRAINED)) {
        let name = pod.name();
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
        demo.api.post(&format!("/api/v1/namespaces/default/pods/{name}/eviction"), &eviction).await?;
    }
    settled(demo, 6).await?;
    cordon(demo, false).await?;

    demo.patch_deployment(json!({"spec": {"replicas": 3}})).await?;
    settled(demo, 3).await
}

async fn cordon(demo: &DemoClient<'_>, is_unschedulable: bool) -> anyhow::Result<()> {
    let patch = json!({"spec": {"unschedulable": is_unschedulable}});
    demo.api.patch(&format!("/api/v1/nodes/{DRAINED}"), "application/merge-patch+json", &patch).await?;
    Ok(())
}

/// Waits until exactly `replicas` pods exist, all updated and available.
async fn settled(demo: &DemoClient<'_>, replicas: usize) -> anyhow::Result<()> {
    let is_settled = || async {
        Ok(demo.is_rolled_out(replicas.try_into()?).await?
            && demo.ready_web().await?.len() == replicas
            && demo.pods("app=web").await?.len() == replicas)
    };
    demo.until(&format!("{replicas} pods are available"), TIMEOUT, is_settled).await.map(drop)
}
