//! Tests of the CSI decisions where a mistake would lose or leak data.

use crate::job::{Work, Write};
use crate::run::jobs;
use crate::world::{CsiState, LABEL};
use skiff_failover::fencing::{FENCES, LEASE_WITHHELD, REVOKED, UNREACHABLE};
use skiff_json::{Value, json};
use skiff_reconcile::{Liveness, NodeLiveness};
use skiff_view::{Key, Resource, View};

const DELETED_AT: &str = "2026-01-01T00:00:00Z";

/// `group/plural/namespace/name`, and the object; its uid is its name.
type Object = (&'static str, Value);

/// The fixture is driver `d` on node `b`, and its volume `v` bound to PVC `c`. Later objects replace earlier ones, and
/// null removes them. Node `a` is unreachable if `lapsed` is set.
#[track_caller]
fn check(more: &[Object], lapsed: Option<bool>, expected: &[&str]) {
    let defaults = [
        ("/pods/kube-system/d", json!({"metadata": {"labels": {LABEL: "d"}}, "spec": {"nodeName": "b"}})),
        ("storage.k8s.io/csinodes//a", json!({"spec": {"drivers": [{"name": "d", "nodeID": "A"}]}})),
        ("storage.k8s.io/csinodes//b", json!({"spec": {"drivers": [{"name": "d", "nodeID": "B"}]}})),
        ("storage.k8s.io/storageclasses//k", json!({"provisioner": "d"})),
        ("/persistentvolumeclaims/n/c", json!({"spec": {"volumeName": "v"}})),
        volume("Delete", "Bound"),
    ];

    let mut view = View::default();
    for (path, object) in defaults.iter().chain(more) {
        let [group, plural, namespace, name] = path.split('/').collect::<Vec<_>>()[..] else { panic!("{path}") };
        let mut stored = object.clone();
        for (field, value) in [("namespace", namespace), ("name", name), ("uid", name)] {
            stored["metadata"][field] = value.into();
        }
        let bytes = (!object.is_null()).then(|| stored.to_string().into_bytes());
        view.apply(&Resource::new(group, "v1", plural), &Key::new(namespace, name), bytes.as_deref()).unwrap();
    }

    let lost = lapsed.map(|lapsed| {
        (
            "a".to_owned(),
            NodeLiveness::Silent {
                stage: skiff_reconcile::Stage::Unreachable,
                since: jiff::Timestamp::UNIX_EPOCH,
                lapsed,
            },
        )
    });

    let describe = |work: Work| match work {
        Work::Stuck(why) => why,
        Work::Call(call, _) => format!("{} {:?}", call.nodes.join(","), call.request),
        Work::Write(Write::Delete(target)) => format!("delete {}", target.key),
        Work::Write(Write::Create(value) | Write::Change(_, value) | Write::Status(_, value)) => value.to_string(),
        Work::Write(Write::Event(_, message)) => message,
    };

    let world = CsiState { view: &view, liveness: &Liveness(lost.into_iter().collect()) };
    let found: Vec<_> = jobs(&world).into_iter().map(|job| describe(job.work)).collect();
    let fits = found.len() == expected.len() && found.iter().zip(expected).all(|(line, part)| line.contains(part));
    assert!(fits, "{found:?} instead of {expected:?}");
}

fn volume(policy: &str, phase: &str) -> Object {
    let spec = json!({"csi": {"driver": "d", "volumeHandle": "h"}, "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2"},
        "claimRef": {"namespace": "n", "name": "c", "uid": "c"}, "persistentVolumeReclaimPolicy": policy});
    let metadata = json!({"annotations": {"pv.kubernetes.io/provisioned-by": "d"}});
    ("/persistentvolumes//v", json!({"metadata": metadata, "spec": spec, "status": {"phase": phase}}))
}

fn attachment(deleted_at: Option<&str>) -> Object {
    let metadata = json!({"deletionTimestamp": deleted_at, "finalizers": ["external-attacher/d"], "annotations": {"csi.alpha.kubernetes.io/node-id": "A"}});
    let spec = json!({"nodeName": "a", "source": {"persistentVolumeName": "v"}});
    ("storage.k8s.io/volumeattachments//x", json!({"metadata": metadata, "spec": spec, "status": {"attached": true}}))
}

/// A node that reports the volume as in use.
fn node(taint: &str) -> Object {
    let status =
        json!({"volumesInUse": ["kubernetes.io/csi/d^h"], "volumesAttached": [{"name": "kubernetes.io/csi/d^h"}]});
    (
        "/nodes//a",
        json!({"metadata": {"annotations": {FENCES: "true"}}, "spec": {"taints": [{"key": taint}]}, "status": status}),
    )
}

#[test]
fn detaches_only_when_released_or_fenced() {
    let pod = |path, node: &str| {
        (
            path,
            json!({"spec": {"nodeName": node, "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]}}),
        )
    };

    check(&[pod("/pods/n/p", "a"), pod("/pods/n/q", "b")], None, &[r#""nodeName":"a""#, "Multi-Attach"]);
    check(&[attachment(None), ("/nodes//a", json!({}))], None, &["delete x", r#""volumesAttached":[{"name""#]);
    check(&[node("")], None, &[r#""volumesAttached":[]"#]);
    check(&[attachment(None), node(""), pod("/pods/n/q", "b")], None, &["Multi-Attach"]);
    check(&[attachment(None), node(UNREACHABLE)], Some(false), &[]);
    check(&[attachment(None), node("")], Some(true), &[]);
    check(&[attachment(None), node(UNREACHABLE)], Some(true), &["delete x"]);
    check(&[attachment(None), node(UNREACHABLE), pod("/pods/n/p", "a")], Some(true), &[]);
    check(&[attachment(None), node("node.kubernetes.io/out-of-service")], None, &["delete x"]);
    check(&[attachment(Some(DELETED_AT)), node("")], None, &[]);
    check(&[attachment(Some(DELETED_AT)), pod("/pods/n/q", "b")], None, &["Multi-Attach", "b Detach"]);
}

#[test]
fn a_pod_that_stays_on_a_lost_node_gives_up_only_a_replicated_volume() {
    let pod = |path, node: &str| {
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
        (path, json!({"spec": {"nodeName": node, "volumes": volumes}}))
    };
    let lost = |mark: &str| ("/nodes//a", json!({"metadata": {"annotations": {LEASE_WITHHELD: mark}}}));
    let mut replicated = volume("Delete", "Bound");
    replicated.1["spec"]["csi"]["driver"] = skiff_storage::replicated::DRIVER.into();

    let staying = [attachment(None), pod("/pods/n/p", "a")];
    let waiting = || pod("/pods/n/q", "b");
    let status = "volumesAttached";
    for (more, expected) in [
        (vec![lost(REVOKED), replicated.clone(), waiting()], vec!["delete x", status]),
        (vec![lost(REVOKED), replicated.clone()], vec![status]),
        (vec![lost("true"), replicated, waiting()], vec!["Multi-Attach", status]),
        (vec![lost(REVOKED), waiting()], vec!["Multi-Attach", status]),
    ] {
        check(&[&staying[..], &more].concat(), Some(true), &expected);
    }
}

#[test]
fn deletes_unused_data_through_trusted_node() {
    let gone = || ("/persistentvolumeclaims/n/c", Value::Null);
    let released = || volume("Delete", "Released");

    check(&[gone(), released()], None, &["b Delete"]);
    check(&[released()], None, &[]);
    check(&[gone(), volume("Retain", "Released")], None, &[]);
    check(&[gone(), released(), attachment(None), node("")], None, &[]);

    let own = |kind: &str| {
        let owner = json!({"apiVersion": "v1", "kind": kind, "name": "a", "uid": "a", "controller": true});
        json!({"metadata": {"labels": {LABEL: "d"}, "ownerReferences": [owner]}, "spec": {"nodeName": "a"}})
    };
    check(&[gone(), released(), ("/pods/kube-system/d", own("DaemonSet"))], None, &["a Delete"]);
    check(&[gone(), released(), ("/pods/kube-system/d", own("Node"))], None, &[]);
    check(&[gone(), released(), ("/pods/kube-system/d", Value::Null), ("/pods/n/e", own("DaemonSet"))], None, &[]);
}

#[test]
fn clone_source_must_be_owned_and_compatible() {
    let claim = |source: &Value, size: &str, mode: &str| {
        let metadata = json!({"finalizers": ["skiff.dev/provisioning"], "annotations": {"volume.kubernetes.io/storage-provisioner": "d"}});
        let spec = json!({"storageClassName": "k", "dataSourceRef": source, "volumeMode": mode, "resources": {"requests": {"storage": size}}});
        ("/persistentvolumeclaims/n/copy", json!({"metadata": metadata, "spec": spec}))
    };

    let mut source = json!({"kind": "PersistentVolumeClaim", "name": "c"});
    check(&[claim(&source, "2", "Filesystem")], None, &[r#"volume: Some(Handle { id: "h" })"#]);
    check(&[claim(&source, "1", "Filesystem")], None, &["request at least that"]);
    check(&[claim(&source, "2", "Block")], None, &["another volumeMode"]);

    source["namespace"] = "other".into();
    check(&[claim(&source, "2", "Filesystem")], None, &["own namespace"]);

    let source = json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "s"});
    let snapshot = json!({"spec": {"source": {"volumeSnapshotContentName": "t"}}, "status": {"boundVolumeSnapshotContentName": "t"}});
    let content = json!({"spec": {"driver": "d", "volumeSnapshotRef": {"namespace": "other", "name": "s", "uid": "theirs"}},
        "status": {"readyToUse": true, "snapshotHandle": "secret"}});

    let stolen = [
        claim(&source, "2", "Filesystem"),
        ("snapshot.storage.k8s.io/volumesnapshots/n/s", snapshot),
        ("snapshot.storage.k8s.io/volumesnapshotcontents//t", content),
    ];
    check(&stolen, None, &["is missing", "is missing"]);
}

#[test]
fn an_expansion_is_recorded_before_the_driver_is_called() {
    let claim = |allocated: &str| {
        let spec = json!({"volumeName": "v", "resources": {"requests": {"storage": "5"}}});
        let status = json!({"phase": "Bound", "capacity": {"storage": "2"}, "allocatedResources": {"storage": allocated},
            "conditions": [{"type": "Other", "status": "True"}]});
        ("/persistentvolumeclaims/n/c", json!({"spec": spec, "status": status}))
    };

    check(&[claim("2")], None, &[r#""allocatedResources":{"storage":"5"}"#]);
    check(&[claim("2")], None, &[r#""Other"},{"type":"Resizing""#]);
    check(&[claim("5")], None, &["b Expand"]);
}
