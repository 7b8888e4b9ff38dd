//! Scheduler throughput benchmark: `cargo run --release -p skiff-scheduler --example place -- [NODES [PODS [MIX]]]`.
//! The default is 5,000 nodes, 100,000 pods and every mix in turn.
//!
//! All pods are pending at once and are placed in rounds of 256, as in the server. Each round is followed by one batch
//! of changes that shows the pods bound. It measures the CPU time of one thread, so other load on the machine does not
//! affect the result. Memory is the RSS growth beyond the view. With several mixes it can read too low, because freed
//! memory is reused.

use skiff_json::{Value, json};
use skiff_scheduler::{Decision, Scheduler};
use skiff_view::{Key, Resource, View};
use std::time::{Duration, Instant};

const ROUND: usize = 256;

/// Builds the pod with the given index.
type Mix = fn(usize) -> Value;

const MIXES: [(&str, Mix); 7] = [
    ("identical", identical),
    ("spread", spread),
    ("apart", apart),
    ("near", near),
    ("many", many),
    ("different", different),
    ("alone", alone),
];

fn main() {
    let mut arguments = std::env::args().skip(1);
    let mut number = |default: usize| arguments.next().and_then(|a| a.parse().ok()).unwrap_or(default);
    let (nodes, pods) = (number(5_000), number(100_000));
    let only = arguments.next();
    println!("{nodes} nodes, {pods} pods, rounds of {ROUND}");
    println!(
        "{:<10} {:>9} {:>9} {:>12} {:>12} {:>10} {:>8}",
        "mix", "placed", "first ms", "decisions/s", "news/s", "MB", "p99 ms"
    );
    for (name, make) in MIXES.iter().filter(|(name, _)| only.as_ref().is_none_or(|o| o == name)) {
        measure(name, *make, nodes, pods);
    }
}

fn measure(name: &str, make: Mix, nodes: usize, pods: usize) {
    let mut view = View::default();
    let (of_nodes, of_pods) = (Resource::new("", "v1", "nodes"), Resource::new("", "v1", "pods"));
    for node in (0..nodes).map(node) {
        let key = Key::new("", node["metadata"]["name"].as_str().unwrap_or_default());
        apply(&mut view, &of_nodes, &key, &node);
    }
    let key = |i: usize| Key::new("default", format!("p{i:06}"));
    let object = |i: usize| {
        let mut pod = make(i);
        pod["metadata"]["name"] = json!(format!("p{i:06}"));
        pod["metadata"]["namespace"] = json!("default");
        pod["metadata"]["uid"] = json!(format!("00000000-0000-0000-0000-{i:012}"));
        pod["metadata"]["creationTimestamp"] = json!("2026-01-01T00:00:00Z");
        pod
    };
    (0..pods).for_each(|i| apply(&mut view, &of_pods, &key(i), &object(i)));
    let before_mb = resident_mb();
    let mut scheduler = Scheduler::default();
    let begun = on_cpu();
    scheduler.reset(&view);
    let first = on_cpu() - begun;
    let (mut bound, mut placing) = (Vec::new(), Duration::ZERO);
    loop {
        let begun = on_cpu();
        let decided = scheduler.place(Duration::ZERO, ROUND, &mut || 0);
        placing += on_cpu() - begun;
        if decided.is_empty() {
            break;
        }
        bound.extend(decided.into_iter().filter_map(|d| match d {
            Decision::Bind { pod, node, .. } => Some((pod, node)),
            _ => None,
        }));
    }
    let grown_mb = resident_mb() - before_mb;
    let p99_ms = one_by_one(&view);
    let mut hearing = Duration::ZERO;
    for round in bound.chunks(ROUND) {
        let changes: Vec<_> = round
            .iter()
            .filter_map(|(key, node)| {
                let mut pod = object(key.name[1..].parse().ok()?);
                pod["spec"]["nodeName"] = json!(node);
                view.apply(&of_pods, key, Some(pod.to_string().as_bytes())).ok()
            })
            .collect();
        let begun = on_cpu();
        scheduler.update(&view, &changes);
        hearing += on_cpu() - begun;
    }
    println!(
        "{name:<10} {:>9} {:>9} {:>12.0} {:>12.0} {:>10.0} {p99_ms:>8.3}",
        bound.len(),
        first.as_millis(),
        pods as f64 / placing.as_secs_f64(),
        bound.len() as f64 / hearing.as_secs_f64(),
        grown_mb
    );
}

/// The 99th percentile latency of one decision in its own round, in wall-clock milliseconds.
fn one_by_one(view: &View) -> f64 {
    let mut scheduler = Scheduler::default();
    scheduler.reset(view);
    let decide = || {
        let begun = Instant::now();
        scheduler.place(Duration::ZERO, 1, &mut || 0).first().map(|_| begun.elapsed())
    };
    let mut took: Vec<Duration> = std::iter::from_fn(decide).collect();
    took.sort_unstable();
    took.get(took.len() * 99 / 100).map_or(0.0, |time| time.as_secs_f64() * 1000.0)
}

fn apply(view: &mut View, resource: &Resource, key: &Key, object: &Value) {
    if let Err(e) = view.apply(resource, key, Some(object.to_string().as_bytes())) {
        eprintln!("{key} cannot be read, this is a mistake of this program: {e}");
    }
}

/// This thread's CPU time (`schedstat` of proc(5), in nanoseconds).
fn on_cpu() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    Duration::from_nanos(text.split_whitespace().next().and_then(|n| n.parse().ok()).unwrap_or(0))
}

/// This process's resident memory in megabytes (`VmRSS` of proc(5)).
fn resident_mb() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:")).unwrap_or("0 kB");
    line.split_whitespace().next().and_then(|n| n.parse::<f64>().ok()).unwrap_or(0.0) / 1024.0
}

fn node(i: usize) -> Value {
    let name = format!("node-{i:05}");
    json!({"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name, "kubernetes.io/os": "linux",
            "topology.kubernetes.io/zone": format!("zone-{}", i % 3), "rack": format!("rack-{}", i / 40)}},
        "status": {"allocatable": {"cpu": "32", "memory": "128Gi", "ephemeral-storage": "500Gi", "pods": "110"}}})
}

fn pod(app: &str, spec: Value) -> Value {
    let mut pod = json!({"metadata": {"labels": {"app": app, "pod-template-hash": app},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": app, "uid": app, "controller": true}]},
        "spec": {"schedulerName": "default-scheduler", "containers": [{"name": "c", "image": "i",
            "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}}}],
            "tolerations": [{"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300}]},
        "status": {"phase": "Pending"}});
    spec.as_object().into_iter().flatten().for_each(|(k, v)| pod["spec"][k] = v.clone());
    pod
}

/// Ten Deployments.
fn identical(i: usize) -> Value {
    pod(&format!("a{}", i % 10), json!({}))
}

/// Ten Deployments, spread over zones by a hard and over hosts by a soft constraint.
fn spread(i: usize) -> Value {
    let app = format!("a{}", i % 10);
    let over = |key: &str, when: &str| {
        json!({"maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": when,
        "labelSelector": {"matchLabels": {"app": app}}})
    };
    let both = [over("topology.kubernetes.io/zone", "DoNotSchedule"), over("kubernetes.io/hostname", "ScheduleAnyway")];
    pod(&app, json!({"topologySpreadConstraints": both}))
}

/// 25 Deployments with required anti-affinity per host.
fn apart(i: usize) -> Value {
    let app = format!("a{}", i % 25);
    let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": app}}});
    pod(&app, json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}))
}

/// 100 Deployments with required affinity by zone and preferred affinity by rack.
fn near(i: usize) -> Value {
    let app = format!("a{}", i % 100);
    let term = |key: &str| json!({"topologyKey": key, "labelSelector": {"matchLabels": {"app": app}}});
    pod(
        &app,
        json!({"affinity": {"podAffinity": {
        "requiredDuringSchedulingIgnoredDuringExecution": [term("topology.kubernetes.io/zone")],
        "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "podAffinityTerm": term("rack")}]}}}),
    )
}

/// 1,000 Deployments with interleaved pods.
fn many(i: usize) -> Value {
    pod(&format!("a{}", i % 1000), json!({}))
}

/// Every pod is different.
fn different(i: usize) -> Value {
    let mut pod = pod(&format!("a{i}"), json!({}));
    let requests = json!({"cpu": format!("{}m", 50 + i % 499), "memory": format!("{}Mi", 64 + i % 997)});
    pod["spec"]["containers"][0]["resources"]["requests"] = requests;
    pod
}

/// Every pod is different and has anti-affinity to its own app.
fn alone(i: usize) -> Value {
    let app = format!("a{i}");
    let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": app}}});
    pod(&app, json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}))
}
