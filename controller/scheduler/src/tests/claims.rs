//! Scheduling tests for pods with PVCs, bound and yet to be provisioned. Sources: Kubernetes documentation, "Persistent
//! Volumes", "Storage Classes" (`volumeBindingMode`).

use super::*;
use skiff_failover::fencing;
use skiff_storage::local_volumes;
use skiff_view::claims::STORAGE_EXCLUDED;

fn with_claim(name: &str, claim: &str) -> Value {
    pod(name, "1", json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]}))
}

fn claim(class: &str, volume: &str) -> Value {
    json!({"metadata": {"uid": "u"}, "spec": {"storageClassName": class, "volumeName": volume, "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}}}})
}

fn volume(node: &str, claim: &str) -> Value {
    let mut spec = local_volumes::location_spec("v", node, node);
    spec["capacity"] = json!({"storage": "1Gi"});
    spec["accessModes"] = json!(["ReadWriteOnce"]);
    spec["storageClassName"] = "by-hand".into();
    if !claim.is_empty() {
        spec["claimRef"] = json!({"namespace": "d", "name": claim, "uid": "u"});
    }
    json!({"spec": spec, "status": {"phase": "Available"}})
}

/// There are two classes: the built-in one, and one with manually created volumes.
fn put(view: &mut View, plural: &str, name: &str, mut object: Value) -> Change {
    object["metadata"]["name"] = name.into();
    let group = if plural == "storageclasses" || plural.starts_with("csi") { "storage.k8s.io" } else { "" };
    let namespace = if plural == "persistentvolumeclaims" { "d" } else { "" };
    let key = Key::new(namespace, name);
    view.apply(&Resource::new(group, "v1", plural), &key, Some(object.to_string().as_bytes())).unwrap()
}

fn world(pods: &[Value], storage: &[(&str, &str, Value)]) -> View {
    let mut view = view(&three(), pods);
    put(&mut view, "storageclasses", local_volumes::CLASS, local_volumes::class());
    let by_hand = json!({"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"});
    put(&mut view, "storageclasses", "by-hand", by_hand);
    storage.iter().for_each(|(plural, name, object)| drop(put(&mut view, plural, name, object.clone())));
    view
}

fn decide(scheduler: &mut Scheduler) -> Vec<String> {
    let decisions = scheduler.place(Duration::from_secs(1), usize::MAX, &mut || 1).into_iter();
    let short = |message: String| message.split(". ").next().unwrap_or_default().to_owned();
    let read = |decision| match decision {
        Decision::Bind { pod, node, .. } => format!("{} {node}", pod.name),
        Decision::Unschedulable { message, .. } | Decision::Failed { message, .. } => short(message),
        Decision::Preempt { message, .. } => short(message),
    };
    decisions.map(read).collect()
}

#[test]
fn a_pod_goes_where_its_volumes_are() {
    let check = |what: &str, storage: &[(&str, &str, Value)], expected: &[&str]| {
        let mut scheduler = Scheduler::default();
        scheduler.reset(&world(&[with_claim("p", "c")], storage));
        assert_eq!(decide(&mut scheduler), expected, "{what}");
    };

    let claims = "persistentvolumeclaims";
    let volumes = "persistentvolumes";
    check("no such claim", &[], &["0/3 nodes are available: persistentvolumeclaim \"c\" not found"]);
    let unbound = "0/3 nodes are available: pod has unbound immediate PersistentVolumeClaims";
    check("it should be bound already", &[(claims, "c", claim("", ""))], &[unbound]);
    check("bound", &[(claims, "c", claim("", "v")), (volumes, "v", volume("n3", "c"))], &["p n3"]);
    let none = "0/3 nodes are available: 3 node(s) didn't match PersistentVolume's node affinity";
    check("to a node that is gone", &[(claims, "c", claim("", "v")), (volumes, "v", volume("n9", "c"))], &[none]);
    check("provisioned on the selected node", &[(claims, "c", claim("local-path", ""))], &["p n1"]);

    for (node, expected) in [("n3", "p n3"), ("gone", "p n1")] {
        let mut selected = claim("local-path", "");
        selected["metadata"]["annotations"] = json!({"volume.kubernetes.io/selected-node": node});
        check("its claim selects a node", &[(claims, "c", selected)], &[expected]);
    }

    let none = "0/3 nodes are available: 3 node(s) didn't find available persistent volumes to bind";
    check("a static volume is missing", &[(claims, "c", claim("by-hand", ""))], &[none]);
    check(
        "a static volume exists",
        &[(claims, "c", claim("by-hand", "")), (volumes, "v", volume("n2", ""))],
        &["p n2"],
    );

    let on = |hosts: &[&str]| {
        let mut class = local_volumes::class();
        class["allowedTopologies"] =
            json!([{"matchLabelExpressions": [{"key": "kubernetes.io/hostname", "values": hosts}]}]);
        class
    };
    let some = |hosts: &[&str]| [("storageclasses", "some", on(hosts)), (claims, "c", claim("some", ""))];
    check("provisioned within the allowed topologies", &some(&["n2", "n9"]), &["p n2"]);
    let none = "0/3 nodes are available: 3 node(s) didn't match PersistentVolume's node affinity";
    check("its class allows it nowhere", &some(&["n9"]), &[none]);
}

/// A `ReadWriteOncePod` claim blocks other pods on every node until its user is gone.
#[test]
fn read_write_once_pod_claim_admits_one_pod() {
    let mut sole = claim("", "v");
    sole["spec"]["accessModes"] = json!(["ReadWriteOncePod"]);
    let mut anywhere = volume("n1", "c");
    anywhere["spec"].as_object_mut().unwrap().shift_remove("nodeAffinity");
    let storage = [("persistentvolumeclaims", "c", sole), ("persistentvolumes", "v", anywhere)];
    let mut view = world(&[with_claim("p0", "c"), with_claim("p1", "c")], &storage);

    let mut scheduler = Scheduler::default();
    scheduler.reset(&view);

    let taken = "0/3 nodes are available: 3 node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode";
    assert_eq!(decide(&mut scheduler), ["p0 n1", taken]);

    let pods = Resource::new("", "v1", "pods");
    let first = Key::new("d", "p0");
    let gone = view.apply(&pods, &first, None).unwrap();
    scheduler.update(&view, &[gone]);
    assert_eq!(scheduler.place(Duration::from_secs(100), usize::MAX, &mut || 1).len(), 1, "the other one's turn");
}

/// Pods that share a claim go to the same node, even before its volume exists.
#[test]
fn pods_sharing_a_claim_follow_the_first() {
    let claims = "persistentvolumeclaims";
    let volumes = "persistentvolumes";
    let pods: Vec<_> = (0..5).map(|n| with_claim(&format!("p{n}"), "c")).collect();
    let mut view = world(&pods, &[(claims, "c", claim("local-path", ""))]);
    let mut scheduler = Scheduler::default();
    scheduler.reset(&view);

    let full = "0/3 nodes are available: 1 Insufficient cpu, 2 node(s) didn't match PersistentVolume's node affinity";
    assert_eq!(decide(&mut scheduler), ["p0 n1", "p1 n1", "p2 n1", "p3 n1", full]);

    // The provisioned volume gives the same result.
    let bound =
        [put(&mut view, volumes, "v", volume("n1", "c")), put(&mut view, claims, "c", claim("local-path", "v"))];
    scheduler.update(&view, &bound);
    assert!(decide(&mut scheduler).is_empty(), "already reported");

    let gone = view.apply(&Resource::new("", "v1", "pods"), &Key::new("d", "p0"), None).unwrap();
    scheduler.update(&view, &[gone]);
    let later = scheduler.place(Duration::from_secs(20), usize::MAX, &mut || 1);
    assert!(matches!(&later[..], [Decision::Bind { pod, node, .. }] if pod.name == "p4" && node == "n1"), "{later:?}");
}

#[test]
fn pod_is_scheduled_once_its_claim_exists() {
    let mut view = world(&[with_claim("p", "c")], &[]);
    let mut scheduler = Scheduler::default();
    scheduler.reset(&view);
    assert_eq!(decide(&mut scheduler).len(), 1);

    let change = put(&mut view, "persistentvolumeclaims", "c", claim("by-hand", ""));
    scheduler.update(&view, &[change]);
    assert!(decide(&mut scheduler)[0].contains("didn't find available persistent volumes"));

    let change = put(&mut view, "persistentvolumes", "v", volume("n2", ""));
    scheduler.update(&view, &[change]);
    assert_eq!(decide(&mut scheduler), ["p n2"]);
}

#[test]
fn volume_zone_labels_restrict_nodes() {
    let zone = "topology.kubernetes.io/zone";
    let check = |zones: &str, node: Value, expected: bool| {
        let volume = skiff_json::from_value(json!({"metadata": {"labels": {zone: zones}}})).unwrap();
        let terms = skiff_view::claims::node_terms(&volume).unwrap();
        let labels = skiff_json::from_value(node).unwrap();
        assert_eq!(terms.iter().any(|term| term.matches("n", &labels)), expected, "{zones} from {labels:?}");
    };

    check("a", json!({zone: "a"}), true);
    check("a", json!({zone: "b"}), false);
    check("a__b", json!({zone: "b"}), true);
    check("a", json!({}), true);
}

#[test]
fn pod_needs_csi_driver_with_capacity() {
    let check = |claims: &[&str], more: &[(&str, &str, Value)], expected: &[&str]| {
        let pods: Vec<_> = claims.iter().enumerate().map(|(n, claim)| with_claim(&format!("p{n}"), claim)).collect();
        let bound = json!({"spec": {"csi": {"driver": "x", "volumeHandle": "h"}, "claimRef": {"namespace": "d", "name": "bound"}}});
        let mut view = world(
            &pods,
            &[
                ("storageclasses", "s", json!({"provisioner": "x", "volumeBindingMode": "WaitForFirstConsumer"})),
                ("persistentvolumeclaims", "open", claim("s", "")),
                ("persistentvolumeclaims", "bound", claim("s", "v")),
                ("persistentvolumes", "v", bound),
            ],
        );

        let mut scheduler = Scheduler::default();
        scheduler.reset(&view);
        let changes: Vec<_> =
            more.iter().map(|(plural, name, object)| put(&mut view, plural, name, object.clone())).collect();
        scheduler.update(&view, &changes);

        let got = decide(&mut scheduler);
        assert!(
            got.len() == expected.len() && got.iter().zip(expected).all(|(got, part)| got.contains(part)),
            "{got:?}, not {expected:?}"
        );
    };

    let on = |node| ("csinodes", node, json!({"spec": {"drivers": [{"name": "x", "allocatable": {"count": 1}}]}}));
    check(&["bound"], &[], &["3 node(s) didn't have the CSI driver x"]);
    check(&["open"], &[], &["p0 n1"]);
    check(&["bound", "bound", "open"], &[on("n2")], &["p0 n2", "p1 n2", "1 node(s) exceed max volume count"]);

    let tracks = || ("csidrivers", "x", json!({"spec": {"storageCapacity": true}}));
    let has = |node, size| {
        (
            "csistoragecapacities",
            node,
            json!({"storageClassName": "s", "capacity": size, "nodeTopology": {"matchLabels": {"kubernetes.io/hostname": node}}}),
        )
    };
    check(&["open"], &[on("n2"), tracks()], &["p0 n2"]);
    check(&["open"], &[on("n2"), has("n2", "1Mi")], &["p0 n2"]);
    check(&["open"], &[on("n2"), tracks(), has("n2", "1Mi")], &["did not have enough free storage"]);
    check(&["open"], &[on("n2"), on("n3"), tracks(), has("n2", "1Mi"), has("n3", "1Gi")], &["p0 n3"]);
}

/// The pod `old` has the replicated volume on `n2`, and `new` is to share it.
fn sharing_a_replicated_volume() -> View {
    let driver = skiff_storage::replicated::DRIVER;
    let mut replicated = volume("n1", "c");
    replicated["spec"]["csi"]["driver"] = driver.into();
    replicated["spec"]["nodeAffinity"] = Value::Null;
    let mut storage = vec![("persistentvolumeclaims", "c", claim("", "v")), ("persistentvolumes", "v", replicated)];
    storage.extend(["n1", "n2", "n3"].map(|node| ("csinodes", node, json!({"spec": {"drivers": [{"name": driver}]}}))));

    world(&[old_pod(), with_claim("new", "c")], &storage)
}

fn old_pod() -> Value {
    let mut old = with_claim("old", "c");
    old["spec"]["nodeName"] = "n2".into();
    old
}

fn annotated_node(name: &str, key: &str, value: &str) -> Value {
    let mut node = node(name, "4", json!({}));
    node["metadata"]["annotations"] = json!({key: value});
    node
}

fn put_old_pod(view: &mut View, pod: Option<Value>) -> Change {
    let bytes = pod.map(|pod| pod.to_string().into_bytes());
    view.apply(&Resource::new("", "v1", "pods"), &Key::new("d", "old"), bytes.as_deref()).unwrap()
}

fn terminating_pod() -> Value {
    let mut pod = old_pod();
    pod["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    pod
}

/// Otherwise a rolling update would wait forever for the volume that its old pod has.
#[test]
fn pods_sharing_a_replicated_volume_stay_together() {
    for old in [old_pod(), terminating_pod()] {
        let mut view = sharing_a_replicated_volume();
        put_old_pod(&mut view, Some(old));
        let mut scheduler = Scheduler::default();
        scheduler.reset(&view);

        assert_eq!(decide(&mut scheduler), ["new n2"]);
    }
}

#[test]
fn a_pod_that_waits_for_a_cordoned_node_is_placed_once_nothing_holds_its_volume_there() {
    let check = |what: &str, change: &dyn Fn(&mut View) -> Change, expected: &str| {
        let mut view = sharing_a_replicated_volume();
        put(&mut view, "nodes", "n2", node("n2", "4", json!({"unschedulable": true})));
        let mut scheduler = Scheduler::default();
        scheduler.reset(&view);
        assert!(decide(&mut scheduler)[0].contains("1 node(s) were unschedulable"), "{what}");

        let change = change(&mut view);
        scheduler.update(&view, &[change]);
        assert_eq!(decide(&mut scheduler), [expected], "{what}");
    };

    let mut finished = old_pod();
    finished["status"] = json!({"phase": "Succeeded"});
    check("the other pod is gone", &|view| put_old_pod(view, None), "new n1");
    check("it is terminating", &|view| put_old_pod(view, Some(terminating_pod())), "new n1");
    check("it has finished", &|view| put_old_pod(view, Some(finished.clone())), "new n1");

    let lost = annotated_node("n2", fencing::LEASE_WITHHELD, fencing::REVOKED);
    let faulty = annotated_node("n2", STORAGE_EXCLUDED, "its disk hangs");
    let delete = |view: &mut View| view.apply(&Resource::new("", "v1", "nodes"), &Key::new("", "n2"), None).unwrap();
    check("the node is lost", &|view| put(view, "nodes", "n2", lost.clone()), "new n1");
    check("it is faulty", &|view| put(view, "nodes", "n2", faulty.clone()), "new n1");
    check("it is deleted", &delete, "new n1");
    check("it is uncordoned", &|view| put(view, "nodes", "n2", node("n2", "4", json!({}))), "new n2");
}

#[test]
fn an_excluded_node_gets_no_replicated_volume_until_it_is_back() {
    let mut view = sharing_a_replicated_volume();
    put_old_pod(&mut view, None);
    for name in ["n1", "n2", "n3"] {
        put(&mut view, "nodes", name, annotated_node(name, STORAGE_EXCLUDED, "its disk hangs"));
    }
    let plain = pod("plain", "1", json!({})).to_string();
    view.apply(&Resource::new("", "v1", "pods"), &Key::new("d", "plain"), Some(plain.as_bytes())).unwrap();

    let mut scheduler = Scheduler::default();
    scheduler.reset(&view);
    let excluded = "0/3 nodes are available: 3 node(s) were excluded from replicated storage";
    assert_eq!(decide(&mut scheduler), ["plain n1", excluded]);

    let back = put(&mut view, "nodes", "n3", node("n3", "4", json!({})));
    scheduler.update(&view, &[back]);
    assert_eq!(decide(&mut scheduler), ["new n3"]);
}

#[test]
fn a_projects_local_volumes_stay_together_if_they_fit() {
    let of_shop = |name: &'static str, volume: &str| {
        let mut claim = claim(local_volumes::CLASS, volume);
        claim["metadata"]["labels"][skiff_compose_proto::annotations::PROJECT_LABEL] = "shop".into();
        ("persistentvolumeclaims", name, claim)
    };

    for (case, stopped_on, is_excluded, expected) in [
        ("created at once", None, false, ["a n1", "b n1"]),
        ("a stopped service has one", Some("n3"), false, ["a n3", "b n3"]),
        ("the second cannot run there", None, true, ["a n1", "b n2"]),
    ] {
        let mut storage = vec![of_shop("a", ""), of_shop("b", "")];
        if let Some(node) = stopped_on {
            storage.extend([of_shop("c", "v"), ("persistentvolumes", "v", volume(node, "c"))]);
        }
        let mut pods = [with_claim("a", "a"), with_claim("b", "b")];
        if is_excluded {
            pods[1]["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": "n2"});
        }

        let mut scheduler = Scheduler::default();
        scheduler.reset(&world(&pods, &storage));
        assert_eq!(decide(&mut scheduler), expected, "{case}");
    }
}
