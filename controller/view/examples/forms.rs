//! Benchmark of a pod's time and memory cost in each representation: a JSON value, the full upstream type, raw bytes,
//! and the compact form in the cluster cache.
//!
//! `cargo run --release -p skiff-view --example forms`. It reports the best of several rounds over 2,000 distinct pods.
//! Memory is the live allocated bytes.

use k8s_openapi::api::core::v1::Pod;
use skiff_json::{Value, json};
use skiff_view::{Key, Resource, View};
use std::alloc::{GlobalAlloc, Layout, System};
use std::hint::black_box;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const PODS: usize = 2_000;
const ROUNDS: usize = 7;

/// An allocator that counts live bytes.
struct Counting;

static HELD: AtomicUsize = AtomicUsize::new(0);

// SAFETY: every call is forwarded unchanged to the system allocator, and the counter does not affect it.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        HELD.fetch_add(layout.size(), Ordering::Relaxed);
        // SAFETY: as above.
        unsafe { System.alloc(layout) }
    }
    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        HELD.fetch_sub(layout.size(), Ordering::Relaxed);
        // SAFETY: as above.
        unsafe { System.dealloc(at, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn main() {
    let pods: Vec<Vec<u8>> = (0..PODS).map(|n| pod(n).to_string().into_bytes()).collect();
    println!("{:<44} {:>10} {:>12}", format!("a pod of {} bytes", pods[0].len()), "µs", "bytes held");
    measure("bytes, copied", &pods, each(|json| json.to_vec().into_boxed_slice()));
    measure("a JSON value", &pods, each(|json| skiff_json::from_slice::<Value>(json).ok()));
    measure("upstream's type", &pods, each(|json| skiff_json::from_slice::<Pod>(json).ok().map(Box::new)));
    measure("in the view, with all its indexes", &pods, view);
    let alone: Vec<Vec<u8>> = (0..PODS).map(|n| unique_pod(n).to_string().into_bytes()).collect();
    measure("the same, where no two have a template", &alone, view);
}

fn view(pods: &[Vec<u8>]) -> View {
    let (mut view, resource) = (View::default(), Resource::new("", "v1", "pods"));
    for (n, json) in pods.iter().enumerate() {
        drop(black_box(view.apply(&resource, &Key::new("default", name(n)), Some(json))));
    }
    view
}

fn each<T>(read: impl Fn(&[u8]) -> T) -> impl Fn(&[Vec<u8>]) -> Vec<T> {
    move |pods| pods.iter().map(|json| read(json)).collect()
}

fn measure<T>(what: &str, pods: &[Vec<u8>], hold: impl Fn(&[Vec<u8>]) -> T) {
    let (mut best, mut held) = (Duration::MAX, 0);
    for _ in 0..ROUNDS {
        let (before, begun) = (HELD.load(Ordering::Relaxed), Instant::now());
        let all = hold(pods);
        best = best.min(begun.elapsed());
        held = HELD.load(Ordering::Relaxed) - before;
        black_box(all);
    }
    println!("{what:<44} {:>10.2} {:>12}", best.as_secs_f64() * 1e6 / pods.len() as f64, held / pods.len());
}

fn name(n: usize) -> String {
    format!("web-5d59d67564-{n:05}")
}

/// A typical running pod of a Deployment.
fn pod(n: usize) -> Value {
    let time = "2026-01-01T00:00:00Z";
    let condition = |name: &str| json!({"type": name, "status": "True", "observedGeneration": 1, "lastProbeTime": null, "lastTransitionTime": time});
    let conditions =
        ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"].map(condition);
    let toleration =
        |key: &str| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300});
    json!({
        "kind": "Pod", "apiVersion": "v1",
        "metadata": {"name": name(n), "generateName": "web-5d59d67564-", "namespace": "default", "uid": format!("4a61da66-7a58-4632-82ff-{n:012}"),
            "resourceVersion": n.to_string(), "generation": 1, "creationTimestamp": time, "labels": {"app": "web", "tier": "front", "pod-template-hash": "5d59d67564"},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web-5d59d67564", "uid": "4a61da66-7a58-4632-82ff-5863f8025b37", "controller": true, "blockOwnerDeletion": true}]},
        "spec": {"nodeName": format!("n{}", n % 50), "restartPolicy": "Always", "terminationGracePeriodSeconds": 30, "dnsPolicy": "ClusterFirst", "serviceAccountName": "default", "serviceAccount": "default",
            "securityContext": {}, "schedulerName": "default-scheduler", "priority": 0, "enableServiceLinks": true, "preemptionPolicy": "PreemptLowerPriority",
            "tolerations": [toleration("node.kubernetes.io/not-ready"), toleration("node.kubernetes.io/unreachable")],
            "volumes": [{"name": "kube-api-access-abcde", "projected": {"defaultMode": 420, "sources": [{"serviceAccountToken": {"expirationSeconds": 3607, "path": "token"}},
                {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}}, {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}}]}}]}}],
            "containers": [{"name": "web", "image": "nginx:1.27", "ports": [{"name": "http", "containerPort": 80, "protocol": "TCP"}], "env": [{"name": "A", "value": "b"}],
                "resources": {"limits": {"memory": "128Mi"}, "requests": {"cpu": "100m", "memory": "64Mi"}}, "imagePullPolicy": "IfNotPresent", "terminationMessagePath": "/dev/termination-log",
                "terminationMessagePolicy": "File", "volumeMounts": [{"name": "kube-api-access-abcde", "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount", "readOnly": true}],
                "readinessProbe": {"httpGet": {"path": "/", "port": 80, "scheme": "HTTP"}, "timeoutSeconds": 1, "periodSeconds": 10, "successThreshold": 1, "failureThreshold": 3}}]},
        "status": {"phase": "Running", "observedGeneration": 1, "hostIP": "10.0.0.1", "podIP": format!("10.42.0.{}", n % 250), "podIPs": [{"ip": format!("10.42.0.{}", n % 250)}], "startTime": time, "qosClass": "Burstable",
            "conditions": conditions,
            "containerStatuses": [{"name": "web", "image": "nginx:1.27", "imageID": "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef", "containerID": format!("skiff://{n:064}"),
                "ready": true, "started": true, "restartCount": 0, "lastState": {}, "state": {"running": {"startedAt": time}}}]}
    })
}

/// A pod that shares nothing with others but its node.
fn unique_pod(n: usize) -> Value {
    let mut pod = pod(n);
    let meta = &mut pod["metadata"];
    (meta["labels"]["app"], meta["labels"]["pod-template-hash"]) =
        (format!("web-{n}").into(), format!("{n:010}").into());
    meta["ownerReferences"][0]["uid"] = format!("4a61da66-7a58-4632-82ff-5863{n:08}").into();
    pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] = format!("{n}m").into();
    pod
}
