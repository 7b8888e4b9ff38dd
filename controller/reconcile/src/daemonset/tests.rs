//! Table tests for the DaemonSet controller.

use super::*;
use crate::testing::{World, merge, object, owned_by};
use skiff_json::{Value, json};

fn set(rest: Value) -> Value {
    let mut set = object(
        "apps/v1",
        "DaemonSet",
        "s",
        json!({"spec": {"selector": {"matchLabels": {"a": "b"}},
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "1"}]}}}}),
    );
    merge(&mut set, rest);
    set
}

fn node(name: &str, rest: Value) -> Value {
    let mut node = object("v1", "Node", name, json!({"metadata": {"labels": {"disk": name}}}));
    merge(&mut node, rest);
    node
}

/// The revision that the plan creates for the set's template.
fn revision() -> Value {
    let world = World::of([set(json!({}))]);
    let created = world.plan(&DaemonSets, "d/s").actions.into_iter().find_map(|action| match action {
        Action::Create { resource, object, .. } if resource.plural == "controllerrevisions" => Some(object),
        _ => None,
    });
    let mut created = created.unwrap();
    merge(&mut created, json!({"metadata": {"uid": "r", "resourceVersion": "7"}}));
    created
}

/// A pod of the set on a node. `is_new` selects the current template.
fn pod(name: &str, node: &str, is_new: bool, rest: Value) -> Value {
    let hash = if is_new { revision()["metadata"]["labels"][HASH].clone() } else { json!("old") };
    let meta = json!({"labels": {"a": "b", HASH: hash}, "ownerReferences": owned_by("apps/v1", "DaemonSet", "s")});
    let mut pod = object("v1", "Pod", name, json!({"metadata": meta, "spec": {"containers": [], "nodeName": node}}));
    merge(&mut pod, rest);
    pod
}

fn ready() -> Value {
    json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": "1970-01-01T00:16:30Z"}]}})
}

fn deleting() -> Value {
    json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z"}})
}

/// Asserts the writes other than statuses and events. Created pods are shown with their node.
fn assert_writes(what: &str, objects: Vec<Value>, expected: &[&str]) {
    let world = World::of(objects.into_iter().chain([revision()]));
    let plan = world.plan(&DaemonSets, "d/s");
    let mut lines = world.lines(&Plan { actions: Vec::new(), again_at: plan.again_at });

    for action in &plan.actions {
        match action {
            Action::Create { resource, object, .. } if resource.plural == "pods" => {
                let terms =
                    "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms";
                let node = object.pointer(&format!("{terms}/0/matchFields/0/values/0")).unwrap();
                lines.push(format!("create on {}", node.as_str().unwrap()));
            }
            Action::Delete { key, .. } => lines.push(format!("delete {}", key.name)),
            _ => {}
        }
    }

    assert_eq!(lines, expected, "{what}");
}

#[test]
fn creates_a_pod_on_each_eligible_node() {
    let a = || node("a", json!({}));
    let b = || node("b", json!({}));

    assert_writes("one pod per node", vec![set(json!({})), a(), b()], &["create on a", "create on b"]);
    assert_writes(
        "a node that has a pod is skipped",
        vec![set(json!({})), a(), b(), pod("p", "a", true, ready())],
        &["create on b"],
    );

    let chosen = |spec: Value| set(json!({"spec": {"template": {"spec": spec}}}));
    assert_writes("by label", vec![chosen(json!({"nodeSelector": {"disk": "a"}})), a(), b()], &["create on a"]);

    let tainted = |effect: &str| node("a", json!({"spec": {"taints": [{"key": "k", "effect": effect}]}}));
    assert_writes("NoSchedule prevents creation", vec![set(json!({})), tainted("NoSchedule")], &[]);
    assert_writes(
        "NoSchedule keeps a running pod",
        vec![set(json!({})), tainted("NoSchedule"), pod("p", "a", true, ready())],
        &[],
    );
    assert_writes(
        "NoExecute evicts the pod",
        vec![set(json!({})), tainted("NoExecute"), pod("p", "a", true, ready())],
        &["delete p"],
    );

    let trouble = json!({"spec": {"taints": [{"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"}]}});
    assert_writes("node condition taints are tolerated", vec![set(json!({})), node("a", trouble)], &["create on a"]);
    assert_writes(
        "the previous pod is still terminating",
        vec![set(json!({})), a(), pod("p", "a", true, deleting())],
        &[],
    );
    assert_writes(
        "two on a node",
        vec![set(json!({})), a(), pod("p", "a", true, ready()), pod("q", "a", true, ready())],
        &["delete q"],
    );
    assert_writes("a set that is being deleted creates no pods", vec![set(deleting()), a()], &[]);
}

#[test]
fn recreates_failed_pod_with_backoff() {
    let failed = |made_seconds_ago: i64, failures: i32| {
        let created = crate::testing::now() - jiff::SignedDuration::from_secs(made_seconds_ago);
        let metadata = json!({"creationTimestamp": skiff_types::meta::format_time(created),
            "annotations": {"skiff.dev/failures": failures.to_string()}});
        let rest = json!({"metadata": metadata, "status": {"phase": "Failed"}});
        vec![set(json!({})), node("a", json!({})), pod("p", "a", true, rest)]
    };

    assert_writes("a second later", failed(1, 0), &["delete p", "create on a"]);
    assert_writes("not yet", failed(1, 2), &["again +3s"]);
    assert_writes("now", failed(4, 2), &["delete p", "create on a"]);
    assert_writes("the backoff is capped at 15 minutes", failed(899, 31), &["again +1s"]);
}

#[test]
fn rolls_out_one_node_at_a_time() {
    let nodes = || ["a", "b", "c"].map(|name| node(name, json!({}))).to_vec();
    let rolling =
        |fields: Value| set(json!({"spec": {"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": fields}}}));
    let objects = |set: Value, pods: Vec<Value>| [vec![set], nodes(), pods].concat();
    let old = |name: &str| pod(name, name, false, ready());
    let all = || vec![old("a"), old("b"), old("c")];

    assert_writes("one pod may be unavailable", objects(set(json!({})), all()), &["delete a"]);
    assert_writes(
        "the new pod is not ready",
        objects(set(json!({})), vec![pod("a", "a", true, json!({})), old("b"), old("c")]),
        &[],
    );
    assert_writes(
        "the new pod is ready",
        objects(set(json!({})), vec![pod("a", "a", true, ready()), old("b"), old("c")]),
        &["delete b"],
    );
    assert_writes("several", objects(rolling(json!({"maxUnavailable": "50%"})), all()), &["delete a", "delete b"]);

    let on_delete = set(json!({"spec": {"updateStrategy": {"type": "OnDelete"}}}));
    assert_writes("when the user deletes them", objects(on_delete, all()), &[]);

    let surge = || rolling(json!({"maxSurge": 1, "maxUnavailable": 0}));
    assert_writes("a surge pod starts beside the old one", objects(surge(), all()), &["create on a"]);
    let both = |new: Value| [vec![pod("n", "a", true, new)], all()].concat();
    assert_writes("the old pod stays until the new one is ready", objects(surge(), both(json!({}))), &[]);
    assert_writes("the old pod is then deleted", objects(surge(), both(ready())), &["delete a", "create on b"]);
}

#[test]
fn the_status_counts_nodes() {
    let far = node("far", json!({"spec": {"taints": [{"key": "k", "effect": "NoSchedule"}]}}));
    let pods = [pod("p", "a", true, ready()), pod("q", "far", false, ready())];
    let world = World::of(
        [vec![set(json!({})), node("a", json!({})), node("b", json!({})), far, revision()], pods.to_vec()].concat(),
    );

    let plan = world.plan(&DaemonSets, "d/s");
    let status = plan.actions.iter().find_map(|action| match action {
        Action::Update { object, .. } => Some(object["status"].clone()),
        _ => None,
    });

    let expected = json!({"currentNumberScheduled": 1, "desiredNumberScheduled": 2, "numberAvailable": 1, "numberMisscheduled": 1,
        "numberReady": 1, "numberUnavailable": 1, "updatedNumberScheduled": 1});
    assert_eq!(status, Some(expected));
}
