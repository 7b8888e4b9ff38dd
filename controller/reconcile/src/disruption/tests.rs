//! Table tests for the PDB controller.

use super::*;
use crate::testing::{World, check, object, owned_by};
use skiff_json::{Value, json};
use skiff_objects::hpa_queries::{QueryResponse, QueryResult, QueryTarget, Reference};
use skiff_objects::usage::ClusterUsage;

fn budget(spec: Value) -> Value {
    object("policy/v1", "PodDisruptionBudget", "b", json!({"metadata": {"generation": 1}, "spec": spec}))
}

fn pod(n: usize, ready: bool) -> Value {
    let status = if ready { "True" } else { "False" };
    object(
        "v1",
        "Pod",
        &format!("p{n}"),
        json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": []},
        "status": {"conditions": [{"type": "Ready", "status": status}]}}),
    )
}

/// The status counts: allowed, desired, healthy, expected.
fn status(world: &World) -> String {
    let plan = world.plan(&Disruption, "d/b");
    let [Action::Update { object, .. }] = plan.actions.as_slice() else { panic!("{plan:?}") };
    let count = |field: &str| object["status"][field].to_string();
    ["disruptionsAllowed", "desiredHealthy", "currentHealthy", "expectedPods"].map(count).join(" ")
}

#[test]
fn computes_allowed_disruptions() {
    let check = |spec: Value, ready: usize, all: usize, expected: &str| {
        let pods = (0..all).map(|n| pod(n, n < ready));
        assert_eq!(status(&World::of(pods.chain([budget(spec.clone())]))), expected, "{spec}: {ready} of {all}");
    };

    let selector = json!({"matchLabels": {"a": "b"}});
    check(json!({"minAvailable": 1, "selector": selector}), 2, 2, "1 1 2 2");
    check(json!({"minAvailable": 1, "selector": selector}), 1, 2, "0 1 1 2");
    check(json!({"maxUnavailable": 1, "selector": selector}), 3, 3, "1 2 3 3");
    check(json!({"maxUnavailable": "100%", "selector": selector}), 3, 3, "3 0 3 3");
    check(json!({"minAvailable": "50%", "selector": selector}), 3, 3, "1 2 3 3");
    check(json!({"minAvailable": 5, "selector": selector}), 3, 3, "0 5 3 3");
    check(json!({"minAvailable": 0, "selector": selector}), 0, 0, "0 0 0 0");

    // A missing selector matches no pods, and an empty one matches all.
    check(json!({"minAvailable": 1}), 2, 2, "0 1 0 0");
    check(json!({"minAvailable": 1, "selector": {}}), 2, 2, "1 1 2 2");

    let has = |operator: &str| json!({"matchExpressions": [{"key": "a", "operator": operator}]});
    check(json!({"minAvailable": 1, "selector": has("Exists")}), 2, 2, "1 1 2 2");
    check(json!({"minAvailable": 1, "selector": has("DoesNotExist")}), 2, 2, "0 1 0 0");
    let both = json!({"matchLabels": {"a": "b"}, "matchExpressions": [{"key": "c", "operator": "Exists"}]});
    check(json!({"minAvailable": 1, "selector": both}), 2, 2, "0 1 0 0");
}

/// A percentage refers to the owners' desired replicas, not to the existing pods.
#[test]
fn percentage_uses_owner_scale() {
    let owned = |n: usize, set: &str| {
        let mut pod = pod(n, true);
        pod["metadata"]["ownerReferences"] = owned_by("apps/v1", "ReplicaSet", set);
        pod
    };
    let set = |name: &str, replicas: i32, owner: Value| {
        let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": []}});
        let spec = json!({"replicas": replicas, "selector": {"matchLabels": {"a": "b"}}, "template": template});
        object("apps/v1", "ReplicaSet", name, json!({"metadata": {"ownerReferences": owner}, "spec": spec}))
    };
    let half = || budget(json!({"minAvailable": "50%", "selector": {"matchLabels": {"a": "b"}}}));

    let world = World::of([half(), owned(0, "s"), owned(1, "s"), set("s", 6, json!([]))]);
    assert_eq!(status(&world), "0 3 2 6", "a set that wants six");

    let deployment = object(
        "apps/v1",
        "Deployment",
        "w",
        json!({"spec": {"replicas": 4,
        "selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": []}}}}),
    );
    let owner = || owned_by("apps/v1", "Deployment", "w");
    let world = World::of([
        half(),
        owned(0, "s"),
        owned(1, "t"),
        pod(2, true),
        set("s", 4, owner()),
        set("t", 3, owner()),
        deployment,
    ]);
    assert_eq!(status(&world), "0 3 3 5", "two sets of one Deployment are its size, and one pod is alone");
}

#[test]
fn granted_eviction_counts_until_observed_or_timed_out() {
    let evicted_at = |since: &str| {
        let mut budget = budget(json!({"minAvailable": 1, "selector": {"matchLabels": {"a": "b"}}}));
        budget["status"] = json!({"disruptedPods": {"p0": since}, "disruptionsAllowed": 0, "currentHealthy": 0, "desiredHealthy": 0, "expectedPods": 0});
        World::of([budget, pod(0, true), pod(1, true)])
    };

    assert_eq!(status(&evicted_at("1970-01-01T00:16:00Z")), "0 1 1 2");
    let again = evicted_at("1970-01-01T00:16:00Z").plan(&Disruption, "d/b").again_at;
    assert_eq!(again.map(|t| t.as_second()), Some(1080));
    assert_eq!(status(&evicted_at("1970-01-01T00:14:40Z")), "1 1 2 2");
}

/// Two pods of a custom resource that wants three.
#[test]
fn any_kind_with_a_scale_counts() {
    let owned = |n: usize| {
        let mut pod = pod(n, true);
        pod["metadata"]["ownerReferences"] = owned_by("example.com/v1", "Crew", "deck");
        pod
    };
    let spec = json!({"maxUnavailable": 1, "selector": {"matchLabels": {"a": "b"}}});
    let mut world = World::of([budget(spec), owned(0), owned(1)]);

    let all: Vec<_> = queries(&world.view).collect();
    let of = Reference { api_version: "example.com/v1".into(), kind: "Crew".into(), name: "deck".into() };
    assert!(all.iter().all(|query| query.target == QueryTarget::Scale { of: of.clone() }) && all.len() == 2, "{all:?}");

    check("it is not known yet", &world, &Disruption, "d/b", &["again +0.5s"]);

    let mut plan_with = |response: Result<QueryResponse, String>| {
        let outcome = QueryResult { at: crate::testing::now(), response };
        world.usage = ClusterUsage::default().with_query_results([(all[0].clone(), outcome)].into_iter().collect());
        world.plan(&Disruption, "d/b").actions
    };
    let resource = Resource::new("example.com", "v1", "crews");
    let scale = QueryResponse::Scale { replicas: 3, selector: String::new(), resource };
    let summarize = |actions: Vec<Action>| {
        let [Action::Update { object, .. }] = actions.as_slice() else { panic!("{actions:?}") };
        let condition = &object["status"]["conditions"][0];
        format!("{} {} {}", object["status"]["disruptionsAllowed"], condition["reason"], condition["message"])
    };

    assert_eq!(summarize(plan_with(Ok(scale))), r#"0 "InsufficientPods" """#, "one replica is already missing");
    let why = r#"0 "SyncFailed" "failed to get the scale of Crew \"deck\": there is none""#;
    assert_eq!(summarize(plan_with(Err("there is none".into()))), why);
}
