//! Table tests for node taints and conditions. Eviction tests are in `eviction`.

use super::*;
use crate::testing::{World, merge, object};
use crate::{NodeLiveness, Stage};
use skiff_failover::fencing::LEASE_WITHHELD;
use skiff_failover::suspicion::SUSPECTED;
use skiff_json::{Value, json};

/// A Ready node with a pod CIDR and the TTL annotation.
fn node(name: &str, rest: Value) -> Value {
    let mut node = object(
        "v1",
        "Node",
        name,
        json!({"metadata": {"annotations": {TTL: "0"}}, "spec": {"podCIDR": "10.42.0.0/24", "podCIDRs": ["10.42.0.0/24"]},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]}}),
    );
    merge(&mut node, rest);
    node
}

/// Compares actual and expected taints, each written as the key's suffix and the effect's initials.
#[test]
fn taints_follow_from_the_state() {
    let check_taints = |what: &str, node: Value, silent: bool, expected: Option<&str>| {
        let name = node["metadata"]["name"].as_str().unwrap().to_owned();
        let others = ["x", "y"].map(|name| super::tests::node(name, json!({})));
        let world = World::of([vec![node], others.into()].concat()).with_lost_nodes(if silent { &["n"] } else { &[] });
        let plan = world.plan(&Nodes, &name);

        let taints = plan.actions.iter().find_map(|action| match action {
            Action::Update { object, subresource: None, .. } => Some(object["spec"]["taints"].clone()),
            _ => None,
        });
        let describe = |t: &Value| {
            let key = t["key"].as_str().unwrap();
            let effect = t["effect"].as_str().unwrap();
            format!("{}:{}", key.rsplit('/').next().unwrap(), &effect[..3])
        };
        let list = |taints: Value| taints.as_array().into_iter().flatten().map(describe).collect::<Vec<_>>().join(" ");
        assert_eq!(taints.map(list).as_deref(), expected, "{what}");
    };

    let conditions = |list: &[(&str, &str)]| {
        let list: Vec<_> = list.iter().map(|(type_, status)| json!({"type": type_, "status": status})).collect();
        json!({"status": {"conditions": list}})
    };
    let tainted = |key: &str, effect: &str| json!({"spec": {"taints": [{"key": key, "effect": effect, "timeAdded": "1970-01-01T00:00:00Z"}]}});

    check_taints("ready", node("n", json!({})), false, None);
    check_taints("not ready", node("n", conditions(&[("Ready", "False")])), false, Some("not-ready:NoS not-ready:NoE"));
    check_taints("no status reported yet", node("n", conditions(&[])), false, Some("not-ready:NoS not-ready:NoE"));
    check_taints(
        "unknown",
        node("n", conditions(&[("Ready", "Unknown")])),
        false,
        Some("unreachable:NoS unreachable:NoE"),
    );
    check_taints(
        "unreachable, regardless of its last status",
        node("n", json!({})),
        true,
        Some("unreachable:NoS unreachable:NoE"),
    );
    check_taints("cordoned", node("n", json!({"spec": {"unschedulable": true}})), false, Some("unschedulable:NoS"));

    let under_pressure = conditions(&[
        ("Ready", "True"),
        ("MemoryPressure", "True"),
        ("DiskPressure", "True"),
        ("PIDPressure", "False"),
    ]);
    check_taints("under pressure", node("n", under_pressure), false, Some("memory-pressure:NoS disk-pressure:NoS"));
    check_taints(
        "no network",
        node("n", conditions(&[("Ready", "True"), ("NetworkUnavailable", "True")])),
        false,
        Some("network-unavailable:NoS"),
    );
    check_taints("ready again", node("n", tainted(NOT_READY, "NoExecute")), false, Some(""));
    check_taints("a user's taint stays", node("n", tainted("a", "NoSchedule")), false, None);

    let mut both = node("n", tainted("a", "NoSchedule"));
    both["spec"]["unschedulable"] = true.into();
    check_taints("a user's taint beside a managed one", both, false, Some("a:NoS unschedulable:NoS"));
}

#[test]
fn lost_node_becomes_unknown_and_its_pods_unready() {
    let pod = |ready: &str| {
        object(
            "v1",
            "Pod",
            "p",
            json!({"spec": {"nodeName": "n", "containers": [], "tolerations": [{"operator": "Exists"}]}, "status": {"phase": "Running",
            "conditions": [{"type": "Ready", "status": ready}]}}),
        )
    };
    let lines = |node: Value, pod: Value, silent: bool| {
        let others = ["x", "y"].map(|name| super::tests::node(name, json!({})));
        let world =
            World::of([vec![node, pod], others.into()].concat()).with_lost_nodes(if silent { &["n"] } else { &[] });
        world
            .lines(&world.plan(&Nodes, "n"))
            .into_iter()
            .map(|l| l.split(" status.").next().unwrap().to_owned())
            .collect::<Vec<_>>()
    };

    let seen = lines(node("n", json!({})), pod("True"), true);
    assert_eq!(seen[0], "update nodes n/status");
    assert_eq!(seen[1], "warning Node n NodeNotReady: Node n stopped sending heartbeats");
    assert!(seen.contains(&"update pods d/p/status".to_owned()), "{seen:?}");

    let reported = |ready: &str| json!([{"type": "Ready", "status": ready}, {"type": SUSPECTED, "status": "True"}]);
    let mut marked = pod("False");
    marked["status"]["conditions"] = reported("False");
    let seen = lines(node("n", json!({"status": {"conditions": reported("Unknown")}})), marked, true);
    assert!(!seen.iter().any(|l| l.contains("/status") || l.contains("NodeNotReady")), "already reported: {seen:?}");

    assert!(lines(node("n", json!({})), pod("True"), false).is_empty(), "the node sends heartbeats");
}

#[test]
fn node_and_pod_changes_enqueue_the_node() {
    let mut world = World::of([node("n", json!({}))]);
    let pod = |node: &str| object("v1", "Pod", "p", json!({"spec": {"nodeName": node, "containers": []}}));

    let change = world.put(node("n", json!({})));
    assert_eq!(world.affected_keys(&Nodes, &change), "n");

    let change = world.put(pod("n"));
    assert_eq!(world.affected_keys(&Nodes, &change), "n", "it may be lost already");

    let change = world.remove(&pod("n"));
    assert_eq!(world.affected_keys(&Nodes, &change), "");
}

/// The writes for a Ready node and its Ready pod, which have these values of Skiff's own condition.
fn suspicion_writes(state: NodeLiveness, of_node: (&str, &str), of_pod: &str) -> Vec<String> {
    let conditions = |(status, since): (&str, &str)| json!([{"type": SUSPECTED, "status": status, "lastTransitionTime": since}, {"type": "Ready", "status": "True"}]);
    let mut silent = node("n", json!({"status": {"conditions": conditions(of_node)}}));
    if of_node.0 != "False" {
        silent["metadata"]["annotations"][LEASE_WITHHELD] = "true".into();
    }
    let impatient = json!([{"operator": "Exists", "tolerationSeconds": 0}]);
    let pod = json!({"spec": {"nodeName": "n", "tolerations": impatient},
        "status": {"conditions": conditions((of_pod, of_node.1))}});

    let objects = [silent, node("x", json!({})), object("v1", "Pod", "p", pod)];
    let mut world = World::of(objects).with_lost_nodes(&[]);
    world.liveness.0.insert("n".into(), state);

    let statuses = |conditions: &[Value]| {
        conditions.iter().map(|condition| condition["status"].as_str().unwrap()).collect::<Vec<_>>().join(",")
    };
    let describe = |action: Action| match action {
        Action::Update { object, subresource: Some("status"), .. } => {
            Some(format!("node {}", statuses(object["status"]["conditions"].as_array().unwrap())))
        }
        Action::Patch { patch, .. } => {
            Some(format!("withheld {}", !patch["metadata"]["annotations"][LEASE_WITHHELD].is_null()))
        }
        Action::Conditions { conditions, .. } => Some(format!("pod {}", statuses(&conditions))),
        Action::Event(_) | Action::UniqueEvent(_) => None,
        other => panic!("unexpected write: {other:?}"),
    };
    world.plan(&Nodes, "n").actions.into_iter().filter_map(describe).collect()
}

#[test]
fn only_skiffs_own_marks_change_during_the_grace_period() {
    let check = |what: &str, state, of_node, of_pod, expected: &[&str]| {
        assert_eq!(suspicion_writes(state, of_node, of_pod), expected, "{what}");
    };
    let silent = |stage| NodeLiveness::Silent { stage, since: Timestamp::UNIX_EPOCH, lapsed: true };
    let healthy = ("False", "1970-01-01T00:00:00Z");
    let suspected = ("True", "1970-01-01T00:00:00Z");
    let just_returned = ("False", "1970-01-01T00:16:39Z");

    check("suspected", silent(Stage::Suspected), healthy, "False", &["node True,True", "withheld true", "pod True"]);
    check("disconnected", silent(Stage::Disconnected), healthy, "False", &["node Unknown,True", "withheld true"]);
    check("a new leader waits", NodeLiveness::Awaited, suspected, "True", &[]);
    check("a probe does not end suspicion", silent(Stage::Disconnected), suspected, "True", &[]);
    check("a heartbeat does", NodeLiveness::Live, suspected, "True", &["node False,True", "withheld false"]);
    check("the pod waits for its report", NodeLiveness::Live, just_returned, "True", &[]);
    check("the wait for a report times out", NodeLiveness::Live, healthy, "True", &["pod False"]);
}
