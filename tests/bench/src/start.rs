//! Pod start benchmark: time from the create request until a watcher sees each startup stage. Pods start one at a time,
//! on nodes that have the image.

use super::cluster;
use super::containers::Meter;
use super::samples::{ResultTable, Samples};
use crate::json::is_ready;
use anyhow::{Context as _, bail};
use http_body_util::BodyExt as _;
use skiff_client::Api;
use skiff_json::{Value, json};
use skiff_machine::demo_image;
use std::time::{Duration, Instant};

const PODS: &str = "/api/v1/namespaces/default/pods";
const TIMEOUT: Duration = Duration::from_secs(30);
const NODES: [&str; 2] = ["a1", "a2"];

/// A stage's name and a test of whether a pod has reached it.
type Stage = (&'static str, fn(&Value) -> bool);

/// The stages of pod startup in order, as seen by a watch.
const STAGES: [Stage; 4] = [
    ("bound to a node", |pod| pod["spec"]["nodeName"].is_string()),
    ("pod IP assigned", |pod| pod["status"]["podIP"].is_string()),
    ("Running", |pod| pod["status"]["phase"] == "Running"),
    ("Ready", is_ready),
];

pub async fn measure(runs: usize, table: &mut ResultTable) -> anyhow::Result<()> {
    let cluster = cluster("start", 1, NODES.len()).await?;
    let api = &cluster.api;
    demo_image::upload(api).await?;

    // Every node fetches the image once.
    for node in NODES {
        start(api, &format!("first-{node}"), Some(node)).await?;
    }

    let mut acknowledged = Samples::default();
    let mut stages: [Samples; STAGES.len()] = Default::default();
    let meter = Meter::start()?;
    for n in 0..runs {
        let latencies = start(api, &format!("pod-{n}"), None).await?;
        acknowledged.add(latencies.acknowledged);
        for (samples, latency) in stages.iter_mut().zip(latencies.stages) {
            samples.add(latency);
        }
    }

    meter.report(table, "pod: started and deleted", "start", runs)?;
    table.times("pod: POST acknowledged", &acknowledged);
    for ((name, _), samples) in STAGES.iter().zip(&stages) {
        table.times(&format!("pod: POST sent to {name}"), samples);
    }

    cluster.host.shutdown()
}

/// Latencies measured from sending the request.
struct StartLatencies {
    acknowledged: Duration,
    stages: [Duration; STAGES.len()],
}

/// Creates a pod, watches it until it is Ready, and removes it again.
async fn start(api: &Api, name: &str, node: Option<&str>) -> anyhow::Result<StartLatencies> {
    let list = api.get(&format!("{PODS}?limit=1")).await?;
    let revision = list["metadata"]["resourceVersion"].as_str().context("a list without a revision")?;
    let path = format!("{PODS}?watch=true&resourceVersion={revision}&fieldSelector=metadata.name%3D{name}");
    let watch = api.stream(&path, "application/json").await?;

    let mut pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {
            "terminationGracePeriodSeconds": 1,
            "containers": [{"name": "web", "image": demo_image::NAME, "args": ["web"]}],
        },
    });
    if let Some(node) = node {
        pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": node});
    }

    let sent_at = Instant::now();
    let ready = tokio::time::timeout(TIMEOUT, until_ready(watch, sent_at));
    let post = async {
        api.post(PODS, &pod).await?;
        anyhow::Ok(sent_at.elapsed())
    };
    let (acknowledged, ready) = tokio::join!(post, ready);
    let acknowledged = acknowledged?;
    let stages = ready.with_context(|| format!("the pod {name} is not Ready after {} s", TIMEOUT.as_secs()))??;

    api.delete(&format!("{PODS}/{name}"), &json!({})).await?;
    Ok(StartLatencies { acknowledged, stages })
}

/// Reads the watch until the pod has reached every stage.
async fn until_ready(mut watch: hyper::body::Incoming, sent_at: Instant) -> anyhow::Result<[Duration; STAGES.len()]> {
    let mut reached = [None; STAGES.len()];
    let mut pending = Vec::new();

    while let Some(frame) = watch.frame().await {
        let Ok(data) = frame.context("reading the watch")?.into_data() else { continue };
        let elapsed = sent_at.elapsed();
        pending.extend_from_slice(&data);

        while let Some(end) = pending.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = pending.drain(..=end).collect();
            let event: Value = skiff_json::from_slice(&line).context("an event of the watch is not JSON")?;
            for (stage, (_, is_reached)) in reached.iter_mut().zip(STAGES) {
                if stage.is_none() && is_reached(&event["object"]) {
                    *stage = Some(elapsed);
                }
            }
        }

        if reached.iter().all(Option::is_some) {
            return Ok(reached.map(Option::unwrap_or_default));
        }
    }

    bail!("the watch ended before the pod was Ready")
}
