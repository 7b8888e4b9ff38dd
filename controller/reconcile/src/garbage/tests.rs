//! Table tests for every garbage collection case in the Kubernetes documentation.

use super::*;
use crate::action::{Liveness, Settings};
use jiff::Timestamp;
use skiff_view::Resource;

/// A test object. ConfigMaps default to namespace `d`.
struct TestObject {
    resource: Resource,
    namespace: &'static str,
    uid: &'static str,
    meta: Value,
}

fn map(uid: &'static str) -> TestObject {
    TestObject { resource: Resource::new("", "v1", "configmaps"), namespace: "d", uid, meta: json!({}) }
}

fn role(uid: &'static str) -> TestObject {
    let resource = Resource::new("rbac.authorization.k8s.io", "v1", "clusterroles");
    TestObject { resource, namespace: "", uid, meta: json!({}) }
}

impl TestObject {
    fn within(self, namespace: &'static str) -> Self {
        TestObject { namespace, ..self }
    }
    fn deleting(mut self, finalizers: &[&str]) -> Self {
        self.meta["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        self.with_finalizers(finalizers)
    }
    fn with_finalizers(mut self, finalizers: &[&str]) -> Self {
        self.meta["finalizers"] = json!(finalizers);
        self
    }
    /// A reference: (apiVersion, kind, name and uid, blockOwnerDeletion).
    fn of(mut self, api_version: &str, kind: &str, name: &str, uid: &str, blocks: bool) -> Self {
        let reference =
            json!({"apiVersion": api_version, "kind": kind, "name": name, "uid": uid, "blockOwnerDeletion": blocks});
        match self.meta["ownerReferences"].as_array_mut() {
            Some(list) => list.push(reference),
            None => self.meta["ownerReferences"] = json!([reference]),
        }
        self
    }
    fn of_map(self, uid: &str) -> Self {
        self.of("v1", "ConfigMap", uid, uid, true)
    }
}

fn world(objects: Vec<TestObject>) -> View {
    let mut view = crate::testing::empty_view();
    for test_object in objects {
        put(&mut view, test_object);
    }
    view
}

fn put(view: &mut View, test_object: TestObject) -> Change {
    let mut meta = test_object.meta;
    for (field, text) in [
        ("name", test_object.uid),
        ("namespace", test_object.namespace),
        ("uid", test_object.uid),
        ("resourceVersion", "7"),
    ] {
        meta[field] = json!(text);
    }
    let object = json!({"metadata": meta}).to_string();
    view.apply(&test_object.resource, &Key::new(test_object.namespace, test_object.uid), Some(object.as_bytes()))
        .unwrap()
}

fn planned(view: &View, uid: &str) -> Plan {
    let settings = Settings {
        ca: String::new(),
        eviction_grace_ms: 0,
        stateful_failover: Default::default(),
        event_ttl_seconds: 0,
        balancer_pool: Vec::new(),
        virtual_ip: None,
        pod_ranges: vec![crate::PodRange::of([10, 42, 0, 0], 16)],
    };

    let context = Context {
        view,
        now: Timestamp::UNIX_EPOCH,
        settings: &settings,
        liveness: &Liveness::default(),
        reached: &|_| true,
        usage: &Default::default(),
    };
    GarbageCollector.plan(&context, &uid_key(uid))
}

/// A plan summary: deletions with their propagation, remaining owners or finalizers, events, and requeues.
fn summarize(plan: &Plan) -> String {
    let mut lines: Vec<String> = plan
        .actions
        .iter()
        .map(|action| match action {
            Action::Delete { uid, propagation, resource_version, .. } => {
                assert_eq!(resource_version.as_deref(), Some("7"), "a deletion is conditional on the version read");
                format!("delete {uid} {}", propagation.unwrap_or("-"))
            }
            Action::Patch { key, patch, .. } => {
                assert_eq!(patch["metadata"]["resourceVersion"], "7", "a patch is conditional on the version read");
                let owners = patch["metadata"].get("ownerReferences").map(|owners| {
                    let describe = |o: &Value| {
                        format!(
                            "{}{}",
                            o["uid"].as_str().unwrap(),
                            if o["blockOwnerDeletion"] == true { "!" } else { "" }
                        )
                    };
                    format!(
                        "owners[{}]",
                        owners.as_array().into_iter().flatten().map(describe).collect::<Vec<_>>().join(",")
                    )
                });
                let finalizers = patch["metadata"].get("finalizers").map(|f| format!("finalizers{f}"));
                format!("{} {}", key.name, owners.or(finalizers).unwrap())
            }
            Action::Event(note) => format!("event {}", note.reason),
            other => panic!("{other:?}"),
        })
        .collect();
    if plan.again_at.is_some() {
        lines.push("again".into());
    }
    lines.join("; ")
}

fn check(what: &str, objects: Vec<TestObject>, uid: &str, expected: &str) {
    assert_eq!(summarize(&planned(&world(objects), uid)), expected, "{what}");
}

#[test]
fn collects_dependents_by_owner_state() {
    check("no owner", vec![map("x")], "x", "");
    check("its owner exists", vec![map("o"), map("x").of_map("o")], "x", "");
    check("its owner is gone", vec![map("x").of_map("o")], "x", "delete x Background");
    check(
        "a namesake with another uid",
        vec![map("o"), map("x").of("v1", "ConfigMap", "o", "old", true)],
        "x",
        "delete x Background",
    );
    check(
        "the uid under another name",
        vec![map("o"), map("x").of("v1", "ConfigMap", "p", "o", true)],
        "x",
        "delete x Background",
    );
    check("one of two is gone", vec![map("o"), map("x").of_map("o").of_map("p")], "x", "x owners[o!]");
    check("both are gone", vec![map("x").of_map("o").of_map("p")], "x", "delete x Background");
    check("already being deleted", vec![map("x").of_map("o").deleting(&["a.example/b"])], "x", "");
    check("it has the orphan finalizer", vec![map("x").of_map("o").with_finalizers(&[ORPHAN])], "x", "delete x Orphan");
    check(
        "it has the foreground finalizer",
        vec![map("x").of_map("o").with_finalizers(&[FOREGROUND])],
        "x",
        "delete x Foreground",
    );
    check(
        "an owner that is being deleted by itself still owns",
        vec![map("o").deleting(&["a.example/b"]), map("x").of_map("o")],
        "x",
        "",
    );
    check("an owner that orphans still owns", vec![map("o").deleting(&[ORPHAN]), map("x").of_map("o")], "x", "");
}

#[test]
fn unknown_is_not_absent() {
    let certificate = |x: TestObject| x.of("cert-manager.io/v1", "Certificate", "c", "c", true);

    check("a kind that is not served", vec![certificate(map("x"))], "x", "again");
    check("beside one that is gone", vec![certificate(map("x").of_map("o"))], "x", "again");
    check("alongside an existing owner", vec![map("o"), certificate(map("x").of_map("o"))], "x", "again");

    let old = map("x").of("extensions/v1beta1", "Deployment", "d", "d", true);
    check("a version that is not served", vec![old], "x", "again");
    check("a namespaced owner of a cluster-scoped object", vec![role("x").of_map("o")], "x", "again");

    // It may be the owner or another object with the same name.
    let mut view = world(vec![map("x").of_map("o")]);
    let unreadable: &[u8] = b"7";
    assert!(view.apply(&map("o").resource, &Key::new("d", "o"), Some(unreadable)).is_err());
    assert_eq!(summarize(&planned(&view, "x")), "again", "an owner that cannot be read");
    check(
        "a review is never an owner",
        vec![map("x").of("authorization.k8s.io/v1", "SubjectAccessReview", "r", "r", true)],
        "x",
        "again",
    );
}

#[test]
fn owners_must_share_namespace_or_be_cluster_scoped() {
    check(
        "an owner in another namespace",
        vec![map("o").within("e"), map("x").of_map("o")],
        "x",
        "event OwnerRefInvalidNamespace; delete x Background",
    );

    let of_role = |x: TestObject| x.of("rbac.authorization.k8s.io/v1", "ClusterRole", "r", "r", true);
    check("an owner without a namespace", vec![role("r"), of_role(map("x"))], "x", "");
    check("the same, gone", vec![of_role(map("x"))], "x", "delete x Background");
    check("the owner is also cluster-scoped", vec![role("r"), of_role(role("x"))], "x", "");

    let scaler = TestObject { resource: Resource::new("autoscaling", "v2", "horizontalpodautoscalers"), ..map("h") };
    let owned = map("x").of("autoscaling/v2", "HorizontalPodAutoscaler", "h", "h", true);
    check("a kind without a version v1", vec![scaler, owned], "x", "");
}

#[test]
fn foreground_deletion_waits_for_blocking_dependents() {
    let waiting = || map("o").deleting(&[FOREGROUND]);
    check("the owner waits for blocking dependents", vec![waiting(), map("x").of_map("o")], "o", "");
    check("the dependent is deleted", vec![waiting(), map("x").of_map("o")], "x", "delete x Background");
    check(
        "in the foreground where it has its own",
        vec![waiting(), map("x").of_map("o"), map("y").of_map("x")],
        "x",
        "delete x Foreground",
    );
    check(
        "not if it has another owner",
        vec![waiting(), map("p"), map("x").of_map("o").of_map("p")],
        "x",
        "x owners[p!]",
    );
    check(
        "unless that owner is also being deleted",
        vec![waiting(), map("p").deleting(&[FOREGROUND]), map("x").of_map("o").of_map("p")],
        "x",
        "delete x Background",
    );

    let free = map("x").of("v1", "ConfigMap", "o", "o", false);
    check("a non-blocking dependent is not waited for", vec![waiting(), free], "o", "o finalizers[]");
    let free = map("x").of("v1", "ConfigMap", "o", "o", false);
    check("but is still deleted", vec![waiting(), free], "x", "delete x Background");

    check(
        "no dependents left",
        vec![map("o").deleting(&["a.example/b", FOREGROUND])],
        "o",
        "o finalizers[\"a.example/b\"]",
    );
    check(
        "orphaning takes precedence",
        vec![map("o").deleting(&[FOREGROUND, ORPHAN]), map("x").of_map("o")],
        "o",
        "x owners[]",
    );
}

#[test]
fn breaks_ownership_cycles() {
    let pair = || vec![map("a").of_map("b").deleting(&[FOREGROUND]), map("b").of_map("a")];
    check("the first waits for the second", pair(), "a", "");
    check("the second must not hold the first", pair(), "b", "b owners[a]");

    let both = || vec![map("a").of_map("b").deleting(&[FOREGROUND]), map("b").of_map("a").deleting(&[FOREGROUND])];
    check("both are in foreground deletion", both(), "a", "a owners[b]");

    let three = || {
        let waits = |x: TestObject| x.deleting(&[FOREGROUND]);
        vec![waits(map("a").of_map("c")), waits(map("b").of_map("a")), waits(map("c").of_map("b"))]
    };
    check("three in a ring", three(), "b", "b owners[a]");
    check("one that owns itself", vec![map("a").of_map("a").deleting(&[FOREGROUND])], "a", "a owners[a]");
    check("an ownership cycle with no deletion requested", vec![map("a").of_map("b"), map("b").of_map("a")], "a", "");
}

#[test]
fn orphaning_releases_dependents_before_the_owner() {
    let owner = || map("o").deleting(&[ORPHAN]);
    check(
        "dependents are orphaned first",
        vec![owner(), map("x").of_map("o"), map("y").of_map("o").of_map("p")],
        "o",
        "x owners[]; y owners[p!]",
    );
    check("then the owner is deleted", vec![owner()], "o", "o finalizers[]");
}

/// Any change to a plan's inputs enqueues its key.
#[test]
fn changes_enqueue_affected_objects() {
    let mut view = world(vec![map("o"), map("x").of_map("o")]);
    let mut enqueued_by = |test_object: TestObject| {
        let change = put(&mut view, test_object);
        GarbageCollector.keys(&view, &change).into_iter().map(|k| k.name).collect::<Vec<_>>()
    };

    assert_eq!(enqueued_by(map("o").deleting(&[FOREGROUND])), ["o", "x"], "an owner enters foreground deletion");
    assert_eq!(enqueued_by(map("o").deleting(&[FOREGROUND, "a.example/b"])), ["o"], "it waits already");
    assert_eq!(
        enqueued_by(map("x").of("v1", "ConfigMap", "o", "o", false)),
        ["x", "o"],
        "a dependent holds it no longer"
    );
    assert_eq!(enqueued_by(map("x").of_map("o")), ["x"], "and holds it again");
    assert_eq!(enqueued_by(map("x")), ["o"], "a dependent drops its owner");
}
