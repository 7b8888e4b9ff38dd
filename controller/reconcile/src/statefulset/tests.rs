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
    let made = world.plan(&StatefulSets, "d/s").actions.into_iter().find_map(|action| match action {
        Action::Create { resource, object, .. } if resource.plural == "controllerrevisions" => Some(object),
        _ => None,
    });
    let mut made = made.unwrap();
    made["revision"] = number.into();
    merge(&mut made, json!({"metadata": {"uid": format!("r{number}"), "resourceVersion": "7"}}));
    made
}

fn pod(number: i32, of: &Value, rest: Value) -> Value {
    let labels = json!({"a": "b", REVISION: of["metadata"]["name"]});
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
fn is(what: &str, objects: Vec<Value>, expect: &[&str]) {
    let world = World::of(objects);
    let lines = world.lines(&world.plan(&StatefulSets, "d/s"));
    let is_write =
        |line: &&String| !["event", "warning", "update statefulsets"].iter().any(|other| line.starts_with(other));
    assert_eq!(lines.iter().filter(is_write).collect::<Vec<_>>(), expect, "{what}");
}

#[test]
fn creates_pods_in_order() {
    let (one, none) = (revision("1", 1), json!({}));
    let with = |pods: Vec<Value>| [vec![set(3, json!({})), revision("1", 1)], pods].concat();
    let name = one["metadata"]["name"].as_str().unwrap();
    is("the first", vec![set(3, json!({}))], &[&format!("create controllerrevisions d/{name}"), "create pods d/s-0"]);
    is("it is not ready", with(vec![pod(0, &one, none.clone())]), &[]);
    is("the next", with(vec![pod(0, &one, ready())]), &["create pods d/s-1"]);
    is("a gap is filled first", with(vec![pod(0, &one, ready()), pod(2, &one, ready())]), &["create pods d/s-1"]);
    is("one that ends is waited for", with(vec![pod(0, &one, deleting())]), &[]);
    let failed = json!({"status": {"phase": "Failed"}});
    let anew = ["delete pods d/s-0", "create pods d/s-0"];
    is("a failed pod is recreated", with(vec![pod(0, &one, failed.clone())]), &anew);
    let mut again = failed;
    merge(
        &mut again,
        json!({"metadata": {"creationTimestamp": "1970-01-01T00:16:39Z", "annotations": {"skiff.dev/failures": "2"}}}),
    );
    is("later, where that happens over and over", with(vec![pod(0, &one, again)]), &["again +3s"]);
    let nobody = json!({"metadata": {"ownerReferences": []}, "status": {"phase": "Failed"}});
    let reference = owned_by("apps/v1", "StatefulSet", "s");
    let adopt = format!("patch pods d/s-0 metadata.ownerReferences={reference}");
    is("also one that a set before it has left", with(vec![pod(0, &one, nobody)]), &[&adopt, anew[0], anew[1]]);
    let parallel = json!({"spec": {"podManagementPolicy": "Parallel"}});
    is("or all at once", vec![set(2, parallel), one.clone()], &["create pods d/s-0", "create pods d/s-1"]);
    let from = json!({"spec": {"ordinals": {"start": 5}}});
    is("from a number on", vec![set(1, from), one.clone()], &["create pods d/s-5"]);
    is("a set that is being deleted creates no pods", vec![set(1, deleting()), one], &[]);
}

#[test]
fn scales_down_from_highest_ordinal() {
    let one = revision("1", 1);
    let with = |replicas: i32, pods: Vec<Value>| [vec![set(replicas, json!({})), revision("1", 1)], pods].concat();
    let all = || (0..3).map(|n| pod(n, &one, ready())).collect::<Vec<_>>();
    is("the highest", with(1, all()), &["delete pods d/s-2"]);
    let mut going = all();
    merge(&mut going[2], deleting());
    is("one at a time", with(1, going), &[]);
    let unready = |count: i32| (0..count).map(|n| pod(n, &one, unready("1970-01-01T00:16:39Z"))).collect::<Vec<_>>();
    is("not while a lower one is unavailable too", with(0, unready(3)), &[]);
    is("the only unavailable pod is deleted", with(0, unready(1)), &["delete pods d/s-0"]);
    is("broken ones too", with(0, (0..2).map(|n| pod(n, &one, json!({}))).collect()), &["delete pods d/s-1"]);
}

#[test]
fn updates_from_highest_ordinal() {
    let (old, new) = (revision("1", 1), revision("2", 2));
    let with = |rest: Value, pods: Vec<Value>| {
        let mut set = set(2, image("2"));
        merge(&mut set, json!({"status": {"replicas": 2, "currentRevision": old["metadata"]["name"]}}));
        merge(&mut set, rest);
        [vec![set, revision("1", 1), revision("2", 2)], pods].concat()
    };
    let both = || vec![pod(0, &old, ready()), pod(1, &old, ready())];
    is("the highest", with(json!({}), both()), &["delete pods d/s-1"]);
    is("then the next", with(json!({}), vec![pod(0, &old, ready()), pod(1, &new, ready())]), &["delete pods d/s-0"]);
    is("which waits for it", with(json!({}), vec![pod(0, &old, ready()), pod(1, &new, json!({}))]), &[]);
    let rolling =
        |fields: Value| json!({"spec": {"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": fields}}});
    is("not below the partition", with(rolling(json!({"partition": 2})), both()), &[]);
    is(
        "several at once",
        with(rolling(json!({"maxUnavailable": 2})), both()),
        &["delete pods d/s-1", "delete pods d/s-0"],
    );
    is("only when the user deletes them", with(json!({"spec": {"updateStrategy": {"type": "OnDelete"}}}), both()), &[]);
    let broken = vec![pod(0, &old, ready()), pod(1, &old, json!({}))];
    is("a broken one is not waited for", with(json!({}), broken), &["delete pods d/s-1"]);
}

/// Three members, some of them unavailable for unrelated reasons.
#[test]
fn update_respects_max_unavailable() {
    let (old, new) = (revision("1", 1), revision("2", 2));
    // One pod that was ready before, and one that never was.
    let (away, broken) = (unready("1970-01-01T00:16:39Z"), unready("1970-01-01T00:10:01Z"));
    let is = |what: &str, spec: Value, pods: [(&Value, &Value); 3], expect: &[&str]| {
        let mut set = set(3, image("2"));
        merge(&mut set, json!({"spec": spec, "status": {"replicas": 3, "currentRevision": old["metadata"]["name"]}}));
        let pods = pods.iter().enumerate().map(|(n, (of, rest))| pod(n as i32, of, Value::clone(rest)));
        is(what, [set, old.clone(), new.clone()].into_iter().chain(pods).collect(), expect);
    };
    let (in_order, parallel) = (json!({}), || json!({"podManagementPolicy": "Parallel"}));
    let (serves, starts) = (ready(), json!({}));
    let rejoins = |first| [(&old, first), (&old, &serves), (&new, &starts)];
    is("one misses another that rejoins", in_order.clone(), rejoins(&away), &["again +59s"]);
    let middle = |rest| [(&old, &serves), (&old, rest), (&old, &serves)];
    is("a short fault is waited for", in_order.clone(), middle(&away), &["again +59s"]);
    let long_away = unready("1970-01-01T00:15:40Z");
    is("a long one is not", in_order.clone(), middle(&long_away), &["delete pods d/s-1"]);
    is("the same in any order", parallel(), rejoins(&away), &[]);
    is("one is broken from its beginning", in_order, rejoins(&broken), &["delete pods d/s-0"]);
    let all = |rest| [(&old, rest), (&old, rest), (&old, rest)];
    is("all miss each other", parallel(), all(&away), &["delete pods d/s-2", "again +59s"]);
    let stuck = unready("1970-01-01T00:15:40Z");
    let gone = ["delete pods d/s-2", "delete pods d/s-1", "delete pods d/s-0"];
    is("and have for a minute", parallel(), all(&stuck), &gone);
    is("all are broken", parallel(), all(&broken), &gone);
    let slowly = json!({"podManagementPolicy": "Parallel", "minReadySeconds": 30});
    is("all serve since a moment ago", slowly, all(&serves), &["again +20s"]);
    let below = json!({"podManagementPolicy": "Parallel", "updateStrategy": {"rollingUpdate": {"partition": 1}}});
    is("one is away that keeps its template", below, [(&old, &away), (&old, &serves), (&old, &serves)], &[]);
}

#[test]
fn pod_below_partition_uses_current_revision() {
    let (old, new) = (revision("1", 1), revision("2", 2));
    let check = |partition: i32, expect: &str| {
        let rolling = json!({"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": partition}}});
        let mut set = set(1, image("2"));
        merge(&mut set, json!({"spec": rolling, "status": {"currentRevision": old["metadata"]["name"]}}));
        let world = World::of([set, old.clone(), new.clone()]);
        let plan = world.plan(&StatefulSets, "d/s");
        let Some(Action::Create { object, .. }) = plan.actions.first() else { panic!("{plan:?}") };
        assert_eq!(object["spec"]["containers"][0]["image"], expect, "{partition}");
        assert_eq!((&object["spec"]["hostname"], &object["spec"]["subdomain"]), (&json!("s-0"), &json!("web")));
    };
    check(0, "2");
    check(1, "1");
}

#[test]
fn rollback_makes_old_revision_newest() {
    let (old, new) = (revision("1", 1), revision("2", 2));
    let name = old["metadata"]["name"].as_str().unwrap();
    is(
        "it is known",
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
    let one = revision("1", 1);
    let claims = json!({"spec": {"volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"]}}]}});
    let with = |replicas: i32, policy: Value| {
        let mut set = set(replicas, claims.clone());
        merge(&mut set, json!({"spec": {"persistentVolumeClaimRetentionPolicy": policy}}));
        set
    };
    let keep = json!({"whenDeleted": "Retain", "whenScaled": "Retain"});
    let made = ["create persistentvolumeclaims d/data-s-0", "create pods d/s-0"];
    is("its own", vec![with(1, keep.clone()), one.clone()], &made);
    let claim = |rest: Value| object("v1", "PersistentVolumeClaim", "data-s-0", rest);
    is("the PVC already exists", vec![with(1, keep.clone()), one.clone(), claim(json!({}))], &made[1..]);
    is(
        "the PVC is being deleted: the pod waits for a new one",
        vec![with(1, keep.clone()), one.clone(), claim(deleting())],
        &[],
    );
    let leaving = |policy: Value| vec![with(0, policy), one.clone(), claim(json!({})), pod(0, &one, ready())];
    is("it stays", leaving(keep), &["delete pods d/s-0"]);
    let owner = json!([{"apiVersion": "v1", "blockOwnerDeletion": true, "controller": true, "kind": "Pod", "name": "s-0", "uid": "s-0"}]);
    let goes = format!("update persistentvolumeclaims d/data-s-0 metadata.ownerReferences={owner}");
    is("the PVC is marked for deletion with the pod beforehand", leaving(json!({"whenScaled": "Delete"})), &[&goes]);
    for (version, kind) in [("v1", "ConfigMap"), ("apps/v1", "StatefulSet")] {
        let mut objects = leaving(json!({"whenScaled": "Delete"}));
        objects[2] = claim(json!({"metadata": {"ownerReferences": owned_by(version, kind, "other")}}));
        is("another controller owns the PVC, and the pod is deleted", objects, &["delete pods d/s-0"]);
    }
}

#[test]
fn status_reports_counts_and_finished_update() {
    let (old, new) = (revision("1", 1), revision("2", 2));
    let status = |pods: Vec<Value>| {
        let mut set = set(2, image("2"));
        merge(
            &mut set,
            json!({"metadata": {"generation": 4}, "status": {"replicas": 2, "currentRevision": old["metadata"]["name"]}}),
        );
        let world = World::of([vec![set, old.clone(), new.clone()], pods].concat());
        let plan = world.plan(&StatefulSets, "d/s");
        let told = plan.actions.iter().find_map(|action| match action {
            Action::Update { object, subresource: Some("status"), .. } => Some(object["status"].clone()),
            _ => None,
        });
        told.unwrap()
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
    let check = |pod: &str, expect: Option<i32>| assert_eq!(ordinal("web", pod), expect, "{pod}");
    check("web-0", Some(0));
    check("web-17", Some(17));
    check("web-07", None);
    check("web-", None);
    check("web-x", None);
    check("web-1-2", None);
    check("webs-1", None);
}
