//! Seeded property test: processing a pod spec takes bounded memory, however often it references large objects.

use crate::desired::DesiredState;
use crate::life::fit::Footprint;
use crate::probes::check::ProbeCheck;
use crate::spec::env::environment;
use crate::spec::fields::DownwardContext;
use crate::spec::resources::NodeCapacity;
use crate::spec::translate::{ContainerInputs, PodPaths};
use crate::steps::volume_files::render;
use crate::storage::projection::Sources;
use crate::storage::{etc_files, mount_points};
use crate::traits::EnsuredImage;
use crate::volumes::{VolumeRoots, resolve_all};
use k8s_openapi::api::core::v1::Pod;
use skiff_json::{Value, json};
use skiff_test_support::Random;
use skiff_volumes::KubeletDir;
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// The budget for projected files, plus headroom.
const PEAK_BYTES_MAX: isize = 80 << 20;

thread_local! {
    /// Bytes that this thread has allocated since the measurement started, and their peak.
    static ALLOCATED: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn count(bytes: isize) {
    let (now, peak) = ALLOCATED.get();
    ALLOCATED.set((now + bytes, peak.max(now + bytes)));
}

// SAFETY: every request goes to the system's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-(layout.size() as isize));
        // SAFETY: the caller upholds the same contract.
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Zero, a few or many items of one kind.
fn list(random: &mut Random, kinds: &[&dyn Fn(usize) -> Value]) -> Vec<Value> {
    (0..random.choose(&[0, 1, 26, 300])).map(random.choose(kinds)).collect()
}

fn pod(random: &mut Random) -> Pod {
    let big = json!({"name": "big", "key": "key"});
    let mut env = list(
        random,
        &[
            &|n| json!({"name": format!("V{}", n + 1), "value": format!("ab$(V{n})$(V{n})")}),
            &|_| json!({"name": "V0", "value": "a$(V0)$(V0)"}),
            &|n| json!({"name": format!("V{n}"), "valueFrom": {"configMapKeyRef": big}}),
            &|n| json!({"name": format!("V{n}"), "valueFrom": {"fieldRef": {"fieldPath": "metadata.annotations['a']"}}}),
            &|n| json!({"name": format!("V{n}"), "value": "$($$é".repeat(500)}),
        ],
    );
    env.extend([
        json!({"name": "BIG", "valueFrom": {"configMapKeyRef": big}}),
        json!({"name": "L", "value": "l".repeat(400_000)}),
    ]);
    let env_from =
        list(random, &[&|n| json!({"prefix": format!("P{n}"), "configMapRef": {"name": "big"}}), &|_| json!({})]);
    let args = list(random, &[&|_| json!("$(BIG)"), &|_| json!("$(L)".repeat(9)), &|_| json!("$(")]);
    let mounts = list(
        random,
        &[
            &|n| json!({"name": "v", "mountPath": format!("/{n}"), "subPathExpr": "$(BIG)"}),
            &|n| json!({"name": "v", "mountPath": "/a".repeat(n + 1)}),
        ],
    );
    let items = |n: usize| json!([{"path": n.to_string(), "fieldRef": {"fieldPath": "metadata.annotations"}}]);
    let sources = list(
        random,
        &[
            &|n| json!({"configMap": {"name": "big", "items": [{"key": "key", "path": n.to_string()}]}}),
            &|n| json!({"downwardAPI": {"items": [{"path": n.to_string(), "fieldRef": {"fieldPath": "metadata.annotations['a']"}}]}}),
            &|n| json!({"downwardAPI": {"items": if n == 0 { items(n) } else { json!([]) }}}),
        ],
    );
    let mut volumes = list(random, &[&|n| json!({"name": format!("v{n}"), "configMap": {"name": "big"}})]);
    volumes.push(json!({"name": "v", "projected": {"sources": sources}}));
    let amount = random.choose(&["0", "1", "-1", "9223372036854775807", "1e100", "junk"]);
    let container = json!({"name": "c", "command": ["sh"], "args": args, "env": env, "envFrom": env_from, "volumeMounts": mounts,
        "readinessProbe": {"exec": {"command": args}}, "resources": {"limits": {"cpu": amount, "memory": amount}}});
    let spec = json!({"containers": [container], "volumes": volumes, "hostnameOverride": "é".repeat(random.choose(&[0, 32, 999]))});
    skiff_json::from_value(
        json!({"metadata": {"namespace": "n", "annotations": {"a": "a".repeat(250_000)}}, "spec": spec}),
    )
    .unwrap()
}

/// Runs the agent's steps that precede container start. Returns whether the container would start.
fn translate(pod: &Pod, desired: &DesiredState) -> bool {
    let (situation, node, tokens) = (DownwardContext::default(), NodeCapacity::default(), BTreeMap::new());
    let kubelet = KubeletDir("/k".into());
    let at = VolumeRoots {
        var_log: &crate::volumes::var_log::VarLog::Host("/l".into()),
        own: Path::new("/o"),
        persistent: Path::new("/k"),
        kubelet: &kubelet,
        node: "n",
        volumes: &desired.volumes,
    };
    let (volumes, container) = (resolve_all(pod, at).unwrap(), &pod.spec.as_ref().unwrap().containers[0]);
    drop((Footprint::of(pod), mount_points::by_volume(pod), etc_files::hostname(pod, "n")));
    drop(ProbeCheck::from_probe(container.readiness_probe.as_ref().unwrap(), container));
    drop(render(&Sources { pod, desired, situation: &situation, node, tokens: &tokens }, &volumes));
    let Ok(env) = environment(pod, container, desired, &situation, node) else { return false };
    let config = skiff_runtime::ImageConfig::default();
    let image = EnsuredImage { id: String::new(), image_ref: String::new(), config, present: true, size_bytes: 0 };
    let paths = PodPaths::default();
    ContainerInputs {
        pod,
        container,
        attempt: 0,
        image: &image,
        env: &env,
        volumes: &volumes,
        paths: &paths,
        node,
        seccomp_default: false,
    }
    .spec()
    .is_ok()
}

#[test]
fn odd_and_huge_specs_take_bounded_memory() {
    let mut desired = DesiredState::default();
    let map = skiff_json::from_value(json!({"data": {"key": "x".repeat(1_000_000)}})).unwrap();
    desired.config_maps.insert(("n".into(), "big".into()), Arc::new(map));
    let mut outcomes = [0; 2];
    for seed in 0..if std::env::var_os("SKIFF_LONG").is_some() { 5000 } else { 60 } {
        let pod = pod(&mut Random::new(seed));
        ALLOCATED.set((0, 0));
        outcomes[usize::from(translate(&pod, &desired))] += 1;
        let (_, peak) = ALLOCATED.get();
        assert!(peak < PEAK_BYTES_MAX, "seed {seed}: {peak} bytes");
    }
    assert!(outcomes.iter().all(|count| *count > 5), "rejected and accepted: {outcomes:?}");
}
