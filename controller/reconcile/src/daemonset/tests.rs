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
    let made = world.plan(&DaemonSets, "d/s").actions.into_iter().find_map(|action| match action {
        Action::Create { resource, object, .. } if resource.plural == "controllerrevisions" => Some(object),
        _ => None,
    });
    let mut made = made.unwrap();
    merge(&mut made, json!({"metadata": {"uid": "r", "resourceVersion": "7"}}));
    made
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
fn is(what: &str, objects: Vec<Value>, expect: &[&str]) {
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
    assert_eq!(lines, expect, "{what}");
}

#[test]
fn creates_a_pod_on_each_eligible_node() {
    let (a, b) = (|| node("a", json!({})), || node("b", json!({})));
    is("each", vec![set(json!({})), a(), b()], &["create on a", "create on b"]);
    is("but those that have one", vec![set(json!({})), a(), b(), pod("p", "a", true, ready())], &["create on b"]);
    let chosen = |spec: Value| set(json!({"spec": {"template": {"spec": spec}}}));
    is("by label", vec![chosen(json!({"nodeSelector": {"disk": "a"}})), a(), b()], &["create on a"]);
    let tainted = |effect: &str| node("a", json!({"spec": {"taints": [{"key": "k", "effect": effect}]}}));
    is("a taint keeps it away", vec![set(json!({})), tainted("NoSchedule")], &[]);
    is("and leaves it there", vec![set(json!({})), tainted("NoSchedule"), pod("p", "a", true, ready())], &[]);
    is("or drives it out", vec![set(json!({})), tainted("NoExecute"), pod("p", "a", true, ready())], &["delete p"]);
    let trouble = json!({"spec": {"taints": [{"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"}]}});
    is("troubles of nodes do not", vec![set(json!({})), node("a", trouble)], &["create on a"]);
    is("the last one still ends", vec![set(json!({})), a(), pod("p", "a", true, deleting())], &[]);
    is(
        "two on a node",
        vec![set(json!({})), a(), pod("p", "a", true, ready()), pod("q", "a", true, ready())],
        &["delete q"],
    );
    is("a set that is being deleted creates no pods", vec![set(deleting()), a()], &[]);
}

#[test]
fn recreates_failed_pod_with_backoff() {
    let failed = |made_seconds_ago: i64, failures: i32| {
        let made = crate::testing::now() - jiff::SignedDuration::from_secs(made_seconds_ago);
        let noted = json!({"creationTimestamp": skiff_types::meta::format_time(made),
            "annotations": {"skiff.dev/failures": failures.to_string()}});
        let rest = json!({"metadata": noted, "status": {"phase": "Failed"}});
        vec![set(json!({})), node("a", json!({})), pod("p", "a", true, rest)]
    };
    is("a second later", failed(1, 0), &["delete p", "create on a"]);
    is("not yet", failed(1, 2), &["again +3s"]);
    is("now", failed(4, 2), &["delete p", "create on a"]);
    is("at last every quarter of an hour", failed(899, 31), &["again +1s"]);
}

#[test]
fn rolls_out_one_node_at_a_time() {
    let nodes = || ["a", "b", "c"].map(|name| node(name, json!({}))).to_vec();
    let rolling =
        |fields: Value| set(json!({"spec": {"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": fields}}}));
    let with = |set: Value, pods: Vec<Value>| [vec![set], nodes(), pods].concat();
    let old = |name: &str| pod(name, name, false, ready());
    let all = || vec![old("a"), old("b"), old("c")];
    is("one may be away", with(set(json!({})), all()), &["delete a"]);
    is("it is", with(set(json!({})), vec![pod("a", "a", true, json!({})), old("b"), old("c")]), &[]);
    is("it is back", with(set(json!({})), vec![pod("a", "a", true, ready()), old("b"), old("c")]), &["delete b"]);
    is("several", with(rolling(json!({"maxUnavailable": "50%"})), all()), &["delete a", "delete b"]);
    let on_delete = set(json!({"spec": {"updateStrategy": {"type": "OnDelete"}}}));
    is("when the user deletes them", with(on_delete, all()), &[]);
    let surge = || rolling(json!({"maxSurge": 1, "maxUnavailable": 0}));
    is("beside the old one", with(surge(), all()), &["create on a"]);
    let both = |new: Value| [vec![pod("n", "a", true, new)], all()].concat();
    is("which stays until it serves", with(surge(), both(json!({}))), &[]);
    is("and is then deleted", with(surge(), both(ready())), &["delete a", "create on b"]);
}

#[test]
fn the_status_counts_nodes() {
    let far = node("far", json!({"spec": {"taints": [{"key": "k", "effect": "NoSchedule"}]}}));
    let pods = [pod("p", "a", true, ready()), pod("q", "far", false, ready())];
    let world = World::of(
        [vec![set(json!({})), node("a", json!({})), node("b", json!({})), far, revision()], pods.to_vec()].concat(),
    );
    let plan = world.plan(&DaemonSets, "d/s");
    let told = plan.actions.iter().find_map(|action| match action {
        Action::Update { object, .. } => Some(object["status"].clone()),
        _ => None,
    });
    let expect = json!({"currentNumberScheduled": 1, "desiredNumberScheduled": 2, "numberAvailable": 1, "numberMisscheduled": 1,
        "numberReady": 1, "numberUnavailable": 1, "updatedNumberScheduled": 1});
    assert_eq!(told, Some(expect));
}
