//! Table tests for the pod garbage collector. The time is 00:16:40.

use super::finished::excess_pods;
use super::*;
use crate::testing::{World, check, merge, object, owned_by};
use skiff_json::{Value, json};

const OLD: &str = "1970-01-01T00:00:00Z";

fn pod(node: &str, created_at: &str) -> Value {
    let rest = json!({"metadata": {"creationTimestamp": created_at}, "spec": {"nodeName": node, "containers": []}});
    object("v1", "Pod", "p", rest)
}

fn merged(mut pod: Value, rest: Value) -> Value {
    merge(&mut pod, rest);
    pod
}

/// A `DisruptionTarget` condition set at the given time.
fn disruption_status(reason: &str, at: &str) -> Value {
    json!({"status": {"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": reason, "lastTransitionTime": at}]}})
}

fn assert_plan(what: &str, world: World, expected: &[&str]) {
    check(what, &world, &OrphanedPods, "d/p", expected);
}

const TERMINATION: [&str; 3] = [
    "update pods d/p/status status.conditions.DisruptionTarget=True",
    "patch pods d/p/status status.phase=Failed",
    "delete pods d/p 0s",
];

#[test]
fn deletes_replicas_that_a_shutdown_ended_once_their_node_is_back() {
    for (kind, reason, ready, expected) in [
        ("ReplicaSet", "Terminated", "True", &TERMINATION[2..]),
        ("ReplicaSet", "NodeShutdown", "True", &TERMINATION[2..]),
        ("ReplicaSet", "Terminated", "False", &[]),
        ("ReplicaSet", "Evicted", "True", &[]),
        ("Job", "Terminated", "True", &[]),
    ] {
        let node = object("v1", "Node", "n", json!({"status": {"conditions": [{"type": "Ready", "status": ready}]}}));
        let ended = json!({"metadata": {"ownerReferences": owned_by("apps/v1", kind, "web")},
            "status": {"phase": "Failed", "reason": reason}});
        assert_plan(&format!("{kind} {reason} {ready}"), World::of([node, merged(pod("n", OLD), ended)]), expected);
    }
}

#[test]
fn deletes_pod_of_deleted_node() {
    let node = || object("v1", "Node", "n", json!({}));
    assert_plan("its node exists", World::of([node(), pod("n", OLD)]), &[]);
    assert_plan("it is gone", World::of([pod("n", OLD)]), &TERMINATION);

    let done = merged(pod("n", OLD), json!({"status": {"phase": "Succeeded"}}));
    assert_plan("it is gone, and the pod had ended before", World::of([done]), &TERMINATION[2..]);
    assert_plan("it may be about to register", World::of([pod("n", "1970-01-01T00:16:35Z")]), &["again +5s"]);
    assert_plan("that took too long", World::of([pod("n", "1970-01-01T00:16:30Z")]), &TERMINATION);
    assert_plan(
        "made by a clock that is ahead",
        World::of([pod("n", "9999-12-30T00:00:00Z")]),
        &["again +253402127010s"],
    );
    assert_plan("unscheduled", World::of([pod("", OLD)]), &[]);

    let marked = |finalizers: Value| {
        merged(pod("", OLD), json!({"metadata": {"deletionTimestamp": OLD, "finalizers": finalizers}}))
    };
    assert_plan("unscheduled and terminating", World::of([marked(json!([]))]), &["delete pods d/p 0s"]);

    let just_now = merged(pod("", OLD), json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z"}}));
    assert_plan("and being removed by the API server", World::of([just_now]), &["again +1s"]);
    assert_plan("held by a finalizer", World::of([marked(json!(["example.com/hold"]))]), &[]);
}

/// A Node is deleted while its machine keeps running.
#[test]
fn deletes_fenced_pod_after_lease_expires() {
    let member =
        || merged(pod("n", OLD), json!({"metadata": {"ownerReferences": owned_by("apps/v1", "StatefulSet", "s")}}));
    assert_plan("the condition is set", World::of([member()]), &TERMINATION[..1]);
    let at = |reason: &str, at: &str| World::of([merged(member(), disruption_status(reason, at))]);
    assert_plan("the wait starts once no lease can follow", at(LEASE_WITHHELD, OLD), &[TERMINATION[0], "again +6.5s"]);
    assert_plan("it may still run", at(NO_NODE, "1970-01-01T00:16:35Z"), &["again +1.5s"]);
    assert_plan("it has ended", at(NO_NODE, "1970-01-01T00:16:33Z"), &TERMINATION[1..]);
    assert_plan("the condition has a different reason", at("EvictionByEvictionAPI", OLD), &TERMINATION[..1]);
}

/// Otherwise a second deletion, before the mark is cleared, would count its wait from the first.
#[test]
fn a_returning_node_gets_no_lease_while_its_fenced_pod_is_marked() {
    let fenced = || json!({"metadata": {"ownerReferences": owned_by("apps/v1", "StatefulSet", "s")}});
    let joined = "1970-01-01T00:16:00Z";

    for (what, created, rest, reason, expected) in [
        ("its wait has not begun", OLD, fenced(), LEASE_WITHHELD, true),
        ("it waits", OLD, fenced(), NO_NODE, true),
        ("it is evicted", OLD, fenced(), "EvictionByEvictionAPI", false),
        ("it may run twice", OLD, json!({}), NO_NODE, false),
        ("it has ended", OLD, merged(fenced(), json!({"status": {"phase": "Failed"}})), NO_NODE, false),
        ("its owner wrote the mark", "1970-01-01T00:16:01Z", fenced(), NO_NODE, false),
    ] {
        let node = object("v1", "Node", "n", json!({"metadata": {"creationTimestamp": joined}}));
        let world = World::of([node, merged(merged(pod("n", created), disruption_status(reason, OLD)), rest)]);

        let node = world.view.nodes.get(&Key::new("", "n")).unwrap();
        assert_eq!(has_orphaned_pods(&world.view, node), expected, "{what}");
    }
}

#[test]
fn a_returning_node_ends_the_wait_for_its_lease() {
    let node = || object("v1", "Node", "n", json!({}));
    let marked = |rest: Value| merged(merged(pod("n", OLD), disruption_status(NO_NODE, "1970-01-01T00:16:39Z")), rest);
    let cleared = ["update pods d/p/status status.conditions.DisruptionTarget=False"];

    let mut world = World::of([marked(json!({}))]);
    let change = world.put(node());
    assert_eq!(world.affected_keys(&OrphanedPods, &change), "d/p");

    assert_plan("running", world, &cleared);
    assert_plan("terminating", World::of([node(), marked(json!({"metadata": {"deletionTimestamp": OLD}}))]), &cleared);
    assert_plan("failed", World::of([node(), marked(json!({"status": {"phase": "Failed"}}))]), &[]);
}

#[test]
fn deletes_terminating_pod_on_out_of_service_node() {
    let node = |ready: &str, taint: &str| {
        let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
        object(
            "v1",
            "Node",
            "n",
            json!({"spec": {"taints": [{"key": taint, "effect": "NoExecute"}]}, "status": status}),
        )
    };
    let terminating = || merged(pod("n", OLD), json!({"metadata": {"deletionTimestamp": OLD}}));

    assert_plan("no out-of-service taint", World::of([node("Unknown", "a"), terminating()]), &[]);
    assert_plan(
        "the node is out of service",
        World::of([node("Unknown", OUT_OF_SERVICE), terminating()]),
        &TERMINATION[1..],
    );
    assert_plan("the node reports Ready", World::of([node("True", OUT_OF_SERVICE), terminating()]), &[]);
    assert_plan("the pod is not terminating", World::of([node("Unknown", OUT_OF_SERVICE), pod("n", OLD)]), &[]);
}

#[test]
fn clears_stale_disruption_condition() {
    let node = || object("v1", "Node", "n", json!({}));
    let at = |reason: &str, at: &str, rest: Value| {
        World::of([node(), merged(merged(pod("n", OLD), disruption_status(reason, at)), rest)])
    };
    let evicted = "EvictionByEvictionAPI";

    assert_plan("the deletion may still follow", at(evicted, "1970-01-01T00:14:41Z", json!({})), &["again +1s"]);
    let spared = ["update pods d/p/status status.conditions.DisruptionTarget=False"];
    assert_plan("no deletion followed", at(evicted, "1970-01-01T00:14:40Z", json!({})), &spared);
    assert_plan("the pod is terminating", at(evicted, OLD, json!({"metadata": {"deletionTimestamp": OLD}})), &[]);
    assert_plan("it has ended", at(evicted, OLD, json!({"status": {"phase": "Failed"}})), &[]);
    assert_plan("the kubelet terminates the pod", at("TerminationByKubelet", OLD, json!({})), &[]);
}

#[test]
fn node_deletion_enqueues_its_pods() {
    let node = object("v1", "Node", "n", json!({}));
    let mut world = World::of([node.clone(), pod("n", OLD)]);

    let change = world.put(node.clone());
    assert_eq!(world.affected_keys(&OrphanedPods, &change), "");

    let dead = json!({"spec": {"taints": [{"key": OUT_OF_SERVICE, "effect": "NoExecute"}]}});
    let change = world.put(merged(node.clone(), dead));
    assert_eq!(world.affected_keys(&OrphanedPods, &change), "d/p");

    let change = world.remove(&node);
    assert_eq!(world.affected_keys(&OrphanedPods, &change), "d/p");
}

#[test]
fn deletes_oldest_terminated_pods() {
    let pod = |name: &str, minute: i32, phase: &str, finalizers: Value| {
        let meta = json!({"creationTimestamp": format!("1970-01-01T00:{minute:02}:00Z"), "finalizers": finalizers});
        object("v1", "Pod", name, json!({"metadata": meta, "status": {"phase": phase}}))
    };
    let none = || json!([]);
    let world = World::of([
        pod("a", 3, "Failed", none()),
        pod("b", 1, "Running", none()),
        pod("c", 2, "Succeeded", none()),
        pod("d", 1, "Succeeded", json!(["example.com/hold"])),
        pod("e", 4, "Failed", none()),
    ]);

    let check = |kept: usize, expected: &str| {
        let names: Vec<_> = excess_pods(&world.view, kept).into_iter().map(|(key, _)| key.name.as_str()).collect();
        assert_eq!(names.join(" "), expected, "{kept} stay");
    };

    check(3, "");
    check(1, "c a");
    check(0, "c a e");

    let plan = world.plan(&FinishedPods, "");
    assert_eq!(world.lines(&plan), ["again +20s"]);
}
