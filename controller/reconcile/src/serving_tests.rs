//! When a pod without a readiness probe serves, and what the controllers make of that.

use crate::action::Action;
use crate::deployment::{Deployments, REVISION};
use crate::endpoints::ServiceEndpoints;
use crate::replicaset::ReplicaSets;
use crate::serving::{missing_ports, ports, serves, serves_on};
use crate::testing::{World, merge, now, object, owned_by};
use skiff_compose_proto::annotations::{ALL_PORTS, SERVICE_LABEL};
use skiff_failover::fencing::SPARE_FOR;
use skiff_failover::listening::{AWAIT_PORTS, EXPECTED_PORTS, LISTENING};
use skiff_failover::pod_moves::{Cause, MOVE, Move, Stage};
use skiff_json::{Value, json};
use skiff_view::{Key, Pod};

/// In place of ports: the node reports none.
const UNKNOWN: &str = "?";

fn labels() -> Value {
    json!({SERVICE_LABEL: "web"})
}

fn with(mut object: Value, patch: Value) -> Value {
    merge(&mut object, patch);
    object
}

fn annotated(object: Value, key: &str, value: &str) -> Value {
    with(object, json!({"metadata": {"annotations": {key: value}}}))
}

/// A Ready pod of the set `v1`, on a node of its own name.
fn pod(name: &str, open: &str) -> Value {
    let mut conditions = vec![json!({"type": "Ready", "status": "True"})];
    conditions.extend((open != UNKNOWN).then(|| json!({"type": LISTENING, "status": "True", "message": open})));
    let declared = json!([{"name": "http", "containerPort": 80}, {"containerPort": 25, "hostPort": 2525}]);

    let metadata = json!({"labels": labels(), "ownerReferences": owned_by("apps/v1", "ReplicaSet", "v1")});
    let spec = json!({"nodeName": name, "containers": [{"name": "a"}, {"name": "b", "ports": declared}]});
    let status = json!({"phase": "Running", "podIP": format!("10.42.0.{}", name.len()), "conditions": conditions});
    object("v1", "Pod", name, json!({"metadata": metadata, "spec": spec, "status": status}))
}

fn spare(open: &str) -> Value {
    annotated(pod("spare", open), SPARE_FOR, "original")
}

/// It leads to 80/TCP by name, 443/TCP and 53/UDP.
fn service() -> Value {
    let ports = json!([{"port": 1, "targetPort": "http"}, {"port": 443}, {"port": 53, "protocol": "UDP"}]);
    object("v1", "Service", "web", json!({"spec": {"selector": labels(), "ports": ports}}))
}

fn all_ports() -> Value {
    annotated(service(), ALL_PORTS, "0/1")
}

fn workload_spec(version: &str) -> Value {
    let template = json!({"metadata": {"labels": labels()}, "spec": {"containers": [{"name": version}]}});
    json!({"replicas": 1, "selector": {"matchLabels": labels()}, "template": template})
}

fn set(version: &str) -> Value {
    let owners = owned_by("apps/v1", "Deployment", "web");
    let metadata = json!({"labels": labels(), "ownerReferences": owners, "annotations": {REVISION: &version[1..]}});
    let status = json!({"replicas": 1, "availableReplicas": 1});
    object(
        "apps/v1",
        "ReplicaSet",
        version,
        json!({"metadata": metadata, "spec": workload_spec(version), "status": status}),
    )
}

fn replica(original: Value, spare: Value) -> World {
    let nodes = ["original", "spare", "third"]
        .map(|name| object("v1", "Node", name, json!({"metadata": {"uid": format!("node-{name}")}})));
    World::of([set("v1"), service(), original, spare].into_iter().chain(nodes))
}

fn named<'w>(world: &'w World, name: &str) -> &'w Pod {
    world.view.pods.get(&Key::new("d", name)).unwrap()
}

#[test]
fn a_replacement_listens_where_clients_reach_its_original() {
    for (service, original, open, missing) in [
        (service(), "80/TCP,9090/TCP", "", "80/TCP"),
        (service(), "80/TCP,9090/TCP", "80/TCP", ""),
        (service(), "80/TCP,443/TCP,53/UDP", "53/TCP,80/TCP", "443/TCP,53/UDP"),
        (service(), "25/TCP", "", "25/TCP"),
        (service(), "", "", ""),
        (service(), UNKNOWN, "", ""),
        (service(), "80/TCP", UNKNOWN, ""),
        (all_ports(), "3000/TCP,9090/TCP", "9090/TCP", "3000/TCP"),
        (all_ports(), "3000/TCP,20001/TCP", "3000/TCP,20777/TCP", ""),
        (all_ports(), "3000/TCP,41000/TCP", "3000/TCP", ""),
        (all_ports(), "3000/TCP,41000/TCP", "42000/TCP", "3000/TCP"),
        (all_ports(), "50051/TCP", "40000/UDP", "50051/TCP"),
        (all_ports(), "40000/UDP", "", ""),
    ] {
        let world = World::of([service, pod("original", original), spare(open), pod("later", open)]);
        let view = &world.view;
        let remembered = ports(view, named(&world, "original"));

        assert_eq!(missing_ports(view, named(&world, "spare")).to_string(), missing, "{original} and {open}");
        assert_eq!(serves_on(view, named(&world, "later"), &remembered), missing.is_empty(), "{original} and {open}");
        assert!(serves(view, named(&world, "later")), "it replaces no pod");
    }
}

#[test]
fn a_member_of_a_stateful_set_that_has_no_port_yet_follows_the_others() {
    let owners = json!({"metadata": {"ownerReferences": owned_by("apps/v1", "StatefulSet", "db")}});

    for (other, open, expected) in [("80/TCP", "", false), ("80/TCP,443/TCP", "80/TCP", true), ("", "", true)] {
        let members = [pod("db-0", other), pod("db-1", open)].map(|pod| with(pod, owners.clone()));
        let world = World::of(members.into_iter().chain([service()]));
        assert_eq!(serves(&world.view, named(&world, "db-1")), expected, "{other} and {open}");
    }
}

#[test]
fn other_programs_of_the_host_do_not_count() {
    let on_host = |pod| with(pod, json!({"spec": {"hostNetwork": true}}));
    let world = World::of([all_ports(), on_host(pod("original", "22/TCP,80/TCP,6443/TCP")), on_host(spare("22/TCP"))]);

    assert_eq!(missing_ports(&world.view, named(&world, "spare")).to_string(), "80/TCP");
}

#[test]
fn a_new_version_may_change_the_ports_that_nothing_names() {
    for (previous, open, expected) in [
        ("3000/TCP", "", false),
        ("3000/TCP,9090/TCP", "4000/TCP", true),
        ("80/TCP", "4000/TCP", false),
        ("80/TCP", UNKNOWN, true),
        ("", "", true),
    ] {
        let world = World::of([all_ports(), annotated(set("v1"), EXPECTED_PORTS, previous), pod("new", open)]);
        assert_eq!(serves(&world.view, named(&world, "new")), expected, "{previous} and {open}");
    }
}

#[test]
fn a_pod_that_listens_is_not_deleted_for_one_that_does_not() {
    let request = Move::new(Cause::Rebalance, Stage::Starting, now()).annotation();
    let moving = || annotated(pod("original", "80/TCP"), MOVE, &request);

    for (original, open, deleted) in [
        (moving(), "", None),
        (moving(), "80/TCP", Some("original")),
        (pod("original", ""), "80/TCP", None),
        (pod("original", "80/TCP"), "80/TCP", Some("spare")),
    ] {
        let plan = replica(original, spare(open)).plan(&ReplicaSets, "d/v1");
        let actual = plan.actions.iter().find_map(|action| match action {
            Action::Delete { key, .. } => Some(key.name.as_str()),
            _ => None,
        });
        assert_eq!(actual, deleted);
    }

    let world = replica(moving(), spare(""));
    let lines = world.lines(&world.plan(&ReplicaSets, "d/v1")).concat();
    assert!(lines.contains("does not listen on 80/TCP after 120 s"), "{lines}");
}

#[test]
fn a_pod_that_does_not_listen_is_an_endpoint_only_if_no_other_does() {
    for (original, open, lost, expected) in [
        ("80/TCP", "", "", [true, false]),
        ("80/TCP", "80/TCP", "", [true, true]),
        ("", "80/TCP", "", [false, true]),
        ("80/TCP", "", "original", [false, true]),
    ] {
        let world = replica(pod("original", original), spare(open)).with_lost_nodes(&[lost]);
        let plan = world.plan(&ServiceEndpoints, "d/web");
        let Action::Create { object: slice, .. } = &plan.actions[0] else { panic!("no slice") };

        let ready = [0, 1].map(|index: usize| slice["endpoints"][index]["conditions"]["ready"] == true);
        assert_eq!(ready, expected, "{original} and {open}");
    }
}

#[test]
fn a_compose_rollout_passes_the_ports_to_the_new_version() {
    let deployment = || object("apps/v1", "Deployment", "web", json!({"spec": workload_spec("v2")}));
    let recorded = |version, ports| annotated(set(version), EXPECTED_PORTS, ports);
    let silent =
        with(pod("new", ""), json!({"metadata": {"ownerReferences": owned_by("apps/v1", "ReplicaSet", "v2")}}));
    let first_write = |objects: Vec<Value>| {
        let plan = World::of([all_ports(), deployment()].into_iter().chain(objects)).plan(&Deployments, "d/web");
        let (Action::Create { object, .. } | Action::Update { object, .. }) = &plan.actions[0] else { panic!() };
        let version = skiff_types::meta::str_at(&object["spec"]["template"]["spec"]["containers"][0], &["name"]);
        let ports = skiff_types::meta::annotation(object, EXPECTED_PORTS).unwrap_or("none");
        format!("{} {version} {ports}", skiff_types::meta::kind(object))
    };

    for (case, objects, expected) in [
        ("it begins", vec![set("v1"), pod("old", "80/TCP")], "ReplicaSet v1 80/TCP"),
        ("the old pod restarts", vec![recorded("v1", "80/TCP"), pod("old", "")], "ReplicaSet v2 80/TCP"),
        ("it has a probe", vec![set("v1"), pod("old", UNKNOWN)], "ReplicaSet v2 none"),
        ("it listened late", vec![recorded("v1", "80/TCP"), set("v2")], "ReplicaSet v2 80/TCP"),
        (
            "a stale status",
            vec![recorded("v1", "80/TCP"), recorded("v2", "80/TCP"), silent.clone()],
            "Deployment v2 none",
        ),
        ("back to a worker", vec![recorded("v1", "80/TCP"), recorded("v2", ""), silent], "ReplicaSet v2 "),
        (
            "its ports are withdrawn",
            vec![recorded("v1", "80/TCP"), annotated(deployment(), AWAIT_PORTS, "false")],
            "ReplicaSet v2 none",
        ),
    ] {
        assert_eq!(first_write(objects), expected, "{case}");
    }
}

#[test]
fn a_version_that_starts_first_is_available_once_it_has_lasted() {
    let aged = |name, version, seconds| {
        let owners = owned_by("apps/v1", "ReplicaSet", version);
        let mut pod = with(pod(name, "80/TCP"), json!({"metadata": {"ownerReferences": owners}}));
        let since = now() - jiff::SignedDuration::from_secs(seconds);
        pod["status"]["conditions"][1]["lastTransitionTime"] = since.to_string().into();
        pod
    };

    for (max_unavailable, other_age, age, is_available) in [
        (json!(0), Some(60), 4, false),
        (json!(0), Some(60), 5, true),
        (json!(0), Some(1), 4, true),
        (json!(0), None, 1, true),
        (json!("25%"), Some(60), 1, true),
    ] {
        let strategy = json!({"strategy": {"rollingUpdate": {"maxUnavailable": max_unavailable}}});
        let deployment = object("apps/v1", "Deployment", "web", json!({"spec": with(workload_spec("v2"), strategy)}));
        let other = other_age.map(|age| aged("old", "v1", age));
        let world = World::of([deployment, set("v1"), set("v2"), aged("new", "v2", age)].into_iter().chain(other));

        let plan = world.plan(&ReplicaSets, "d/v2");
        let Some(Action::Update { object, .. }) = plan.actions.last() else { panic!("no status") };
        assert_eq!(object["status"]["availableReplicas"] == 1, is_available, "{other_age:?} and {age}");
    }
}
