//! Pod density benchmark on one node: churn rate, idle overhead, exec latency and PVC lifecycle.

use super::cluster;
use super::containers::{BUSYBOX, IMAGE, Meter, image};
use super::idle::{cpu_time, pss_kib};
use super::samples::{ResultTable, Samples};
use crate::json::items;
use anyhow::{Context as _, bail, ensure};
use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use http_body_util::BodyExt as _;
use skiff_client::Api;
use skiff_json::{Value, json};
use skiff_machine::local_cluster::LocalCluster;
use skiff_runtime::ImageStore;
use std::ops::Range;
use std::time::{Duration, Instant};

const PODS: &str = "/api/v1/namespaces/default/pods";
const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const TIMEOUT: Duration = Duration::from_secs(120);
/// A node has only this many pod IPs; further pods use the host network.
const PODS_WITH_IP: usize = 250;
const CLIENTS: usize = 8;
/// The settling time and the measurement window for an idle agent.
const REST: [Duration; 2] = [Duration::from_secs(11), Duration::from_secs(10)];

/// Imports [`IMAGE`] into the cluster, and leaves no file in its directory.
pub async fn import_image(cluster: &LocalCluster) -> anyhow::Result<()> {
    let dir = cluster.dir.join("image");
    let archive = cluster.dir.join("image.tar");
    let store = ImageStore::open(&dir, &[])?;

    image(&store)?;
    store.export(IMAGE, std::fs::File::create(&archive)?)?;
    cluster.api.put_image(&archive).await?;

    std::fs::remove_file(archive)?;
    Ok(std::fs::remove_dir_all(dir)?)
}

/// `max_pods` is the final number of pods; a tenth of them are created and deleted at a time.
pub async fn measure(max_pods: usize, is_brief: bool, table: &mut ResultTable) -> anyhow::Result<()> {
    let cluster = cluster("pods", 1, 1).await?;
    let api = &cluster.api;
    let batch_size = max_pods.div_ceil(10);
    import_image(&cluster).await?;

    let agent = cluster.host.status()?.nodes.into_iter().find(|node| node.name == "a1").and_then(|node| node.pid);
    let agent = cluster.host.outer_pid(agent.context("the agent is not running")?)?;

    run(api, 0..batch_size, pod).await?;
    if !is_brief {
        table.once(&format!("agent with {batch_size} idle pods: PSS, share of a core"), idle(agent).await?);
        table.times("exec of `true`, on a new connection", &execs(api, batch_size).await?);
    }
    remove(api, PODS).await?;

    let start = Instant::now();
    let meter = Meter::start()?;
    for _ in 0..5 {
        run(api, 0..batch_size, pod).await?;
        remove(api, PODS).await?;
    }

    let rate = (5 * batch_size) as f64 / start.elapsed().as_secs_f64();
    table.once(
        &format!("pods created, Running with network, and deleted: 5 times {batch_size}"),
        format!("{rate:.0} a second"),
    );
    table.figure("churn_per_s", rate);
    meter.report(table, "... for each", "churn", 5 * batch_size)?;

    if is_brief {
        return cluster.host.shutdown();
    }

    table.once(
        &format!("{batch_size} PVCs created, bound, mounted and deleted"),
        format!("{:.1?}", claims(api, batch_size).await?),
    );

    let start = Instant::now();
    run(api, 0..max_pods, pod).await?;
    table.once(
        &format!("{max_pods} pods Running ({} with an address)", max_pods.min(PODS_WITH_IP)),
        format!("{:.1?}", start.elapsed()),
    );

    let mb_per_pod = |kib: u64| kib as f64 * 1024.0 / 1e6 / max_pods as f64;
    table.once(
        "... PSS for each: helper + agent",
        format!("{:.2} + {:.2} MB", mb_per_pod(helpers_kib(&cluster)?), mb_per_pod(pss_kib(agent)?)),
    );

    remove(api, PODS).await?;
    cluster.host.shutdown()
}

/// Builds a pod that is already bound to a node and exits on SIGTERM.
fn pod(n: usize) -> Value {
    let command = [BUSYBOX, "sh", "-c", "trap exit TERM; /bin/busybox sleep 9999 & wait"];
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": format!("p{n}")}, "spec": {
        "nodeName": "a1", "hostNetwork": n >= PODS_WITH_IP, "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "c", "image": IMAGE, "command": command}]}})
}

async fn claims(api: &Api, count: usize) -> anyhow::Result<Duration> {
    let claim = |n| {
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": format!("p{n}")},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}}})
    };
    let pod_with_claim = |n| {
        let mut pod = pod(n);
        pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": format!("p{n}")}}]);
        pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
        pod
    };

    let start = Instant::now();
    create(api, CLAIMS, 0..count, claim).await?;
    run(api, 0..count, pod_with_claim).await?;

    remove(api, PODS).await?;
    remove(api, CLAIMS).await?;
    until_none(api, "/api/v1/persistentvolumes").await?;
    Ok(start.elapsed())
}

async fn create(api: &Api, path: &str, numbers: Range<usize>, object: fn(usize) -> Value) -> anyhow::Result<()> {
    let client = async |first: usize| {
        let mut connection = api.open_connection().await?;
        for n in numbers.clone().skip(first).step_by(CLIENTS) {
            connection.fetch("POST", path, "application/json", object(n).to_string().into()).await?;
        }
        anyhow::Ok(())
    };

    try_join_all((0..CLIENTS).map(client)).await.map(drop)
}

/// Creates pods, and watches until all are Running.
async fn run(api: &Api, numbers: Range<usize>, pod: fn(usize) -> Value) -> anyhow::Result<()> {
    let mut watch =
        api.stream(&format!("{PODS}?watch=true&fieldSelector=status.phase%3DRunning"), "application/json").await?;

    let mut missing = numbers.len();
    let mut pending = Vec::new();
    let all_running = async {
        while missing > 0 {
            let frame = tokio::time::timeout(TIMEOUT, watch.frame()).await.ok().flatten();
            pending.extend(
                frame.with_context(|| format!("{missing} pods are not Running"))??.into_data().unwrap_or_default(),
            );
            while let Some(end) = pending.iter().position(|byte| *byte == b'\n') {
                missing -= usize::from(pending.drain(..=end).as_slice().starts_with(br#"{"type":"ADDED""#));
            }
        }
        Ok(())
    };

    tokio::try_join!(create(api, PODS, numbers, pod), all_running).map(drop)
}

/// Deletes a collection and waits. A pod object disappears only after its node has cleaned up.
async fn remove(api: &Api, path: &str) -> anyhow::Result<()> {
    api.delete(path, &json!({})).await?;
    until_none(api, path).await
}

async fn until_none(api: &Api, path: &str) -> anyhow::Result<()> {
    let start = Instant::now();
    let mut connection = api.open_connection().await?;
    while items(&connection.call("GET", &format!("{path}?limit=1"), "", Default::default()).await?).next().is_some() {
        ensure!(start.elapsed() < TIMEOUT, "some of {path} were not deleted");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

async fn idle(agent: i32) -> anyhow::Result<String> {
    tokio::time::sleep(REST[0]).await;
    let before = cpu_time(agent)?;
    tokio::time::sleep(REST[1]).await;

    let share = 100.0 * cpu_time(agent)?.saturating_sub(before).div_duration_f64(REST[1]);
    Ok(format!("{:.1} MB, {share:.2} %", pss_kib(agent)? as f64 * 1024.0 / 1e6))
}

async fn execs(api: &Api, pods: usize) -> anyhow::Result<Samples> {
    let mut samples = Samples::default();
    for n in 0..pods {
        let path = format!("{PODS}/p{n}/exec?stdout=true&command={BUSYBOX}&command=true");
        let start = Instant::now();
        let mut socket = api.websocket(&path, "v5.channel.k8s.io").await?;

        loop {
            match &socket.next().await.context("an exec ended without a status")??.into_data()[..] {
                [3, status @ ..] if skiff_json::from_slice::<Value>(status)?["status"] == "Success" => break,
                [3, status @ ..] => bail!("an exec failed: {}", String::from_utf8_lossy(status)),
                _ => {}
            }
        }
        samples.add(start.elapsed());
    }

    Ok(samples)
}

fn helpers_kib(cluster: &LocalCluster) -> anyhow::Result<u64> {
    let command = format!("skiff-pod\0{}/", cluster.dir.display());
    let is_helper = |pid: &i32| {
        std::fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|cmdline| cmdline.starts_with(&command))
    };

    let pids = std::fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(is_helper).map(pss_kib).sum()
}
