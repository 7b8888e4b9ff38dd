//! Scheduler scenario tests: given nodes and pods, where the pods are placed.

use super::*;
use skiff_json::{Value, json};
use skiff_view::Resource;
use std::time::Duration;

mod claims;
mod devices;
mod lifecycle;
pub mod oracle;
mod preemption;
mod rules;
mod sequences;
mod snapshot;

fn node(name: &str, cpu: &str, extra: Value) -> Value {
    let mut node = json!({"metadata": {"name": name, "uid": name, "labels": {"kubernetes.io/hostname": name}},
        "spec": {}, "status": {"allocatable": {"cpu": cpu, "memory": "8Gi", "pods": "110"}}});
    if let Some(spec) = extra.as_object() {
        node["spec"] = json!(spec);
    }
    node
}

fn pod(name: &str, cpu: &str, spec: Value) -> Value {
    let mut pod = json!({"metadata": {"name": name, "namespace": "d", "uid": name, "labels": {"app": "a"},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "r", "controller": true}]},
        "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]}});
    for (key, value) in spec.as_object().into_iter().flatten() {
        pod["spec"][key] = value.clone();
    }
    pod
}

fn view(nodes: &[Value], pods: &[Value]) -> View {
    let mut view = View::default();
    for (resource, objects) in [("nodes", nodes), ("pods", pods)] {
        for object in objects {
            let meta = &object["metadata"];
            let key =
                Key::new(meta["namespace"].as_str().unwrap_or_default(), meta["name"].as_str().unwrap_or_default());
            view.apply(&Resource::new("", "v1", resource), &key, Some(object.to_string().as_bytes())).unwrap();
        }
    }
    view
}

/// Converts a pod to the view's form.
pub fn read(pod: &Value) -> Arc<skiff_view::Pod> {
    view(&[], std::slice::from_ref(pod)).pods.values().next().unwrap().clone()
}

/// Each pod's node, or its unschedulable message.
fn place(nodes: &[Value], pods: &[Value]) -> Vec<String> {
    let mut scheduler = Scheduler::default();
    scheduler.reset(&view(nodes, pods));
    let decisions = scheduler.place(Duration::ZERO, usize::MAX, &mut || 1);
    decisions
        .into_iter()
        .map(|d| match d {
            Decision::Bind { node, .. } => node,
            Decision::Unschedulable { message, .. } | Decision::Failed { message, .. } => message,
            Decision::Preempt { node, victims, .. } => {
                let victims: Vec<_> = victims.iter().map(|(pod, _)| pod.name.as_str()).collect();
                format!("{node} without {}", victims.join(" "))
            }
        })
        .collect()
}

fn three() -> [Value; 3] {
    ["n1", "n2", "n3"].map(|n| node(n, "4", json!({})))
}

#[test]
fn a_failed_report_is_repeated_with_backoff() {
    let mut scheduler = Scheduler::default();
    scheduler.reset(&view(&three(), &[pod("large", "5", json!({}))]));
    let mut now = Duration::ZERO;

    for expected_seconds in [0, 1, 3, 7, 15, 25, 35] {
        assert!(matches!(scheduler.place(now, usize::MAX, &mut || 1)[..], [Decision::Unschedulable { .. }]));
        scheduler.report_failed(&Key::new("d", "large"), "large");

        now = scheduler.next_due().unwrap();
        assert_eq!(now, Duration::from_secs(expected_seconds));
    }
}

#[test]
fn siblings_spread_over_the_nodes() {
    let pods: Vec<_> = (0..6).map(|i| pod(&format!("p{i}"), "100m", json!({}))).collect();
    assert_eq!(place(&three(), &pods), ["n1", "n2", "n3", "n1", "n2", "n3"]);
}

/// Pods of one owner without spread constraints are spread over nodes first, then over zones.
#[test]
fn siblings_spread_over_the_zones() {
    let zones = [("n1", "a"), ("n2", "a"), ("n3", "b"), ("n4", "b"), ("n5", "")];
    let nodes = zones.map(|(name, zone)| {
        let mut node = node(name, "4", json!({}));
        if !zone.is_empty() {
            node["metadata"]["labels"]["topology.kubernetes.io/zone"] = zone.into();
        }
        node
    });
    let pods = |spec: Value| -> Vec<_> { (0..4).map(|i| pod(&format!("p{i}"), "100m", spec.clone())).collect() };

    assert_eq!(place(&nodes[..4], &pods(json!({}))), ["n1", "n3", "n2", "n4"]);
    assert_eq!(
        place(&nodes, &pods(json!({}))),
        ["n1", "n3", "n5", "n2"],
        "a node without a zone is as good as an empty one"
    );

    let by_host = json!({"topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "kubernetes.io/hostname",
        "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": {"matchLabels": {"app": "a"}}}]});
    assert_eq!(place(&nodes[..4], &pods(by_host)), ["n1", "n2", "n3", "n4"], "the pod specifies its own constraints");
}

#[test]
fn prefers_node_that_has_the_image() {
    let check = |image: &str, megabytes: i64, expected: [&str; 2]| {
        let mut nodes = three();
        nodes[2]["status"]["images"] =
            json!([{"names": ["docker.io/library/nginx:latest"], "sizeBytes": megabytes << 20}]);
        let pods = ["p", "q"].map(|name| alone(name, "0", json!({"containers": [{"name": "c", "image": image}]})));

        assert_eq!(place(&nodes, &pods), expected, "{image} of {megabytes} MB");
        assert_eq!(place(&nodes, &pods[..1]), expected[..1], "{image} of {megabytes} MB, without an equal");
    };

    check("nginx", 70, ["n3", "n1"]);
    check("docker.io/nginx:latest", 70, ["n3", "n1"]);
    check("nginx:1", 70, ["n1", "n2"]);
    check("nginx", 2, ["n1", "n2"]);
}

/// Produces the diagrams in docs/reference/scheduling.md.
#[test]
fn strategies_match_the_documented_diagrams() {
    let nodes = ["n1", "n2", "n3", "n4"].map(|name| node(name, "8", json!({})));
    let running = [("n1", "4"), ("n2", "2"), ("n3", "6"), ("n4", "1")];
    let running = running.map(|(node, cpu)| alone(&format!("on-{node}"), cpu, json!({"nodeName": node})));
    let row = |scheduler: &str| {
        let new = (1..=5).map(|i| alone(&format!("p{i}"), "1", json!({"schedulerName": scheduler})));
        place(&nodes, &running.iter().cloned().chain(new).collect::<Vec<_>>()).join(" ")
    };

    assert_eq!(row(DEFAULT), "n4 n2 n4 n2 n4");
    assert_eq!(row(ROUND_ROBIN), "n1 n2 n3 n4 n1");
}

/// A pod without an owner.
fn alone(name: &str, cpu: &str, spec: Value) -> Value {
    let mut pod = pod(name, cpu, spec);
    pod["metadata"].as_object_mut().unwrap().shift_remove("ownerReferences");
    pod
}

#[test]
fn round_robin_cycles_and_random_follows_the_generator() {
    let robin: Vec<_> = (0..4).map(|i| pod(&format!("p{i}"), "1", json!({"schedulerName": ROUND_ROBIN}))).collect();
    assert_eq!(place(&three(), &robin), ["n1", "n2", "n3", "n1"]);

    let random: Vec<_> = (0..2).map(|i| pod(&format!("p{i}"), "1", json!({"schedulerName": RANDOM}))).collect();
    assert_eq!(place(&three(), &random), ["n2", "n2"]);
}

#[test]
fn a_node_under_pressure_is_the_last_resort_of_a_service() {
    let taint = json!({"key": "node.kubernetes.io/memory-pressure", "effect": "NoSchedule"});
    let closed = node("n1", "4", json!({"taints": [taint]}));
    let mut short = closed.clone();
    short["metadata"]["annotations"] = json!({skiff_objects::taints::ADMITS_UNDER_PRESSURE: "true"});
    let rejection = "0/1 nodes are available: 1 node(s) had untolerated taint(s) for lack of memory";

    for (nodes, pod, expected) in [
        (vec![short.clone(), node("n2", "1", json!({}))], pod("p", "1", json!({})), "n2"),
        (vec![short.clone()], pod("p", "1", json!({})), "n1"),
        (vec![short], alone("p", "1", json!({})), rejection),
        (vec![closed], pod("p", "1", json!({})), rejection),
    ] {
        let placed = place(&nodes, &[pod]).remove(0);
        assert!(placed.starts_with(expected), "{placed}");
    }
}

#[test]
fn unschedulable_pod_gets_reasons() {
    let nodes = [
        node("n1", "1", json!({})),
        node("n2", "4", json!({"unschedulable": true})),
        node("n3", "4", json!({"taints": [{"key": "k", "effect": "NoSchedule"}]})),
    ];
    let busy = pod("busy", "900m", json!({"nodeName": "n1"}));

    let message = &place(&nodes, &[busy, pod("p", "500m", json!({}))])[0];
    assert_eq!(
        message,
        "0/3 nodes are available: 1 Insufficient cpu, 1 node(s) had untolerated taint(s), 1 node(s) were unschedulable. \
         no new claims to deallocate, preemption: 0/3 nodes are available: 1 No preemption victims found for incoming pod, \
         2 Preemption is not helpful for scheduling."
    );
}

#[test]
fn labels_taints_and_ports_decide() {
    let check =
        |spec: Value, expected: &str| assert_eq!(place(&three(), &[pod("p", "1", spec.clone())]), [expected], "{spec}");
    check(json!({"nodeSelector": {"kubernetes.io/hostname": "n2"}}), "n2");

    let affinity = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [
        {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "NotIn", "values": ["n1", "n2"]}]}]}}});
    check(json!({"affinity": affinity}), "n3");

    let anti = json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
        {"labelSelector": {"matchLabels": {"app": "a"}}, "topologyKey": "kubernetes.io/hostname"}]}}});
    let running = ["n1", "n2"].map(|n| pod(n, "1", json!({"nodeName": n})));
    assert_eq!(place(&three(), &[running[0].clone(), running[1].clone(), pod("p", "1", anti)]), ["n3"]);

    let port = |name: &str| {
        pod(name, "1", json!({"containers": [{"name": "c", "ports": [{"containerPort": 80, "hostPort": 80}]}]}))
    };
    let four: Vec<_> = (0..4).map(|i| port(&format!("p{i}"))).collect();
    let placed = place(&three(), &four);
    assert_eq!(placed[..3], ["n1", "n2", "n3"]);
    assert!(placed[3].starts_with("0/3 nodes are available: 3 node(s) didn't have free ports"), "{}", placed[3]);
}

/// Pods in one round see each other's placements.
#[test]
fn pods_in_one_round_respect_anti_affinity_and_spread() {
    let anti = json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
        {"labelSelector": {"matchLabels": {"app": "a"}}, "topologyKey": "kubernetes.io/hostname"}]}}});
    let four: Vec<_> = (0..4).map(|i| pod(&format!("p{i}"), "100m", anti.clone())).collect();

    let placed = place(&three(), &four);
    assert_eq!(placed[..3], ["n1", "n2", "n3"]);
    assert!(placed[3].contains("3 node(s) didn't match pod anti-affinity rules"), "{}", placed[3]);

    let check = |what: &str, constraint: Value, count: usize, expected: usize| {
        let mut spread = json!({"topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule", "maxSkew": 1,
            "labelSelector": {"matchLabels": {"app": "a"}}});
        constraint.as_object().unwrap().iter().for_each(|(k, v)| spread[k] = v.clone());

        let zones = [("n1", "a"), ("n2", "b")].map(|(name, zone)| {
            let mut node = node(name, "4", json!({}));
            node["metadata"]["labels"]["zone"] = zone.into();
            node
        });

        let spec = json!({"topologySpreadConstraints": [spread]});
        let pods: Vec<_> = (0..count).map(|i| pod(&format!("p{i}"), "100m", spec.clone())).collect();
        let placed = place(&zones, &pods);
        assert_eq!(placed.iter().filter(|p| p.len() == 2).count(), expected, "{what}: {placed:?}");
    };

    check("two zones, any number", json!({}), 5, 5);
    check("a third zone is wanted and is not there", json!({"minDomains": 3}), 4, 2);
    check("two are wanted, two are there", json!({"minDomains": 2}), 4, 4);
    check("the missing zone counts as empty, with a skew of two", json!({"minDomains": 3, "maxSkew": 2}), 6, 4);
    let others = json!({"labelSelector": {"matchLabels": {"app": "b"}}, "minDomains": 3});
    check("uncounted pods add no skew", others, 4, 4);
}

/// A panic in one pod's decision does not block other pods.
#[test]
fn panic_for_one_pod_blocks_no_other() {
    let pods = [pod("a", "1", json!({"schedulerName": RANDOM})), pod("b", "1", json!({}))];
    let mut scheduler = Scheduler::default();
    scheduler.reset(&view(&three(), &pods));

    let decisions = scheduler.place(Duration::ZERO, usize::MAX, &mut || panic!("no numbers today"));
    assert!(matches!(&decisions[0], Decision::Failed { uid, .. } if uid == "a"), "{decisions:?}");
    assert!(matches!(&decisions[1], Decision::Bind { uid, .. } if uid == "b"), "{decisions:?}");
}
