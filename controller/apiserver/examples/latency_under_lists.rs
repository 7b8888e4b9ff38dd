//! Benchmark of GET latency while another client runs hundreds of concurrent LIST requests, over TLS and HTTP/2.
//!
//! Run `cargo run --release -p skiff-apiserver --example latency_under_lists [PODS] [AT_ONCE]` (defaults: 5,000 and
//! 400). The clients use separate threads, so that only server and OS scheduling are measured. "lists" is the number
//! completed during one GET, and memory is the peak of the process.

#[path = "../tests/support/mod.rs"]
mod support;

use axum::body::Body;
use http::Request;
use http_body_util::BodyExt as _;
use hyper::client::conn::http2::SendRequest;
use skiff_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use support::Cluster;
use support::wire::h2;
use tokio::runtime::{Builder, Runtime};

const GETS: usize = 100;
const STREAMS: usize = 100;
const PODS: &str = "/api/v1/namespaces/default/pods";

fn runtime() -> anyhow::Result<Runtime> {
    // Matches the runtime of `skiff server` (`skiff_daemon::process`).
    Ok(Builder::new_multi_thread().worker_threads(2).event_interval(5).enable_all().build()?)
}

/// Reads a response to the end and returns its size in bytes.
async fn get(sender: &SendRequest<Body>, path: &str) -> anyhow::Result<usize> {
    let request = Request::builder().uri(format!("https://localhost{path}")).body(Body::empty())?;
    let response = sender.clone().send_request(request).await?;
    anyhow::ensure!(response.status() == 200, "{path}: {}", response.status());
    let (mut body, mut len) = (response.into_body(), 0);
    while let Some(frame) = body.frame().await {
        len += frame?.data_ref().map_or(0, |data| data.len());
    }
    Ok(len)
}

/// Gets one pod repeatedly. Prints the median and maximum latency, and the lists completed during the median request.
async fn gets(quiet: &SendRequest<Body>, completed: &AtomicUsize) -> anyhow::Result<()> {
    let mut took = Vec::new();
    for _ in 0..GETS {
        let (begun, before) = (Instant::now(), completed.load(Ordering::Relaxed));
        get(quiet, &format!("{PODS}/p7")).await?;
        took.push((begun.elapsed(), completed.load(Ordering::Relaxed) - before));
    }
    took.sort_unstable();
    let ms = |at: usize| took[at].0.as_secs_f64() * 1e3;
    println!(
        "  get: p50 {:.2} ms, p95 {:.2} ms, max {:.2} ms; lists: {}",
        ms(GETS / 2),
        ms(GETS * 95 / 100),
        ms(GETS - 1),
        took[GETS / 2].1
    );
    Ok(())
}

/// Lists all pods in a loop on many concurrent streams.
async fn noise(cluster: &Cluster, at_once: usize, completed: &Arc<AtomicUsize>) -> anyhow::Result<()> {
    let pair = cluster.user("noisy", None)?;
    for _ in 0..at_once.div_ceil(STREAMS) {
        let sender = h2(cluster, Some(&pair), None).await?;
        for _ in 0..STREAMS {
            let (sender, completed) = (sender.clone(), completed.clone());
            tokio::spawn(async move {
                // Throttled requests are retried.
                while !sender.is_closed() {
                    if get(&sender, PODS).await.is_ok() {
                        completed.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
    }
    while completed.load(Ordering::Relaxed) < at_once / 4 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

/// The peak memory of this process.
fn peak() -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    status
        .lines()
        .find(|line| line.starts_with("VmHWM"))
        .unwrap_or_default()
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

async fn fill(pods: usize) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start().await?;
    let subjects: Vec<_> = ["noisy", "quiet"]
        .map(|name| json!({"kind": "User", "apiGroup": "rbac.authorization.k8s.io", "name": name}))
        .into();
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"});
    let binding = json!({"metadata": {"name": "everything"}, "subjects": subjects, "roleRef": role});
    cluster.create("rbac.authorization.k8s.io", "clusterrolebindings", "", binding).await?;
    cluster.create("", "serviceaccounts", "default", json!({"metadata": {"name": "default"}})).await?;
    for n in 0..pods {
        let container = json!({"name": "c", "image": "nginx:1.27", "ports": [{"containerPort": 80}], "env": [{"name": "A", "value": "b"}]});
        let pod = json!({"metadata": {"name": format!("p{n}"), "labels": {"app": "web"}}, "spec": {"containers": [container]}});
        cluster.create("", "pods", "default", pod).await?;
    }
    Ok(cluster)
}

fn main() -> anyhow::Result<()> {
    let number = |at: usize, default: usize| std::env::args().nth(at).map_or(Ok(default), |text| text.parse());
    let (pods, at_once) = (number(1, 5000)?, number(2, 400)?);
    // Separate runtimes, so that the only shared task queue is the server's.
    let (server, noisy, quiet) = (runtime()?, runtime()?, runtime()?);
    let cluster = server.block_on(fill(pods))?;
    let completed = Arc::new(AtomicUsize::new(0));
    println!("{pods} pods; {}\nalone", peak());
    let sender = quiet.block_on(async { h2(&cluster, Some(&cluster.user("quiet", None)?), None).await })?;
    quiet.block_on(gets(&sender, &completed))?;
    let begun = Instant::now();
    let bytes = quiet.block_on(get(&sender, PODS))?;
    println!(
        "  a list: {:.1} ms, {:.1} MB\nbeside {at_once} lists",
        begun.elapsed().as_secs_f64() * 1e3,
        bytes as f64 / 1e6
    );
    noisy.block_on(noise(&cluster, at_once, &completed))?;
    let (begun, before) = (Instant::now(), completed.load(Ordering::Relaxed));
    quiet.block_on(gets(&sender, &completed))?;
    let rate = (completed.load(Ordering::Relaxed) - before) as f64 / begun.elapsed().as_secs_f64();
    println!("  {rate:.0} lists a second; {}", peak());
    noisy.shutdown_background();
    Ok(())
}
