//! Benchmark of LIST cost by query type, with thousands of pods in one server and no network.
//!
//! Run `cargo run --release -p skiff-apiserver --example lists [PODS]` (default 5,000, with a hundred per app). Each
//! line covers several rounds and shows the best time, the mean process CPU time per list and the object count.
//! "walked" is the same query at an exact revision, which scans every object.

use axum::body::Body;
use axum::http::Request;
use http_body_util::BodyExt as _;
use skiff_api::kinds;
use skiff_apiserver::{ApiServer, Config, TokenSigner, UserInfo};
use skiff_json::{Value, json};
use skiff_store::Store;
use std::sync::Arc;
use std::time::{Duration, Instant};

const OF_AN_APP: usize = 100;
const ROUNDS: usize = 200;
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let pods = std::env::args().nth(1).map_or(Ok(5_000), |text| text.parse::<usize>())?;
    let mut config = Config::new(Arc::new(TokenSigner::generate("https://kubernetes.default.svc")));
    config.controllers = false;
    let server = ApiServer::new(config, Store::in_memory().await, Arc::new(skiff_apiserver::node::NoNodes))?;
    server.ready().await;
    let admin = UserInfo::new("admin", ["system:masters"]);
    let client = server.client(admin.clone());
    let refused = |status: skiff_api::Status| anyhow::anyhow!(status.message);
    let kind = |plural| kinds::by_resource("", "v1", plural).ok_or_else(|| anyhow::anyhow!("no {plural}"));
    let account = json!({"metadata": {"name": "default"}});
    client.create(&*kind("serviceaccounts")?, "default", account).await.map_err(refused)?;
    let kind = kind("pods")?;
    let begun = Instant::now();
    for n in 0..pods {
        client.create(&kind, "default", pod(n)).await.map_err(refused)?;
    }
    println!("{pods} pods made in {:.1} s", begun.elapsed().as_secs_f64());
    let exact = format!("resourceVersion={}&resourceVersionMatch=Exact", server.store().revision());
    println!("{:<44} {:>8} {:>8} {:>8}", "", "ms", "CPU ms", "objects");
    for query in [
        "labelSelector=app%3Da1".to_owned(),
        "labelSelector=app%3Da1&limit=500".to_owned(),
        format!("labelSelector=app%3Da1&{exact}"),
        "labelSelector=app+in+(a1,a2)".to_owned(),
        format!("labelSelector=app+in+(a1,a2)&{exact}"),
        "fieldSelector=spec.nodeName%3Dn1".to_owned(),
        format!("fieldSelector=spec.nodeName%3Dn1&{exact}"),
        "fieldSelector=metadata.name%3Dp7".to_owned(),
        String::new(),
        // The first request of a Go informer.
        PROTOBUF.to_owned(),
    ] {
        let (mut best, mut found, used_before) = (Duration::MAX, 0, used());
        for _ in 0..ROUNDS {
            let is_protobuf = query == PROTOBUF;
            let uri = format!("/api/v1/namespaces/default/pods?{}", if is_protobuf { "" } else { &query });
            let request = Request::get(uri).header("accept", if is_protobuf { PROTOBUF } else { "application/json" });
            let begun = Instant::now();
            let answer = server.handle(request.body(Body::empty())?, Some(&admin), "127.0.0.1").await;
            let body = answer.into_body().collect().await?.to_bytes();
            best = best.min(begun.elapsed());
            if is_protobuf {
                found = pods;
            } else if found == 0 {
                found = skiff_json::from_slice::<Value>(&body)?["items"].as_array().map_or(0, Vec::len);
            }
        }
        let cpu = (used() - used_before) / ROUNDS as u32;
        let what = query.replace("%3D", "=").replace(&exact, "walked");
        println!("{what:<44} {:>8.3} {:>8.3} {found:>8}", best.as_secs_f64() * 1e3, cpu.as_secs_f64() * 1e3);
    }
    Ok(())
}

fn pod(n: usize) -> Value {
    json!({"metadata": {"name": format!("p{n}"), "labels": {"app": format!("a{}", n / OF_AN_APP), "tier": "web", "pod-template-hash": "5d59d67564"}},
        "spec": {"nodeName": format!("n{}", n % 50), "containers": [{"name": "c", "image": "nginx:1.27", "ports": [{"containerPort": 80}],
            "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}}, "env": [{"name": "A", "value": "b"}],
            "readinessProbe": {"httpGet": {"path": "/", "port": 80}}}]}})
}

/// CPU time of this process so far.
fn used() -> Duration {
    let tasks = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let each = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("schedstat")).ok());
    Duration::from_nanos(each.filter_map(|text| text.split(' ').next()?.parse::<u64>().ok()).sum())
}
