//! Table tests for the ReplicaSet controller.

use super::*;
use crate::replica_failure::FAILURE;
use crate::testing::{World, check, merge, object, owned_by};
use skiff_json::{Value, json};

/// A set `s` with this many replicas and the selector `a=b`.
fn set(replicas: i32, rest: Value) -> Value {
    let mut set = object(
        "apps/v1",
        "ReplicaSet",
        "s",
        json!({"spec": {"replicas": replicas, "selector": {"matchLabels": {"a": "b"}},
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": []}}}, "status": {"replicas": 0, "terminatingReplicas": 0}}),
    );
    merge(&mut set, rest);
    set
}

/// A matching pod without an owner.
fn free(name: &str, rest: Value) -> Value {
    let mut pod = object("v1", "Pod", name, json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": []}}));
    merge(&mut pod, rest);
    pod
}

/// A pod of the set.
fn pod(name: &str, rest: Value) -> Value {
    let mut pod = free(name, json!({"metadata": {"ownerReferences": owned_by("apps/v1", "ReplicaSet", "s")}}));
    merge(&mut pod, rest);
    pod
}

fn ready(since: &str) -> Value {
    json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": since}]}})
}

fn deleting() -> Value {
    json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z"}})
}

fn counts(replicas: i32, rest: Value) -> Value {
    let mut status = json!({"replicas": replicas, "terminatingReplicas": 0});
    if replicas > 0 {
        status["fullyLabeledReplicas"] = replicas.into();
    }
    merge(&mut status, rest);
    json!({"status": status})
}

fn is(what: &str, objects: Vec<Value>, expect: &[&str]) {
    check(what, &World::of(objects), &ReplicaSets, "d/s", expect);
}

#[test]
fn scales_to_desired_replicas() {
    let none = json!({});
    let made = "create pods d/s-*";
    is("no pods yet", vec![set(2, none.clone())], &[made, made]);
    let one = || pod("p", none.clone());
    is("one is missing", vec![set(2, counts(1, none.clone())), one()], &[made]);
    is("whole", vec![set(1, counts(1, none.clone())), one()], &[]);
    is("zero replicas", vec![set(0, none.clone())], &[]);
    let delete = ["delete pods d/p", "event ReplicaSet d/s SuccessfulDelete: Deleted pod: p"];
    is("one too many", vec![set(0, counts(1, none.clone())), one()], &delete);
    is(
        "one that ended counts no more",
        vec![set(1, none.clone()), pod("p", json!({"status": {"phase": "Failed"}}))],
        &[made],
    );
    is(
        "one that is being deleted is replaced at once",
        vec![set(1, none.clone()), pod("p", deleting())],
        &[made, "update replicasets d/s/status status.terminatingReplicas=1"],
    );
    let refused = |name: &str, made: &str, before: &str| {
        let noted = json!({"creationTimestamp": made, "annotations": {"skiff.dev/failures": before}});
        pod(name, json!({"metadata": noted, "status": {"phase": "Failed"}}))
    };
    let failed = || refused("p", "1970-01-01T00:16:39Z", "2");
    is("one that fails over and over is made again later", vec![set(1, none.clone()), failed()], &["again +3s"]);
    is("the others are not held up by it", vec![set(2, none.clone()), failed()], &[made, "again +3s"]);
    let before = || refused("q", "1970-01-01T00:16:35Z", "1");
    is(
        "nor is its place held twice",
        vec![set(1, none.clone()), refused("p", "1970-01-01T00:16:36Z", "2"), before()],
        &[made],
    );
    is("a set that is being deleted creates no pods", vec![set(2, deleting())], &[]);
    is("pods of another namespace", vec![set(1, none.clone()), pod("e/p", none.clone())], &[made]);
    is("gone", vec![one()], &[]);
}

#[test]
fn no_more_than_a_burst_at_once() {
    let world = World::of([set(2000, json!({}))]);
    assert_eq!(world.plan(&ReplicaSets, "d/s").actions.len(), BURST);
    let large = json!({"spec": {"containers": [{"name": "c", "args": ["x".repeat(1 << 20)]}]}});
    let world = World::of([set(2000, json!({"spec": {"template": large}}))]);
    assert_eq!(world.plan(&ReplicaSets, "d/s").actions.len(), 3, "a large template is copied less often");
}

#[test]
fn adopts_and_releases_pods() {
    let reference = owned_by("apps/v1", "ReplicaSet", "s").to_string();
    let adopt = format!("patch pods d/p metadata.ownerReferences={reference}");
    let one = "update replicasets d/s/status status.fullyLabeledReplicas=1 status.replicas=1";
    is("an orphan that fits", vec![set(1, json!({})), free("p", json!({}))], &[&adopt, one]);
    let ended = json!({"status": {"phase": "Succeeded"}});
    is("a terminated pod is not adopted", vec![set(0, json!({})), free("p", ended)], &[]);
    is("an orphan that is being deleted", vec![set(0, json!({})), free("p", deleting())], &[]);
    is("a set that is being deleted adopts no pods", vec![set(1, deleting()), free("p", json!({}))], &[]);
    let other = json!({"metadata": {"labels": {"a": "c"}}});
    is(
        "ours no longer fits",
        vec![set(0, json!({})), pod("p", other.clone())],
        &["patch pods d/p metadata.ownerReferences=[]"],
    );
    is("an orphan that does not fit", vec![set(0, json!({})), free("p", other)], &[]);
    let theirs = json!({"metadata": {"ownerReferences": owned_by("apps/v1", "ReplicaSet", "t")}});
    is("owned by another controller", vec![set(0, json!({})), free("p", theirs)], &[]);
}

/// Sets adopt concurrently. The slower one must fail and not steal the pod.
#[test]
fn adoption_has_version_precondition() {
    let world = World::of([set(1, json!({})), free("p", json!({}))]);
    let plan = world.plan(&ReplicaSets, "d/s");
    let [Action::Patch { patch, .. }, ..] = plan.actions.as_slice() else { panic!("{plan:?}") };
    assert_eq!((&patch["metadata"]["uid"], &patch["metadata"]["resourceVersion"]), (&json!("p"), &json!("7")));
}

/// The first of each pair is deleted.
#[test]
fn deletes_lowest_ranked_pod_first() {
    let since = "1970-01-01T00:10:00Z";
    let on = |node: &str, rest: Value| {
        let mut pod = json!({"spec": {"nodeName": node}, "status": {"phase": "Running"}});
        merge(&mut pod, rest);
        pod
    };
    let cost = |cost: &str| json!({"metadata": {"annotations": {"controller.kubernetes.io/pod-deletion-cost": cost}}});
    let restarted = |n: i32| {
        let mut pod = ready(since);
        pod["status"]["containerStatuses"] =
            json!([{"name": "c", "image": "", "imageID": "", "ready": true, "restartCount": n}]);
        pod
    };
    let goes = |what: &str, first: Value, second: Value, others: Vec<Value>| {
        for (a, b, expect) in [(&first, &second, "a"), (&second, &first, "b")] {
            let pods = [pod("a", a.clone()), pod("b", b.clone())];
            let world =
                World::of(pods.into_iter().chain(others.clone()).chain([set(1 + others.len() as i32, json!({}))]));
            let plan = world.plan(&ReplicaSets, "d/s");
            let deleted: Vec<_> = plan
                .actions
                .iter()
                .filter_map(|a| match a {
                    Action::Delete { key, .. } => Some(key.name.as_str()),
                    _ => None,
                })
                .collect();
            assert_eq!(deleted, [expect], "{what}");
        }
    };
    goes("bound to no node", json!({}), on("n", json!({})), vec![]);
    goes("pending", on("n", json!({"status": {"phase": "Pending"}})), on("n", json!({})), vec![]);
    goes("unknown", on("n", json!({"status": {"phase": "Unknown"}})), on("n", json!({})), vec![]);
    goes("not ready", on("n", json!({})), on("n", ready(since)), vec![]);
    goes("cheaper to delete", on("n", cost("-5")), on("n", cost("3")), vec![]);
    goes(
        "in a crowd",
        on("n", ready(since)),
        on("m", ready("1970-01-01T00:11:00Z")),
        vec![pod("c", on("n", ready("1970-01-01T00:00:00Z")))],
    );
    goes("ready for a shorter time", on("n", ready("1970-01-01T00:11:00Z")), on("n", ready(since)), vec![]);
    goes("restarted more", on("n", restarted(3)), on("n", restarted(1)), vec![]);
    let made = |at: &str| json!({"metadata": {"creationTimestamp": at}});
    goes("newer", on("n", made("1970-01-01T00:00:09Z")), on("n", made("1970-01-01T00:00:01Z")), vec![]);
}

#[test]
fn the_status_counts() {
    let min = |seconds: i32| json!({"spec": {"minReadySeconds": seconds}});
    let is_ready = || pod("p", ready("1970-01-01T00:16:30Z"));
    let counted = "update replicasets d/s/status";
    let all = "status.fullyLabeledReplicas=1 status.readyReplicas=1 status.replicas=1";
    is(
        "ready is available",
        vec![set(1, json!({})), is_ready()],
        &[&format!("{counted} status.availableReplicas=1 {all}")],
    );
    is("for long enough", vec![set(1, min(10)), is_ready()], &[&format!("{counted} status.availableReplicas=1 {all}")]);
    is("not yet", vec![set(1, min(12)), is_ready()], &[&format!("{counted} {all}"), "again +2s"]);
    let other = json!({"metadata": {"labels": {"tier": "x"}}});
    let mut labelled = set(1, json!({"status": {"replicas": 1}}));
    labelled["spec"]["template"]["metadata"]["labels"]["tier"] = "y".into();
    is("other labels than the template's", vec![labelled, pod("p", other)], &[]);
}

#[test]
fn pod_change_enqueues_owner_or_matching_sets() {
    let mut world = World::of([set(1, json!({}))]);
    let change = world.put(pod("p", json!({})));
    assert_eq!(world.affected_keys(&ReplicaSets, &change), "d/s");
    let change = world.put(free("p", json!({})));
    assert_eq!(world.affected_keys(&ReplicaSets, &change), "d/s", "it was its set's, and fits it still");
    let change = world.put(free("p", json!({"metadata": {"labels": {"a": "c"}}})));
    assert_eq!(world.affected_keys(&ReplicaSets, &change), "");
    let change = world.remove(&pod("p", json!({})));
    assert_eq!(world.affected_keys(&ReplicaSets, &change), "");
}

#[test]
fn reports_rejection_once_while_pods_are_missing() {
    let quota = "pods \"s-x2\" is forbidden: exceeded quota: q";
    let told = |said: &str| json!({"status": {"conditions": [{"type": FAILURE, "status": "True", "reason": "FailedCreate", "message": said}]}});
    let refused = |what: &str, said: Option<&str>, is_told: bool| {
        let world = World::of([set(2, said.map(told).unwrap_or_default().as_object().map_or(json!({}), |o| json!(o)))]);
        let actions = ReplicaSets.on_rejected(&world.context(), &Key::new("d", "s"), quota);
        let lines = world.lines(&Plan { actions, again_at: None });
        let expect = format!("warning ReplicaSet d/s FailedCreate: Error creating: {quota}");
        assert_eq!(lines.last(), is_told.then_some(&expect), "{what}");
        assert_eq!(lines.len(), if is_told { 2 } else { 0 }, "{what}");
    };
    refused("the first", None, true);
    refused("only the name is another", Some("pods \"s-b7\" is forbidden: exceeded quota: q"), false);
    refused("for another reason", Some("pods \"s-b7\" is forbidden: violates PodSecurity"), true);
    let mut failing = counts(1, json!({}));
    merge(&mut failing, told(quota));
    is(
        "pods are missing: the condition stays",
        vec![set(2, failing.clone()), pod("p", json!({}))],
        &["create pods d/s-*"],
    );
    is(
        "all pods exist: the condition is removed",
        vec![set(1, failing), pod("p", json!({}))],
        &["update replicasets d/s/status status.conditions-"],
    );
}
