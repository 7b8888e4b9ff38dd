//! Table tests for the HPA controller. The time is 00:16:40. Pods were created at 00:00 and request 100m CPU.

use super::*;
use crate::testing::{World, check, merge, object};
use jiff::Timestamp;
use skiff_json::{Value, json};
use skiff_objects::hpa_queries::{
    HpaQuery, MetricSeries, MetricValue, QueryResponse, QueryResult, QueryTarget, Reference,
};
use skiff_objects::usage::{ClusterUsage, NodeReport, PodReport, ResourceUsage};
use skiff_view::Resource;

fn autoscaler(rest: Value) -> Value {
    let cpu = json!([{"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}}]);
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
    let mut autoscaler = object(
        "autoscaling/v2",
        "HorizontalPodAutoscaler",
        "web",
        json!({"spec": {"scaleTargetRef": target, "minReplicas": 1, "maxReplicas": 10, "metrics": cpu}}),
    );
    merge(&mut autoscaler, rest);
    autoscaler
}

/// A Deployment whose pods use the given millicores. -1 means no metrics.
fn world(uses: &[i64], rest: Value) -> World {
    let labels = json!({"app": "web"});
    let spec = json!({"replicas": uses.len(), "selector": {"matchLabels": labels}, "template": {}});
    let web = object("apps/v1", "Deployment", "web", json!({"spec": spec}));
    let pod = |n: usize| {
        let ready = json!([{"type": "Ready", "status": "True", "lastTransitionTime": "1970-01-01T00:00:05Z"}]);
        let container = json!({"name": "main", "resources": {"requests": {"cpu": "100m", "memory": "1Mi"}}});
        let rest = json!({"metadata": {"labels": labels}, "spec": {"containers": [container]},
            "status": {"phase": "Running", "conditions": ready}});
        object("v1", "Pod", &format!("p{n}"), rest)
    };

    let mut world = World::of([autoscaler(rest), web].into_iter().chain((0..uses.len()).map(pod)));
    let pods = uses.iter().enumerate().filter(|(_, milli)| **milli >= 0).map(|(n, milli)| PodReport {
        key: Key::new("d", format!("p{n}")),
        uid: format!("p{n}"),
        containers: vec![("main".into(), ResourceUsage { cpu_nano: *milli as u64 * 1_000_000, memory_bytes: 1 << 20 })],
    });

    let at = Timestamp::from_second(995).unwrap();
    let window = SignedDuration::from_secs(10);
    world.usage.record("n1", NodeReport { at, window, used: ResourceUsage::default(), pods: pods.collect() });
    world
}

/// Asserts the requested scale and the stored history. Empty means that the Deployment is not written.
fn assert_scale(what: &str, world: &World, expected: &str) {
    let lines = world.lines(&world.plan(&Autoscalers, "d/web"));
    let sizes = lines.iter().filter_map(|line| line.strip_prefix("update deployments d/web/scale "));
    let found: Vec<_> =
        sizes.filter_map(|line| line.split(' ').find_map(|f| f.strip_prefix("spec.replicas="))).collect();
    assert_eq!(found.join(" "), expected, "{what}: {lines:#?}");
}

#[test]
fn scales_with_load() {
    let check_scale = |what: &str, uses: &[i64], expected: &str| assert_scale(what, &world(uses, json!({})), expected);
    check_scale("at the target", &[50, 50], "");
    check_scale("within the tolerance", &[54, 54], "");
    check_scale("twice the target", &[100, 100], "4");
    check_scale("scale-up is rate limited", &[900], "5");
    check_scale("a pod without metrics counts as idle", &[100, 100, -1], "4");
    check_scale("a pod without metrics blocks scale-down", &[20, 20, -1], "");
    check_scale("no pod has metrics", &[-1, -1], "");
    check_scale("above maxReplicas", &[50; 12], "10");
}

fn series(name: &str) -> MetricSeries {
    MetricSeries { name: name.into(), selector: String::new() }
}

/// The same world with query results.
fn with_results(mut world: World, results: &[(QueryTarget, Result<QueryResponse, &str>)]) -> World {
    let query = |about: &QueryTarget| HpaQuery { namespace: "d".into(), target: about.clone() };
    let to_result = |response: &Result<QueryResponse, &str>| QueryResult {
        at: Timestamp::from_second(990).unwrap(),
        response: response.clone().map_err(str::to_owned),
    };
    let results = results.iter().map(|(about, response)| (query(about), to_result(response))).collect();
    world.usage = std::mem::take::<ClusterUsage>(&mut world.usage).with_query_results(results);
    world
}

fn samples(all: &[(&str, i64)]) -> Result<QueryResponse, &'static str> {
    Ok(QueryResponse::Metrics(
        all.iter().map(|(name, milli)| MetricValue { name: (*name).into(), milli: *milli }).collect(),
    ))
}

/// Two pods, scaled by custom and external metrics.
#[test]
fn scales_by_custom_and_external_metrics() {
    let check_scale =
        |what: &str, metric: Value, about: QueryTarget, response: Result<QueryResponse, &str>, expected: &str| {
            let world = world(&[50, 50], json!({"spec": {"metrics": [metric]}}));
            assert_scale(what, &with_results(world, &[(about, response)]), expected);
        };

    let average = json!({"type": "AverageValue", "averageValue": "10"});
    let pods = || json!({"type": "Pods", "pods": {"metric": {"name": "hits"}, "target": average}});
    let pods_query = || QueryTarget::Pods { selector: "app=web".into(), series: series("hits") };
    check_scale("pods at the target", pods(), pods_query(), samples(&[("p0", 9_500), ("p1", 10_000)]), "");
    check_scale("pods at twice the target", pods(), pods_query(), samples(&[("p0", 20_000), ("p1", 20_000)]), "4");
    check_scale("one pod has no metrics and may be idle", pods(), pods_query(), samples(&[("p0", 40_000)]), "4");
    check_scale("no pod has metrics", pods(), pods_query(), samples(&[("other", 40_000)]), "");
    check_scale("no metrics API", pods(), pods_query(), Err("no metrics API"), "");

    let described = json!({"apiVersion": "v1", "kind": "Service", "name": "web"});
    let object = |target: Value| json!({"type": "Object", "object": {"metric": {"name": "hits"}, "describedObject": described, "target": target}});
    let object_query = || {
        let of = Reference { api_version: "v1".into(), kind: "Service".into(), name: "web".into() };
        QueryTarget::Object { of, series: series("hits") }
    };
    let total_value = || object(json!({"type": "Value", "value": "10"}));
    check_scale("an object at the target", total_value(), object_query(), samples(&[("web", 10_500)]), "");
    check_scale("an object 50% above the target", total_value(), object_query(), samples(&[("web", 15_000)]), "3");
    check_scale(
        "an object, shared among its pods",
        object(average.clone()),
        object_query(),
        samples(&[("web", 45_000)]),
        "5",
    );

    let queue = || json!({"type": "External", "external": {"metric": {"name": "queue"}, "target": average}});
    let queue_query = || QueryTarget::External { series: series("queue") };
    check_scale(
        "all series of an external metric",
        queue(),
        queue_query(),
        samples(&[("", 20_000), ("", 15_000)]),
        "4",
    );
    check_scale("no series", queue(), queue_query(), samples(&[]), "");
}

/// Nothing is written until the query results arrive.
#[test]
fn waits_for_query_results() {
    let metric = json!({"type": "External", "external": {"metric": {"name": "queue"}, "target": {"type": "Value", "value": "1"}}});
    let world = world(&[50], json!({"spec": {"metrics": [metric.clone()]}}));
    let expected = HpaQuery { namespace: "d".into(), target: QueryTarget::External { series: series("queue") } };
    assert_eq!(queries(&world.view, &world.usage).collect::<Vec<_>>(), [expected]);
    check("not queried yet", &world, &Autoscalers, "d/web", &["again +0.5s"]);

    let scaled = |second: &str| {
        let status = json!({"lastScaleTime": format!("1970-01-01T00:16:{second}Z")});
        let mut rest = json!({"spec": {"metrics": [metric.clone()]}});
        rest["status"] = status;
        let about = QueryTarget::External { series: series("queue") };
        with_results(self::world(&[50], rest), &[(about, samples(&[("", 3_000)]))])
    };

    check("queried before scaling", &scaled("30"), &Autoscalers, "d/web", &["again +0.5s"]);
    assert_scale("queried after scaling", &scaled("20"), "3");
}

/// A custom resource: its scale is queried first, which identifies its pods.
#[test]
fn scales_any_kind_with_scale_subresource() {
    let crew = json!({"apiVersion": "example.com/v1", "kind": "Crew", "name": "deck"});
    let mut world = world(&[100, 100], json!({"spec": {"scaleTargetRef": crew}}));
    let of = Reference { api_version: "example.com/v1".into(), kind: "Crew".into(), name: "deck".into() };
    let about = QueryTarget::Scale { of };
    let expected = HpaQuery { namespace: "d".into(), target: about.clone() };
    assert_eq!(queries(&world.view, &world.usage).collect::<Vec<_>>(), [expected]);

    let resource = Resource::new("example.com", "v1", "crews");
    let object = json!({"metadata": {"name": "deck", "namespace": "d", "uid": "u", "resourceVersion": "7"}});
    world.view.apply(&resource, &Key::new("d", "deck"), Some(object.to_string().as_bytes())).unwrap();
    let scale = QueryResponse::Scale { replicas: 2, selector: "app=web".into(), resource };
    let world = with_results(world, &[(about, Ok(scale))]);

    let lines = world.lines(&world.plan(&Autoscalers, "d/web"));
    assert!(lines[0].starts_with("update crews d/deck/scale ") && lines[0].contains("spec.replicas=4"), "{lines:#?}");
}

/// Each pod uses 50m CPU and 1 MiB. Checks the replica count for each metric.
#[test]
fn considers_every_metric() {
    let check_scale = |what: &str, metrics: Value, expected: &str| {
        assert_scale(what, &world(&[50, 50], json!({"spec": {"metrics": metrics}})), expected);
    };
    let average = |resource: &str, amount: &str| {
        let target = json!({"type": "AverageValue", "averageValue": amount});
        json!({"type": "Resource", "resource": {"name": resource, "target": target}})
    };
    let container = |name: &str| {
        let target = json!({"type": "Utilization", "averageUtilization": 25});
        json!({"type": "ContainerResource", "containerResource": {"name": "cpu", "container": name, "target": target}})
    };
    let external = json!({"type": "External", "external": {"metric": {"name": "queue"}, "target": {"type": "Value", "value": "1"}}});

    check_scale("an amount of memory", json!([average("memory", "512Ki")]), "4");
    check_scale("an amount of cores", json!([average("cpu", "50m")]), "");
    check_scale("one container", json!([container("main")]), "4");
    check_scale("a missing container", json!([container("other")]), "");
    check_scale("the highest recommendation wins", json!([average("cpu", "50m"), average("memory", "700Ki")]), "3");

    let without_metrics = |rest: Value| {
        with_results(
            world(&[50, 50], rest),
            &[(QueryTarget::External { series: series("queue") }, Err("nobody measures it"))],
        )
    };
    let more = json!({"spec": {"metrics": [external, average("memory", "700Ki")]}});
    assert_scale("one cannot be measured, and there should be more", &without_metrics(more), "3");

    let at_once = json!({"scaleDown": {"stabilizationWindowSeconds": 0}});
    let fewer = json!({"spec": {"behavior": at_once, "metrics": [average("cpu", "1"), external]}});
    assert_scale("one cannot be measured, and there should be fewer", &without_metrics(fewer), "");

    let tolerant = json!({"spec": {"behavior": {"scaleUp": {"tolerance": "0.5"}}}});
    assert_scale("within a custom tolerance", &world(&[70, 70], tolerant), "");
    assert_scale("outside the default tolerance", &world(&[70, 70], json!({})), "3");
}

/// Its own writes do not trigger a reconcile.
#[test]
fn reconciles_on_creation_and_periodically() {
    let mut world = World::of([]);
    let created = world.put(autoscaler(json!({})));
    assert_eq!(world.affected_keys(&Autoscalers, &created), "d/web");

    let status_update = world.put(autoscaler(json!({"status": {"desiredReplicas": 1}})));
    assert_eq!(world.affected_keys(&Autoscalers, &status_update), "");
}

/// It scales down only after the stabilization window.
#[test]
fn scales_down_after_stabilization_window() {
    let check_scale = |what: &str, memory: Value, rest: Value, expected: &str| {
        for key in ["skiff.kubernetes.io/autoscaler", "skiff.dev/autoscaler"] {
            let mut rest = rest.clone();
            merge(&mut rest, json!({"metadata": {"annotations": {key: memory.to_string()}}}));
            assert_scale(what, &world(&[10, 10, 10, 10], rest), expected);
        }
    };

    assert_scale("just now", &world(&[10, 10, 10, 10], json!({})), "");
    let recommended = |second: i64| json!({"recommended": [[second, 4], [second + 1, 1]]});
    check_scale("a while ago", recommended(800), json!({}), "");
    check_scale("five minutes ago", recommended(699), json!({}), "1");

    let at_once = json!({"spec": {"behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}}}});
    check_scale("follows its behavior", json!({}), at_once.clone(), "1");

    let slowly =
        json!({"stabilizationWindowSeconds": 0, "policies": [{"type": "Pods", "value": 1, "periodSeconds": 60}]});
    let slowly = json!({"spec": {"behavior": {"scaleDown": slowly}}});
    check_scale("one a minute", json!({}), slowly.clone(), "3");
    check_scale("one pod was removed 30 s ago", json!({"scaled": [[970, -1]]}), slowly, "");

    let never =
        json!({"spec": {"behavior": {"scaleDown": {"stabilizationWindowSeconds": 0, "selectPolicy": "Disabled"}}}});
    check_scale("never", json!({}), never, "");
    check_scale("unreadable history is ignored", json!("x"), at_once, "1");
}

#[test]
fn writes_status_and_events() {
    let all = [
        "update deployments d/web/scale apiVersion=autoscaling/v1 kind=Scale metadata.creationTimestamp- spec.replicas=2 spec.selector- spec.template-",
        "event HorizontalPodAutoscaler d/web SuccessfulRescale: New size: 2; reason: cpu resource utilization (percentage of request) above target",
    ];
    let world = world(&[100], json!({}));

    let lines = world.lines(&world.plan(&Autoscalers, "d/web"));
    assert_eq!(lines[0].split(" spec.selector").next(), all[0].split(" spec.selector").next());
    assert!(lines[1].starts_with("update horizontalpodautoscalers d/web/status "), "{lines:#?}");
    assert_eq!(lines[2], all[1]);
    assert_eq!(lines[3], "again +15s");
}

#[test]
fn reports_failures_once() {
    let no_target = World::of([autoscaler(json!({}))]);
    let message =
        "the HPA controller was unable to get the target's current scale: deployments/scale.apps \"web\" not found";
    let condition = json!([{"type": "AbleToScale", "status": "False", "reason": "FailedGetScale", "message": message,
        "lastTransitionTime": "1970-01-01T00:16:40Z"}]);
    let status =
        format!("update horizontalpodautoscalers d/web/status status.conditions={condition} status.desiredReplicas=0");
    let lines = no_target.lines(&no_target.plan(&Autoscalers, "d/web"));

    assert_eq!(
        lines[1],
        "warning HorizontalPodAutoscaler d/web FailedGetScale: deployments/scale.apps \"web\" not found"
    );
    assert_eq!(lines.len(), 3, "{status}: {lines:#?}");

    let reported = json!({"status": {"conditions": condition, "desiredReplicas": 0}});
    check("already reported", &World::of([autoscaler(reported)]), &Autoscalers, "d/web", &["again +15s"]);

    let mut no_requests = world(&[50], json!({}));
    let pod = object(
        "v1",
        "Pod",
        "p0",
        json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "main"}]}, "status": {"phase": "Running",
            "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": "1970-01-01T00:00:05Z"}]}}),
    );
    no_requests.put(pod);
    let lines = no_requests.lines(&no_requests.plan(&Autoscalers, "d/web"));

    let missing = "failed to get cpu utilization: missing request for cpu in container main of Pod p0";
    let expected = [
        format!("warning HorizontalPodAutoscaler d/web FailedGetResourceMetric: {missing}"),
        format!(
            "warning HorizontalPodAutoscaler d/web FailedComputeMetricsReplicas: invalid metrics (1 invalid out of 1), first error is: failed to get cpu resource metric value: {missing}"
        ),
    ];
    assert_eq!(lines[1..3], expected);
}

/// Status and history are written only after the scale update. A rejected update is reported once.
#[test]
fn rejected_scale_is_not_reported_as_success() {
    let world = world(&[100], json!({}));
    let plan = world.plan(&Autoscalers, "d/web");
    assert_eq!(crate::chains(&plan.actions).len(), 1, "all in one line: {:#?}", world.lines(&plan));
    assert!(Autoscalers.reports_rejection(&plan.actions[0]));

    let mut rejected_world = self::world(&[100], json!({}));
    let key = Key::new("d", "web");
    let reject = |world: &World| Autoscalers.on_rejected(&world.context(), &key, "not now");
    let [Action::Update { object, .. }, Action::Event(event)] = &reject(&rejected_world)[..] else { panic!() };
    assert_eq!((event.reason, &*event.message), ("FailedRescale", "not now"));
    assert_eq!(object["status"]["conditions"][0]["reason"], "FailedUpdateScale");
    assert!(object["status"].get("lastScaleTime").is_none() && object["metadata"].get("annotations").is_none());

    rejected_world.put(object.clone());
    assert_eq!(reject(&rejected_world), []);
}

#[test]
fn overlapping_autoscalers_do_not_scale() {
    let check = |what: &str, other: Value, expected: &str| {
        let mut world = world(&[100, 100], json!({}));
        let meta = json!({"metadata": {"name": "other", "uid": "other"}});
        let mut second = autoscaler(other);
        merge(&mut second, meta);
        world.put(second);
        let spec = json!({"replicas": 1, "selector": {"matchLabels": {"app": "db"}}, "template": {}});
        world.put(object("apps/v1", "Deployment", "db", json!({"spec": spec})));
        assert_scale(what, &world, expected);
        world
    };

    check("another scales other pods", json!({"spec": {"scaleTargetRef": {"name": "db"}}}), "4");
    check("another HPA that is being deleted", json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z"}}), "4");

    let both = check("another scales the same", json!({}), "");
    let lines = both.lines(&both.plan(&Autoscalers, "d/web"));
    let why = "pods by selector app=web are controlled by multiple HPAs: other, web";
    assert_eq!(lines[1], format!("warning HorizontalPodAutoscaler d/web AmbiguousSelector: {why}"));
}
