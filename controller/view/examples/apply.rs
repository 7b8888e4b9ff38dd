//! Benchmark of updating and reading the view (the in-memory cluster cache): `cargo run --release -p skiff-view
//! --example apply`.
//!
//! For 5,000 and 100,000 pods it prints the microseconds per pod to parse the JSON, fill the view, update a status
//! (singly and in batches of 64, with a snapshot held, as the median) and iterate over all pods, and the kB of memory
//! per pod.

use skiff_view::{Key, Resource, View};
use std::hint::black_box;
use std::time::{Duration, Instant};

const NODES: usize = 50;
const BATCH: usize = 64;

fn key(n: usize) -> Key {
    Key::new(format!("team-{}", n % 20), format!("web-7c9d8b6f5-{n:06}"))
}

/// A stored pod of about 1.5 kB.
fn pod(n: usize, version: u64) -> Vec<u8> {
    let Key { namespace, name } = key(n);
    let set = n / 10;
    skiff_json::json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "name": name, "namespace": namespace, "uid": format!("5f1c2d3e-0000-4000-8000-{n:012}"),
            "resourceVersion": version.to_string(), "creationTimestamp": "2026-01-01T00:00:00Z",
            "labels": {"app": format!("web-{set}"), "pod-template-hash": "7c9d8b6f5"},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": format!("web-{set}"),
                "uid": format!("6f1c2d3e-0000-4000-8000-{set:012}"), "controller": true, "blockOwnerDeletion": true}],
            "managedFields": [{"manager": "kube-controller-manager", "operation": "Update", "apiVersion": "v1",
                "time": "2026-01-01T00:00:00Z", "fieldsType": "FieldsV1", "fieldsV1": {"f:metadata": {"f:labels": {}}}}],
        },
        "spec": {"nodeName": format!("node-{}", n % NODES), "serviceAccountName": "default", "restartPolicy": "Always",
            "containers": [{"name": "web", "image": "registry.example/web:1", "ports": [{"containerPort": 80}],
                "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}}, "env": [{"name": "A", "value": "b"}]}],
            "tolerations": [{"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300}]},
        "status": {"phase": "Running", "podIP": format!("10.42.{}.{}", n % NODES, n % 250),
            "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"}],
            "containerStatuses": [{"name": "web", "ready": true, "restartCount": version % 3, "image": "web:1", "imageID": "sha256:0"}]},
    })
    .to_string()
    .into_bytes()
}

/// Microseconds per item.
fn each(took: Duration, count: usize) -> f64 {
    took.as_secs_f64() * 1e6 / count as f64
}

fn main() {
    let pods = Resource::new("", "v1", "pods");
    println!("{:>8} {:>8} {:>8} {:>8} {:>8} {:>8} {:>8}", "pods", "parse", "fill", "single", "batched", "walk", "kB");
    for count in [5_000, 100_000] {
        let objects: Vec<_> = (0..count).map(|n| (key(n), pod(n, 1))).collect();
        let begun = Instant::now();
        for (_, json) in &objects {
            let _ = black_box(skiff_json::from_slice::<k8s_openapi::api::core::v1::Pod>(json));
        }
        let parse = each(begun.elapsed(), count);
        let (mut view, before) = (View::default(), resident_kb());
        let begun = Instant::now();
        for (key, json) in &objects {
            if let Err(e) = view.apply(&pods, key, Some(json)) {
                panic!("{key}: {e}");
            }
        }
        let fill = each(begun.elapsed(), count);
        let kept = (resident_kb() - before) / count as f64;
        let mut change = |batch: usize| {
            let changes: Vec<_> = (0..batch * 200).map(|n| n * 7919 % count).map(|n| (key(n), pod(n, 2))).collect();
            let mut times = Vec::new();
            for batch in changes.chunks(batch) {
                let begun = Instant::now();
                let held = snapshot(&view);
                for (key, json) in batch {
                    let _ = black_box(view.apply(&pods, key, Some(json)));
                }
                drop(black_box(held));
                times.push(begun.elapsed());
            }
            times.sort();
            each(times[times.len() / 2], batch)
        };
        let (single, batched) = (change(1), change(BATCH));
        let begun = Instant::now();
        let ready = view.pods.values().filter(|p| p.is_ready()).count();
        let walk = each(begun.elapsed(), black_box(ready));
        println!("{count:>8} {parse:>8.2} {fill:>8.2} {single:>8.2} {batched:>8.2} {walk:>8.3} {kept:>8.1}");
    }
}

/// This process's resident memory in kB.
fn resident_kb() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next()?.parse().ok()).unwrap_or(0.0)
}

/// The snapshot that a reader holds while the next batch is applied.
fn snapshot(view: &View) -> View {
    view.clone()
}
