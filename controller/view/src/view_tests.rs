//! Table tests for applying watch events to the view (the in-memory cluster cache) and its indexes.

use super::*;
use crate::metadata::Labels;
use skiff_json::{Value, json};

fn resource(plural: &str) -> Resource {
    match plural {
        "endpointslices" => Resource::new("discovery.k8s.io", "v1", plural),
        // A kind with no table and an unknown version.
        "boats" => Resource::new("example.com", "v1alpha7", plural),
        plural => Resource::new("", "v1", plural),
    }
}

fn apply(view: &mut View, plural: &str, name: &str, object: Option<Value>) -> Result<Change, Unreadable> {
    let json = object.map(|object| object.to_string());
    view.apply(&resource(plural), &Key::new("d", name), json.as_deref().map(str::as_bytes))
}

fn pod(node: Option<&str>, owner: Option<&str>, app: &str) -> Value {
    let mut pod = json!({"metadata": {"name": "p", "namespace": "d", "uid": "u1", "labels": {"app": app, "tier": "x"}},
        "spec": {"containers": []}});
    if let Some(node) = node {
        pod["spec"]["nodeName"] = node.into();
    }
    if let Some(owner) = owner {
        pod["metadata"]["ownerReferences"] =
            json!([{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": owner, "controller": true}]);
    }
    pod
}

/// Which indexes find the pod: by node, by controller, as an orphan, by label, and as a dependent.
fn found(view: &View) -> String {
    let count = |n: usize| if n == 0 { '-' } else { 'x' };
    let labelled = |app| {
        let selector = [("app", app), ("tier", "x")].map(|(l, v)| (l.to_owned(), v.to_owned())).into();
        count(view.pods_labelled("d", &selector).count())
    };
    [
        count(view.pods_on("n1").count()),
        count(view.pods_on("n2").count()),
        count(view.pods_of("rs").count()),
        count(view.orphans("d").count()),
        labelled("web"),
        labelled("db"),
        count(view.dependents("rs").count()),
    ]
    .iter()
    .collect()
}

#[test]
fn the_indexes_follow_the_pods() {
    let mut view = View::default();
    for (object, expected) in [
        (Some(pod(None, Some("rs"), "web")), "--x-x-x"),
        (Some(pod(Some("n1"), Some("rs"), "web")), "x-x-x-x"),
        (Some(pod(Some("n2"), Some("rs"), "db")), "-xx--xx"),
        (Some(pod(Some("n2"), None, "db")), "-x-x-x-"),
        (Some(pod(Some("n2"), Some("other"), "web")), "-x--x--"),
        // Undecodable, so the previous version stays in effect.
        (Some(json!(7)), "-x--x--"),
        (Some(pod(Some("n1"), Some("rs"), "web")), "x-x-x-x"),
        (None, "-------"),
    ] {
        let line = format!("{object:?}");
        let before = (view.clone(), found(&view));

        let _ = apply(&mut view, "pods", "p", object);
        assert_eq!(found(&view), expected, "{line}");
        assert_eq!(found(&before.0), before.1, "a view that is held does not change");
    }
    assert_eq!(view.identities().count(), 0);
}

#[test]
fn change_has_previous_node_and_labels() {
    let mut view = View::default();
    apply(&mut view, "pods", "p", Some(pod(None, None, "web"))).unwrap();

    let change = apply(&mut view, "pods", "p", Some(pod(Some("n1"), None, "db"))).unwrap();
    assert_eq!(change.nodes, [None, Some("n1".to_owned())]);
    assert_eq!(change.labels_before.unwrap()["app"], "web");

    let change = apply(&mut view, "pods", "p", None).unwrap();
    assert_eq!((change.gone, change.nodes), (true, [Some("n1".to_owned()), None]));
}

#[test]
fn slices_are_found_by_their_service() {
    let mut view = View::default();
    let slice = |service: &str, pods: &[&str]| {
        let endpoints: Vec<_> = pods.iter().map(|uid| json!({"addresses": [], "targetRef": {"uid": uid}})).collect();
        json!({"metadata": {"labels": {"kubernetes.io/service-name": service}}, "addressType": "IPv4", "endpoints": endpoints})
    };
    let mut check = |name: &str, object: Option<Value>, web: usize| {
        let line = format!("{object:?}");
        apply(&mut view, "endpointslices", name, object).unwrap();
        assert_eq!(view.slices_of(&Key::new("d", "web")).len(), web, "{line}");
    };

    check("s1", Some(slice("web", &["a", "a"])), 1);
    check("s2", Some(slice("web", &["a", "b"])), 2);
    check("s1", Some(slice("db", &["b"])), 1);
    check("s2", None, 0);
    check("s1", None, 0);
}

/// Objects of unknown kinds and undecodable objects have identities and do not look deleted.
#[test]
fn every_object_has_an_identity() {
    let owned = json!([{"apiVersion": "example.com/v1", "kind": "Boat", "name": "b", "uid": "owner"}]);
    let check = |what: &str, plural: &str, objects: &[&Value], expected: &str, read: bool, held: bool| {
        let mut view = View::default();
        let mut last = Ok(());
        for object in objects {
            last = apply(&mut view, plural, "x", Some(Value::clone(object))).map(drop);
        }

        assert_eq!(last.is_ok(), read, "{what}");
        let seen = view.identity_at(&resource(plural), &Key::new("d", "x")).unwrap();
        let summary = format!("{} {} {}", seen.uid, seen.finalizers.join(","), view.dependents("owner").count());
        assert_eq!(summary, expected, "{what}");
        assert_eq!(view.identities_in("d").count(), 1, "{what}");
        assert_eq!(view.identities_in("").count() + view.identities_in("c").count(), 0, "{what}");
        assert_eq!(view.config_maps.len(), usize::from(held), "{what}");

        // Any API version finds the same object.
        let other = Resource { version: "v9".into(), ..resource(plural) };
        assert!(view.identity_at(&other, &Key::new("d", "x")).is_some(), "{what}");

        apply(&mut view, plural, "x", None).unwrap();
        assert_eq!(view.identities().count() + view.dependents("owner").count(), 0, "{what}");
        assert!(view.identity("u").is_none(), "{what}");
    };

    let good = json!({"metadata": {"uid": "u", "finalizers": ["f"], "ownerReferences": owned}});
    let odd = json!({"metadata": {"uid": "u", "finalizers": ["g"], "ownerReferences": owned}, "data": 7});
    let none = json!(7);

    check("an ordinary one", "configmaps", &[&good], "u f 1", true, true);
    check("of a custom kind", "boats", &[&good], "u f 1", true, false);
    check("a field has the wrong type", "configmaps", &[&good, &odd], "u g 1", true, true);
    check("not a valid object", "boats", &[&none], "  0", false, false);
    check("an invalid update keeps the identity", "boats", &[&good, &none], "u f 1", false, false);
    check("an invalid update keeps the cached object", "configmaps", &[&good, &none], "u f 1", false, true);
}

#[test]
fn objects_with_the_same_uid_are_independent() {
    let mut view = View::default();
    for name in ["x", "y"] {
        apply(&mut view, "boats", name, Some(json!({"metadata": {"uid": "same"}}))).unwrap();
    }

    apply(&mut view, "boats", "x", None).unwrap();
    assert_eq!(view.identity("same").unwrap().key.name, "y");
    assert_eq!(view.identities().count(), 1);
}

/// `managedFields` is not cached.
#[test]
fn drops_managed_fields() {
    let mut view = View::default();
    let managed = json!([{"manager": "m", "fieldsV1": {"f:data": {}}}]);
    for plural in ["services", "endpointslices"] {
        apply(&mut view, plural, "x", Some(json!({"metadata": {"uid": "u", "managedFields": managed}}))).unwrap();
    }

    let key = Key::new("d", "x");
    assert_eq!(view.services.get(&key).unwrap().metadata.managed_fields, None);
    assert_eq!(view.endpoint_slices.get(&key).unwrap().json(), r#"{"metadata":{"uid":"u"}}"#);
}

/// Pods of one template share all but their per-pod fields.
#[test]
fn pods_of_one_template_share_it() {
    let mut view = View::default();
    for (name, node) in [("a", "n1"), ("b", "n2")] {
        let mut object = pod(Some(node), Some("rs"), "web");
        object["spec"]["volumes"] = json!([{"name": format!("token-{name}")}]);
        apply(&mut view, "pods", name, Some(object)).unwrap();
    }
    apply(&mut view, "pods", "c", Some(pod(None, None, "db"))).unwrap();

    let [a, b, c] = ["a", "b", "c"].map(|name| view.pods.get(&Key::new("d", name)).unwrap());
    assert!(Arc::ptr_eq(&a.spec, &b.spec) && Arc::ptr_eq(&a.labels, &b.labels));
    assert!(Arc::ptr_eq(&a.identity.owners, &b.identity.owners) && !Arc::ptr_eq(&a.labels, &c.labels));
    assert_eq!([&a.node, &b.node, &c.node].map(|node| node.as_deref()), [Some("n1"), Some("n2"), None]);
}

/// Deterministic pseudo-random numbers.
fn random_below(seed: u64) -> impl FnMut(u64) -> u64 {
    let mut random = skiff_test_support::Random::new(seed);
    move |end| random.below(end)
}

/// After any sequence of changes, each index matches a full scan.
#[test]
fn indexes_match_full_scans() {
    for seed in 0..20 {
        let mut view = View::default();
        let mut random_below = random_below(seed);
        for step in 0..300 {
            let key = Key::new(["a", "b"][random_below(2) as usize], format!("o{}", random_below(4)));
            let owner = |n: u64| json!([{"apiVersion": "v1", "kind": "X", "name": "x", "uid": format!("owner{n}"), "controller": n < 2}]);
            let mut meta = json!({"uid": format!("{key}-{}", random_below(2)), "ownerReferences": owner(random_below(4)), "labels": {"app": format!("{}", random_below(3))}});
            let (resource, object) = match random_below(3) {
                0 => {
                    (resource("pods"), json!({"spec": {"containers": [], "nodeName": format!("n{}", random_below(3))}}))
                }
                1 => {
                    meta["labels"]["kubernetes.io/service-name"] = format!("s{}", random_below(2)).into();
                    let target = json!({"addresses": [], "targetRef": {"uid": format!("p{}", random_below(3))}});
                    (resource("endpointslices"), json!({"addressType": "IPv4", "endpoints": [target]}))
                }
                _ => (resource("boats"), json!({})),
            };

            let mut object = object;
            object["metadata"] = meta;
            if random_below(8) == 0 {
                object = 7.into();
            }
            let json = (random_below(4) != 0).then(|| object.to_string());
            let _ = view.apply(&resource, &key, json.as_deref().map(str::as_bytes));

            let at = format!("seed {seed}, step {step}");
            let labels = |app: u64| [("app".to_owned(), app.to_string())].into();
            for n in 0..4 {
                let node = format!("n{n}");
                let owner = format!("owner{n}");
                let pods = |predicate: &dyn Fn(&Key, &Pod) -> bool| -> Vec<Key> {
                    view.pods.iter().filter(|(k, p)| predicate(k, p)).map(|(k, _)| k.clone()).collect()
                };
                let keys =
                    |found: Vec<(&Key, &Arc<Pod>)>| found.into_iter().map(|(k, _)| k.clone()).collect::<Vec<_>>();
                let controls = |p: &Pod| p.identity.controller().map(|o| o.uid.clone());
                assert_eq!(keys(view.pods_on(&node).collect()), pods(&|_, p| super::node(p) == Some(&node)), "{at}");
                assert_eq!(
                    keys(view.pods_of(&owner).collect()),
                    pods(&|_, p| controls(p).as_ref() == Some(&owner)),
                    "{at}"
                );
                assert_eq!(
                    keys(view.orphans("a").collect()),
                    pods(&|k, p| k.namespace == "a" && controls(p).is_none()),
                    "{at}"
                );
                let labelled = pods(&|k, p| k.namespace == "b" && p.labels.get("app") == Some(&n.to_string()));
                assert_eq!(keys(view.pods_labelled("b", &labels(n)).collect()), labelled, "{at}");
                let depend: Vec<_> =
                    view.identities().filter(|i| i.owners.iter().any(|o| o.uid == owner)).cloned().collect();
                assert_eq!(view.dependents(&owner).cloned().collect::<Vec<_>>(), depend, "{at}");
                let names = |labels: &Labels| labels.get("kubernetes.io/service-name") == Some(&format!("s{n}"));
                let walked = view.endpoint_slices.namespace("a").filter(|(_, s)| names(&s.labels)).count();
                assert_eq!(view.slices_of(&Key::new("a", format!("s{n}"))).len(), walked, "{at}");
            }

            for identity in view.identities() {
                let found = view.identity(&identity.uid).map(|i| i.uid.as_str());
                assert_eq!(found, Some(identity.uid.as_str()).filter(|uid| !uid.is_empty()), "{at}");
            }
            let counted = view.identities_in("a").count() + view.identities_in("b").count();
            assert_eq!(counted, view.identities().count(), "{at}");
        }
    }
}

/// Changes to its objects are no longer observed, so they must not affect decisions about owners and namespaces.
#[test]
fn drops_objects_of_removed_kind() {
    let mut view = View::default();
    let object = |uid: &str| {
        Some(
            json!({"metadata": {"uid": uid, "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "owner"}]}}),
        )
    };

    apply(&mut view, "services", "s", object("s")).unwrap();
    apply(&mut view, "podtemplates", "t", object("t")).unwrap();
    view.set_kinds(skiff_api::kinds::builtin().summary());
    assert_eq!((view.identities_in("d").count(), view.dependents("owner").count()), (2, 2));

    view.set_kinds(skiff_api::kinds::builtin().without("", "v1", "PodTemplate").summary());
    let left: Vec<_> = view.identities_in("d").map(|identity| identity.key.name.clone()).collect();
    assert_eq!((left, view.dependents("owner").count()), (vec!["s".to_owned()], 1));
    assert!(view.identity("t").is_none());
}
