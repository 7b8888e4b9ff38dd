//! Table tests for the StatefulSet controller.

use super::*;
use crate::testing::{World, merge, object, owned_by};
use skiff_json::{Value, json};

/// A set `s` with this many replicas and the image `1`.
fn set(replicas: i32, rest: Value) -> Value {
    let mut set = object(
        "apps/v1",
        "StatefulSet",
        "s",
        json!({"spec": {"replicas": replicas, "serviceName": "web", "selector": {"matchLabels": {"a": "b"}},
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "1"}]}}}}),
    );
    merge(&mut set, rest);
    set
}

fn image(image: &str) -> Value {
    json!({"spec": {"template": {"spec": {"containers": [{"name": "c", "image": image}]}}}})
}

/// The revision that the plan creates for this image.
fn revision(image_name: &str, number: i64) -> Value {
    let world = World::of([set(0, image(image_name))]);
    let created = world.plan(&StatefulSets, "d/s").actions.into_iter().find_map(|action| match action {
        Action::Create { resource, object, .. } if resource.plural == "controllerrevisions" => Some(object),
        _ => None,
    });
    let mut created = created.unwrap();
    created["revision"] = number.into();
    merge(&mut created, json!({"metadata": {"uid": format!("r{number}"), "resourceVersion": "7"}}));
    created
}

fn pod(number: i32, pod_revision: &Value, rest: Value) -> Value {
    let labels = json!({"a": "b", REVISION: pod_revision["metadata"]["name"]});
    let owners = owned_by("apps/v1", "StatefulSet", "s");
    let meta = json!({"metadata": {"labels": labels, "ownerReferences": owners}, "spec": {"containers": []}});
    let mut pod = object("v1", "Pod", &format!("s-{number}"), meta);
    merge(&mut pod, rest);
    pod
}

fn ready() -> Value {
    json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": "1970-01-01T00:16:30Z"}]}})
}

fn unready(since: &str) -> Value {
    let ready = json!([{"type": "Ready", "status": "False", "lastTransitionTime": since}]);
    json!({"status": {"phase": "Running", "startTime": "1970-01-01T00:10:00Z", "conditions": ready}})
}

fn deleting() -> Value {
    json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z"}})
}

/// Asserts the writes other than statuses and events.
fn assert_writes(what: &str, objects: Vec<Value>, expected: &[&str]) {
    let world = World::of(objects);
    let lines = world.lines(&world.plan(&StatefulSets, "d/s"));
    let is_write =
        |line: &&String| !["event", "warning", "update statefulsets"].iter().any(|other| line.starts_with(other));
    assert_eq!(lines.iter().filter(is_write).collect::<Vec<_>>(), expected, "{what}");
}

#[test]
fn creates_pods_in_order() {
    let first_revision = revision("1", 1);
    let none = json!({});
    let objects = |pods: Vec<Value>| [vec![set(3, json!({})), revision("1", 1)], pods].concat();
    let name = first_revision["metadata"]["name"].as_str().unwrap();

    assert_writes(
        "the first",
        vec![set(3, json!({}))],
        &[&format!("create controllerrevisions d/{name}"), "create pods d/s-0"],
    );
    assert_writes("it is not ready", objects(vec![pod(0, &first_revision, none.clone())]), &[]);
    assert_writes("the next", objects(vec![pod(0, &first_revision, ready())]), &["create pods d/s-1"]);
    assert_writes(
        "a gap is filled first",
        objects(vec![pod(0, &first_revision, ready()), pod(2, &first_revision, ready())]),
        &["create pods d/s-1"],
    );
    assert_writes("one that ends is waited for", objects(vec![pod(0, &first_revision, deleting())]), &[]);

    let failed = json!({"status": {"phase": "Failed"}});
    let recreate = ["delete pods d/s-0", "create pods d/s-0"];
    assert_writes("a failed pod is recreated", objects(vec![pod(0, &first_revision, failed.clone())]), &recreate);

    let mut again = failed;
    merge(
        &mut again,
        json!({"metadata": {"creationTimestamp": "1970-01-01T00:16:39Z", "annotations": {"skiff.dev/failures": "2"}}}),
    );
    assert_writes("repeated failures back off", objects(vec![pod(0, &first_revision, again)]), &["again +3s"]);

    let orphaned = json!({"metadata": {"ownerReferences": []}, "status": {"phase": "Failed"}});
    let reference = owned_by("apps/v1", "StatefulSet", "s");
    let adopt = format!("patch pods d/s-0 metadata.ownerReferences={reference}");
    assert_writes(
        "a failed orphan is adopted and recreated",
        objects(vec![pod(0, &first_revision, orphaned)]),
        &[&adopt, recreate[0], recreate[1]],
    );

    let parallel = json!({"spec": {"podManagementPolicy": "Parallel"}});
    assert_writes(
        "Parallel creates all pods at once",
        vec![set(2, parallel), first_revision.clone()],
        &["create pods d/s-0", "create pods d/s-1"],
    );

    let from = json!({"spec": {"ordinals": {"start": 5}}});
    assert_writes("a custom start ordinal", vec![set(1, from), first_revision.clone()], &["create pods d/s-5"]);
    assert_writes("a set that is being deleted creates no pods", vec![set(1, deleting()), first_revision], &[]);
}

#[test]
fn scales_down_from_highest_ordinal() {
    let first_revision = revision("1", 1);
    let objects = |replicas: i32, pods: Vec<Value>| [vec![set(replicas, json!({})), revision("1", 1)], pods].concat();
    let all = || (0..3).map(|n| pod(n, &first_revision, ready())).collect::<Vec<_>>();

    assert_writes("the highest", objects(1, all()), &["delete pods d/s-2"]);

    let mut terminating = all();
    merge(&mut terminating[2], deleting());
    assert_writes("one at a time", objects(1, terminating), &[]);

    let unready =
        |count: i32| (0..count).map(|n| pod(n, &first_revision, unready("1970-01-01T00:16:39Z"))).collect::<Vec<_>>();
    assert_writes("not while a lower one is unavailable too", objects(0, unready(3)), &[]);
    assert_writes("the only unavailable pod is deleted", objects(0, unready(1)), &["delete pods d/s-0"]);
    assert_writes(
        "broken ones too",
        objects(0, (0..2).map(|n| pod(n, &first_revision, json!({}))).collect()),
        &["delete pods d/s-1"],
    );
}

#[test]
fn updates_from_highest_ordinal() {
    let old = revision("1", 1);
    let new = revision("2", 2);
    let objects = |rest: Value, pods: Vec<Value>| {
        let mut set = set(2, image("2"));
        merge(&mut set, json!({"status": {"replicas": 2, "currentRevision": old["metadata"]["name"]}}));
        merge(&mut set, rest);
        [vec![set, revision("1", 1), revision("2", 2)], pods].concat()
    };
    let both = || vec![pod(0, &old, ready()), pod(1, &old, ready())];

    assert_writes("the highest", objects(json!({}), both()), &["delete pods d/s-1"]);
    assert_writes(
        "then the next",
        objects(json!({}), vec![pod(0, &old, ready()), pod(1, &new, ready())]),
        &["delete pods d/s-0"],
    );
    assert_writes("which waits for it", objects(json!({}), vec![pod(0, &old, ready()), pod(1, &new, json!({}))]), &[]);

    let rolling =
        |fields: Value| json!({"spec": {"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": fields}}});
    assert_writes("not below the partition", objects(rolling(json!({"partition": 2})), both()), &[]);
    assert_writes(
        "several at once",
        objects(rolling(json!({"maxUnavailable": 2})), both()),
        &["delete pods d/s-1", "delete pods d/s-0"],
    );
    assert_writes(
        "only when the user deletes them",
        objects(json!({"spec": {"updateStrategy": {"type": "OnDelete"}}}), both()),
        &[],
    );

    let broken = vec![pod(0, &old, ready()), pod(1, &old, json!({}))];
    assert_writes("a broken one is not waited for", objects(json!({}), broken), &["delete pods d/s-1"]);
}

/// Three members, some of them unavailable for unrelated reasons.
#[test]
fn update_respects_max_unavailable() {
    let old = revision("1", 1);
    let new = revision("2", 2);
    // One pod that was ready before, and one that never was.
    let unavailable = unready("1970-01-01T00:16:39Z");
    let broken = unready("1970-01-01T00:10:01Z");
    let assert_writes = |what: &str, spec: Value, pods: [(&Value, &Value); 3], expected: &[&str]| {
        let mut set = set(3, image("2"));
        merge(&mut set, json!({"spec": spec, "status": {"replicas": 3, "currentRevision": old["metadata"]["name"]}}));
        let pods =
            pods.iter().enumerate().map(|(n, (pod_revision, rest))| pod(n as i32, pod_revision, Value::clone(rest)));
        assert_writes(what, [set, old.clone(), new.clone()].into_iter().chain(pods).collect(), expected);
    };

    let in_order = json!({});
    let parallel = || json!({"podManagementPolicy": "Parallel"});
    let serves = ready();
    let starts = json!({});
    let rejoins = |first| [(&old, first), (&old, &serves), (&new, &starts)];
    assert_writes("an unready pod waits for an updated one", in_order.clone(), rejoins(&unavailable), &["again +59s"]);

    let middle = |rest| [(&old, &serves), (&old, rest), (&old, &serves)];
    assert_writes("a short fault is waited for", in_order.clone(), middle(&unavailable), &["again +59s"]);
    let long_away = unready("1970-01-01T00:15:40Z");
    assert_writes("a long fault is not waited for", in_order.clone(), middle(&long_away), &["delete pods d/s-1"]);
    assert_writes("the same in any order", parallel(), rejoins(&unavailable), &[]);
    assert_writes("a pod that was never ready", in_order, rejoins(&broken), &["delete pods d/s-0"]);

    let all = |rest| [(&old, rest), (&old, rest), (&old, rest)];
    assert_writes("all pods are unready", parallel(), all(&unavailable), &["delete pods d/s-2", "again +59s"]);
    let stuck = unready("1970-01-01T00:15:40Z");
    let gone = ["delete pods d/s-2", "delete pods d/s-1", "delete pods d/s-0"];
    assert_writes("all pods are unready for a minute", parallel(), all(&stuck), &gone);
    assert_writes("all are broken", parallel(), all(&broken), &gone);

    let slowly = json!({"podManagementPolicy": "Parallel", "minReadySeconds": 30});
    assert_writes("minReadySeconds has not passed", slowly, all(&serves), &["again +20s"]);
    let below = json!({"podManagementPolicy": "Parallel", "updateStrategy": {"rollingUpdate": {"partition": 1}}});
    assert_writes(
        "an unavailable pod below the partition",
        below,
        [(&old, &unavailable), (&old, &serves), (&old, &serves)],
        &[],
    );
}

#[test]
fn pod_below_partition_uses_current_revision() {
    let old = revision("1", 1);
    let new = revision("2", 2);
    let check = |partition: i32, expected: &str| {
        let rolling = json!({"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": partition}}});
        let mut set = set(1, image("2"));
        merge(&mut set, json!({"spec": rolling, "status": {"currentRevision": old["metadata"]["name"]}}));

        let world = World::of([set, old.clone(), new.clone()]);
        let plan = world.plan(&StatefulSets, "d/s");
        let Some(Action::Create { object, .. }) = plan.actions.first() else { panic!("{plan:?}") };
        assert_eq!(object["spec"]["containers"][0]["image"], expected, "{partition}");
        assert_eq!((&object["spec"]["hostname"], &object["spec"]["subdomain"]), (&json!("s-0"), &json!("web")));
    };

    check(0, "2");
    check(1, "1");
}

#[test]
fn rollback_makes_old_revision_newest() {
    let old = revision("1", 1);
    let new = revision("2", 2);
    let name = old["metadata"]["name"].as_str().unwrap();
    assert_writes(
        "the revision already exists",
        vec![set(0, image("1")), old.clone(), new],
        &[&format!("patch controllerrevisions d/{name} revision=3")],
    );
}

#[test]
fn prunes_old_revisions() {
    let limit = json!({"spec": {"revisionHistoryLimit": 1}});
    let all: Vec<_> = (1..=4).map(|n| revision(&n.to_string(), n)).collect();
    let mut set = set(1, image("4"));
    merge(&mut set, limit);
    let used = pod(0, &all[0], json!({}));
    let name = all[1]["metadata"]["name"].as_str().unwrap().to_owned();

    let objects = [vec![set, used], all].concat();
    let world = World::of(objects);
    let lines = world.lines(&world.plan(&StatefulSets, "d/s"));

    let gone: Vec<_> = lines.iter().filter(|line| line.starts_with("delete controllerrevisions")).collect();
    assert_eq!(gone, [&format!("delete controllerrevisions d/{name}")], "not the one that a pod is of, nor the newest");
}

#[test]
fn claims_follow_retention_policy() {
    let first_revision = revision("1", 1);
    let claims = json!({"spec": {"volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"]}}]}});
    let set_with = |replicas: i32, policy: Value| {
        let mut set = set(replicas, claims.clone());
        merge(&mut set, json!({"spec": {"persistentVolumeClaimRetentionPolicy": policy}}));
        set
    };

    let keep = json!({"whenDeleted": "Retain", "whenScaled": "Retain"});
    let creates = ["create persistentvolumeclaims d/data-s-0", "create pods d/s-0"];
    assert_writes("each pod gets a PVC", vec![set_with(1, keep.clone()), first_revision.clone()], &creates);

    let claim = |rest: Value| object("v1", "PersistentVolumeClaim", "data-s-0", rest);
    assert_writes(
        "the PVC already exists",
        vec![set_with(1, keep.clone()), first_revision.clone(), claim(json!({}))],
        &creates[1..],
    );
    assert_writes(
        "the PVC is being deleted: the pod waits for a new one",
        vec![set_with(1, keep.clone()), first_revision.clone(), claim(deleting())],
        &[],
    );

    let leaving = |policy: Value| {
        vec![set_with(0, policy), first_revision.clone(), claim(json!({})), pod(0, &first_revision, ready())]
    };
    assert_writes("it stays", leaving(keep), &["delete pods d/s-0"]);
    let owner = json!([{"apiVersion": "v1", "blockOwnerDeletion": true, "controller": true, "kind": "Pod", "name": "s-0", "uid": "s-0"}]);
    let set_owner = format!("update persistentvolumeclaims d/data-s-0 metadata.ownerReferences={owner}");
    assert_writes(
        "the PVC is marked for deletion with the pod beforehand",
        leaving(json!({"whenScaled": "Delete"})),
        &[&set_owner],
    );

    for (version, kind) in [("v1", "ConfigMap"), ("apps/v1", "StatefulSet")] {
        let mut objects = leaving(json!({"whenScaled": "Delete"}));
        objects[2] = claim(json!({"metadata": {"ownerReferences": owned_by(version, kind, "other")}}));
        assert_writes("another controller owns the PVC, and the pod is deleted", objects, &["delete pods d/s-0"]);
    }
}

#[test]
fn status_reports_counts_and_finished_update() {
    let old = revision("1", 1);
    let new = revision("2", 2);
    let status = |pods: Vec<Value>| {
        let mut set = set(2, image("2"));
        merge(
            &mut set,
            json!({"metadata": {"generation": 4}, "status": {"replicas": 2, "currentRevision": old["metadata"]["name"]}}),
        );
        let world = World::of([vec![set, old.clone(), new.clone()], pods].concat());
        let plan = world.plan(&StatefulSets, "d/s");
        let status = plan.actions.iter().find_map(|action| match action {
            Action::Update { object, subresource: Some("status"), .. } => Some(object["status"].clone()),
            _ => None,
        });
        status.unwrap()
    };

    let half = status(vec![pod(0, &old, ready()), pod(1, &new, ready())]);
    assert_eq!(
        (&half["currentRevision"], &half["updateRevision"]),
        (&old["metadata"]["name"], &new["metadata"]["name"])
    );
    let counts =
        |status: &Value| ["replicas", "readyReplicas", "currentReplicas", "updatedReplicas"].map(|f| status[f].clone());
    assert_eq!(counts(&half), [2, 2, 1, 1].map(Value::from));

    let done = status(vec![pod(0, &new, ready()), pod(1, &new, ready())]);
    assert_eq!((&done["currentRevision"], &done["observedGeneration"]), (&new["metadata"]["name"], &json!(4)));
    assert_eq!(counts(&done), [2, 2, 2, 2].map(Value::from));
}

#[test]
fn parses_ordinal_from_pod_name() {
    let check = |pod: &str, expected: Option<i32>| assert_eq!(ordinal("web", pod), expected, "{pod}");
    check("web-0", Some(0));
    check("web-17", Some(17));
    check("web-07", None);
    check("web-", None);
    check("web-x", None);
    check("web-1-2", None);
    check("webs-1", None);
}
