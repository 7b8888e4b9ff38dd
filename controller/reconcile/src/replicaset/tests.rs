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
fn orphan(name: &str, rest: Value) -> Value {
    let mut pod = object("v1", "Pod", name, json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": []}}));
    merge(&mut pod, rest);
    pod
}

/// A pod of the set.
fn pod(name: &str, rest: Value) -> Value {
    let mut pod = orphan(name, json!({"metadata": {"ownerReferences": owned_by("apps/v1", "ReplicaSet", "s")}}));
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

fn assert_plan(what: &str, objects: Vec<Value>, expected: &[&str]) {
    check(what, &World::of(objects), &ReplicaSets, "d/s", expected);
}

#[test]
fn scales_to_desired_replicas() {
    let none = json!({});
    let create = "create pods d/s-*";

    assert_plan("no pods yet", vec![set(2, none.clone())], &[create, create]);
    let owned_pod = || pod("p", none.clone());
    assert_plan("one is missing", vec![set(2, counts(1, none.clone())), owned_pod()], &[create]);
    assert_plan("all replicas exist", vec![set(1, counts(1, none.clone())), owned_pod()], &[]);
    assert_plan("zero replicas", vec![set(0, none.clone())], &[]);
    let delete = ["delete pods d/p", "event ReplicaSet d/s SuccessfulDelete: Deleted pod: p"];
    assert_plan("one too many", vec![set(0, counts(1, none.clone())), owned_pod()], &delete);
    assert_plan(
        "one that ended counts no more",
        vec![set(1, none.clone()), pod("p", json!({"status": {"phase": "Failed"}}))],
        &[create],
    );
    assert_plan(
        "one that is being deleted is replaced at once",
        vec![set(1, none.clone()), pod("p", deleting())],
        &[create, "update replicasets d/s/status status.terminatingReplicas=1"],
    );

    let failed_pod = |name: &str, created_at: &str, before: &str| {
        let noted = json!({"creationTimestamp": created_at, "annotations": {"skiff.dev/failures": before}});
        pod(name, json!({"metadata": noted, "status": {"phase": "Failed"}}))
    };
    let failed = || failed_pod("p", "1970-01-01T00:16:39Z", "2");
    assert_plan("a repeatedly failing pod backs off", vec![set(1, none.clone()), failed()], &["again +3s"]);
    assert_plan("the others are not held up by it", vec![set(2, none.clone()), failed()], &[create, "again +3s"]);

    let before = || failed_pod("q", "1970-01-01T00:16:35Z", "1");
    assert_plan(
        "earlier failures do not delay it again",
        vec![set(1, none.clone()), failed_pod("p", "1970-01-01T00:16:36Z", "2"), before()],
        &[create],
    );

    assert_plan("a set that is being deleted creates no pods", vec![set(2, deleting())], &[]);
    assert_plan("pods of another namespace", vec![set(1, none.clone()), pod("e/p", none.clone())], &[create]);
    assert_plan("gone", vec![owned_pod()], &[]);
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
    let status_update = "update replicasets d/s/status status.fullyLabeledReplicas=1 status.replicas=1";

    assert_plan("an orphan that fits", vec![set(1, json!({})), orphan("p", json!({}))], &[&adopt, status_update]);

    let ended = json!({"status": {"phase": "Succeeded"}});
    assert_plan("a terminated pod is not adopted", vec![set(0, json!({})), orphan("p", ended)], &[]);
    assert_plan("an orphan that is being deleted", vec![set(0, json!({})), orphan("p", deleting())], &[]);
    assert_plan("a set that is being deleted adopts no pods", vec![set(1, deleting()), orphan("p", json!({}))], &[]);

    let other = json!({"metadata": {"labels": {"a": "c"}}});
    assert_plan(
        "ours no longer fits",
        vec![set(0, json!({})), pod("p", other.clone())],
        &["patch pods d/p metadata.ownerReferences=[]"],
    );
    assert_plan("an orphan that does not fit", vec![set(0, json!({})), orphan("p", other)], &[]);

    let theirs = json!({"metadata": {"ownerReferences": owned_by("apps/v1", "ReplicaSet", "t")}});
    assert_plan("owned by another controller", vec![set(0, json!({})), orphan("p", theirs)], &[]);
}

/// Sets adopt concurrently. The slower one must fail and not steal the pod.
#[test]
fn adoption_has_version_precondition() {
    let world = World::of([set(1, json!({})), orphan("p", json!({}))]);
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

    let assert_deleted_first = |what: &str, first: Value, second: Value, others: Vec<Value>| {
        for (a, b, expected) in [(&first, &second, "a"), (&second, &first, "b")] {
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
            assert_eq!(deleted, [expected], "{what}");
        }
    };

    assert_deleted_first("bound to no node", json!({}), on("n", json!({})), vec![]);
    assert_deleted_first("pending", on("n", json!({"status": {"phase": "Pending"}})), on("n", json!({})), vec![]);
    assert_deleted_first("unknown", on("n", json!({"status": {"phase": "Unknown"}})), on("n", json!({})), vec![]);
    assert_deleted_first("not ready", on("n", json!({})), on("n", ready(since)), vec![]);
    assert_deleted_first("cheaper to delete", on("n", cost("-5")), on("n", cost("3")), vec![]);
    assert_deleted_first(
        "on a node with more replicas",
        on("n", ready(since)),
        on("m", ready("1970-01-01T00:11:00Z")),
        vec![pod("c", on("n", ready("1970-01-01T00:00:00Z")))],
    );
    assert_deleted_first(
        "ready for a shorter time",
        on("n", ready("1970-01-01T00:11:00Z")),
        on("n", ready(since)),
        vec![],
    );
    assert_deleted_first("restarted more", on("n", restarted(3)), on("n", restarted(1)), vec![]);

    let created_at = |at: &str| json!({"metadata": {"creationTimestamp": at}});
    assert_deleted_first(
        "newer",
        on("n", created_at("1970-01-01T00:00:09Z")),
        on("n", created_at("1970-01-01T00:00:01Z")),
        vec![],
    );
}

#[test]
fn status_counts_ready_and_available_replicas() {
    let min = |seconds: i32| json!({"spec": {"minReadySeconds": seconds}});
    let is_ready = || pod("p", ready("1970-01-01T00:16:30Z"));
    let counted = "update replicasets d/s/status";
    let all = "status.fullyLabeledReplicas=1 status.readyReplicas=1 status.replicas=1";

    assert_plan(
        "ready is available",
        vec![set(1, json!({})), is_ready()],
        &[&format!("{counted} status.availableReplicas=1 {all}")],
    );
    assert_plan(
        "for long enough",
        vec![set(1, min(10)), is_ready()],
        &[&format!("{counted} status.availableReplicas=1 {all}")],
    );
    assert_plan("not yet", vec![set(1, min(12)), is_ready()], &[&format!("{counted} {all}"), "again +2s"]);

    let other = json!({"metadata": {"labels": {"tier": "x"}}});
    let mut labelled = set(1, json!({"status": {"replicas": 1}}));
    labelled["spec"]["template"]["metadata"]["labels"]["tier"] = "y".into();
    assert_plan("other labels than the template's", vec![labelled, pod("p", other)], &[]);
}

#[test]
fn pod_change_enqueues_owner_or_matching_sets() {
    let mut world = World::of([set(1, json!({}))]);
    let change = world.put(pod("p", json!({})));
    assert_eq!(world.affected_keys(&ReplicaSets, &change), "d/s");

    let change = world.put(orphan("p", json!({})));
    assert_eq!(world.affected_keys(&ReplicaSets, &change), "d/s", "it was its set's, and fits it still");

    let change = world.put(orphan("p", json!({"metadata": {"labels": {"a": "c"}}})));
    assert_eq!(world.affected_keys(&ReplicaSets, &change), "");

    let change = world.remove(&pod("p", json!({})));
    assert_eq!(world.affected_keys(&ReplicaSets, &change), "");
}

#[test]
fn reports_rejection_once_while_pods_are_missing() {
    let quota = "pods \"s-x2\" is forbidden: exceeded quota: q";
    let failure_status = |message: &str| json!({"status": {"conditions": [{"type": FAILURE, "status": "True", "reason": "FailedCreate", "message": message}]}});
    let check_rejection = |what: &str, message: Option<&str>, is_reported: bool| {
        let world = World::of([set(
            2,
            message.map(failure_status).unwrap_or_default().as_object().map_or(json!({}), |o| json!(o)),
        )]);
        let actions = ReplicaSets.on_rejected(&world.context(), &Key::new("d", "s"), quota);
        let lines = world.lines(&Plan { actions, again_at: None });
        let expected = format!("warning ReplicaSet d/s FailedCreate: Error creating: {quota}");
        assert_eq!(lines.last(), is_reported.then_some(&expected), "{what}");
        assert_eq!(lines.len(), if is_reported { 2 } else { 0 }, "{what}");
    };

    check_rejection("the first", None, true);
    check_rejection("only the pod name differs", Some("pods \"s-b7\" is forbidden: exceeded quota: q"), false);
    check_rejection("for another reason", Some("pods \"s-b7\" is forbidden: violates PodSecurity"), true);

    let mut failing = counts(1, json!({}));
    merge(&mut failing, failure_status(quota));
    assert_plan(
        "pods are missing: the condition stays",
        vec![set(2, failing.clone()), pod("p", json!({}))],
        &["create pods d/s-*"],
    );
    assert_plan(
        "all pods exist: the condition is removed",
        vec![set(1, failing), pod("p", json!({}))],
        &["update replicasets d/s/status status.conditions-"],
    );
}
