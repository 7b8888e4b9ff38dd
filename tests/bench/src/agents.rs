//! Deployment benchmark on real agents: time until all pods are bound and Running, while the agents start them on the
//! same cores.

use super::cluster;
use super::containers::{BUSYBOX, IMAGE};
use super::idle::cpu_time;
use super::pods::import_image;
use super::samples::ResultTable;
use anyhow::{Context as _, ensure};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use skiff_client::Api;
use skiff_json::{Value, json};
use std::time::{Duration, Instant};

const APPS: &str = "/apis/apps/v1/namespaces/default";
/// The longest time without an event.
const TIMEOUT: Duration = Duration::from_secs(120);
/// A node's capacity, less the pod that fetches the image.
const PODS_PER_NODE: usize = 109;
const BOUND: &str = "spec.nodeName!%3D";
const RUNNING: &str = "status.phase%3DRunning";

pub async fn measure(nodes: usize, pods: usize, table: &mut ResultTable) -> anyhow::Result<()> {
    let max_pods = nodes.saturating_mul(PODS_PER_NODE);
    ensure!((1..=max_pods).contains(&pods), "{nodes} agents can run 1 to {max_pods} pods, not {pods}");

    let cluster = cluster("agents", 1, nodes).await?;
    let api = &cluster.api;
    import_image(&cluster).await?;

    let fetch_watch = watch(api, "fetch", RUNNING).await?;
    api.post(&format!("{APPS}/daemonsets"), &workload("DaemonSet", "fetch")).await?;
    until_added(fetch_watch, nodes).await.context("waiting for every node to fetch the image")?;

    let server = cluster.host.status()?.nodes.into_iter().find(|node| node.name == "s1").and_then(|node| node.pid);
    let server = cluster.host.outer_pid(server.context("the server is not running")?)?;

    let mut deployment = workload("Deployment", "many");
    deployment["spec"]["replicas"] = pods.into();
    let bound = watch(api, "many", BOUND).await?;
    let running = watch(api, "many", RUNNING).await?;

    let start = Instant::now();
    let cpu_before = cpu_time(server)?;
    api.post(&format!("{APPS}/deployments"), &deployment).await?;
    let until_stage = async |watch, stage: &str| {
        until_added(watch, pods).await.with_context(|| format!("waiting for all pods to be {stage}"))?;
        let cpu_ms = (cpu_time(server)? - cpu_before).as_secs_f64() * 1000.0 / pods as f64;
        anyhow::Ok((start.elapsed().as_secs_f64(), cpu_ms))
    };
    let (bound, running) = tokio::try_join!(until_stage(bound, "bound"), until_stage(running, "Running"))?;

    for (stage, (seconds, cpu_ms)) in [("bound", bound), ("Running", running)] {
        let measured = format!("{seconds:.2} s, {cpu_ms:.2} ms of server CPU each");
        table.once(&format!("{pods} pods {stage} on {nodes} agents"), measured);
    }
    table.figure("bound_s", bound.0);
    table.figure("server_cpu_ms", bound.1);

    cluster.host.shutdown()
}

fn workload(kind: &str, name: &str) -> Value {
    let container = json!({"name": "c", "image": IMAGE, "command": [BUSYBOX, "sleep", "9999"]});
    json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": {
        "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}}, "spec": {"containers": [container]}}}})
}

async fn watch(api: &Api, app: &str, fields: &str) -> anyhow::Result<Incoming> {
    let path = format!("/api/v1/namespaces/default/pods?watch=true&labelSelector=app%3D{app}&fieldSelector={fields}");
    Ok(api.stream(&path, "application/json").await?)
}

/// Reads a watch until `missing` pods have entered its selection.
async fn until_added(mut watch: Incoming, mut missing: usize) -> anyhow::Result<()> {
    let mut pending = Vec::new();
    while missing > 0 {
        let frame = tokio::time::timeout(TIMEOUT, watch.frame()).await.ok().flatten();
        pending.extend(frame.with_context(|| format!("{missing} pods are missing"))??.into_data().unwrap_or_default());

        let complete = pending.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let lines = pending[..complete].split(|byte| *byte == b'\n');
        missing = missing.saturating_sub(lines.filter(|line| line.starts_with(br#"{"type":"ADDED""#)).count());
        pending.drain(..complete);
    }
    Ok(())
}
