//! What an autoscaler does, as tables. It is 00:16:40; pods were made at 00:00, and ask for a tenth of a core.

use super::*;
use crate::testing::{World, check, merge, object};
use jiff::Timestamp;
use serde_json::{Value, json};
use skiff_api::asked::{About, Answer, Figure, Outcome, Question, Reference, Series};
use skiff_api::usage::{NodeUse, PodUse, Usage, Used};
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

/// A Deployment whose pods use so many thousandths of a core; -1 where nothing is known.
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
    let pods = uses.iter().enumerate().filter(|(_, milli)| **milli >= 0).map(|(n, milli)| PodUse {
        key: Key::new("d", format!("p{n}")),
        uid: format!("p{n}"),
        containers: vec![("main".into(), Used { cpu_nano: *milli as u64 * 1_000_000, memory_bytes: 1 << 20 })],
    });
    let (at, window) = (Timestamp::from_second(995).unwrap(), SignedDuration::from_secs(10));
    world.usage.tell("n1", NodeUse { at, window, used: Used::default(), pods: pods.collect() });
    world
}

/// The size that is asked for, and what is remembered; nothing where nothing is written to the Deployment.
fn asks(what: &str, world: &World, expect: &str) {
    let lines = world.lines(&world.plan(&Autoscalers, "d/web"));
    let sizes = lines.iter().filter_map(|line| line.strip_prefix("update deployments d/web/scale "));
    let found: Vec<_> =
        sizes.filter_map(|line| line.split(' ').find_map(|f| f.strip_prefix("spec.replicas="))).collect();
    assert_eq!(found.join(" "), expect, "{what}: {lines:#?}");
}

#[test]
fn pods_follow_their_load() {
    let is = |what: &str, uses: &[i64], expect: &str| asks(what, &world(uses, json!({})), expect);
    is("as wanted", &[50, 50], "");
    is("a little more", &[54, 54], "");
    is("twice as much", &[100, 100], "4");
    is("no more than four more, or twice as many", &[900], "5");
    is("of a pod nothing is known: it may be idle", &[100, 100, -1], "4");
    is("the others are idle, it may be busy", &[20, 20, -1], "");
    is("nothing is known of any", &[-1, -1], "");
    is("too many", &[50; 12], "10");
}

fn series(name: &str) -> Series {
    Series { name: name.into(), selector: String::new() }
}

/// The same world, in which others were asked.
fn answered(mut world: World, answers: &[(About, Result<Answer, &str>)]) -> World {
    let question = |about: &About| Question { namespace: "d".into(), about: about.clone() };
    let told = |answer: &Result<Answer, &str>| Outcome {
        at: Timestamp::from_second(990).unwrap(),
        answer: answer.clone().map_err(str::to_owned),
    };
    let answers = answers.iter().map(|(about, answer)| (question(about), told(answer))).collect();
    world.usage = std::mem::take::<Usage>(&mut world.usage).with_answers(answers);
    world
}

fn figures(all: &[(&str, i64)]) -> Result<Answer, &'static str> {
    Ok(Answer::Figures(all.iter().map(|(name, milli)| Figure { name: (*name).into(), milli: *milli }).collect()))
}

/// Two pods; by what others measure, how many there should be.
#[test]
fn what_others_measure_counts() {
    let is = |what: &str, metric: Value, about: About, answer: Result<Answer, &str>, expect: &str| {
        let world = world(&[50, 50], json!({"spec": {"metrics": [metric]}}));
        asks(what, &answered(world, &[(about, answer)]), expect);
    };
    let average = json!({"type": "AverageValue", "averageValue": "10"});
    let pods = || json!({"type": "Pods", "pods": {"metric": {"name": "hits"}, "target": average}});
    let of_pods = || About::Pods { selector: "app=web".into(), series: series("hits") };
    is("each pod as wanted", pods(), of_pods(), figures(&[("p0", 9_500), ("p1", 10_000)]), "");
    is("each pod twice as much", pods(), of_pods(), figures(&[("p0", 20_000), ("p1", 20_000)]), "4");
    is("one tells nothing: it may be idle", pods(), of_pods(), figures(&[("p0", 40_000)]), "4");
    is("none tells anything", pods(), of_pods(), figures(&[("other", 40_000)]), "");
    is("nobody measures it", pods(), of_pods(), Err("no metrics API"), "");
    let described = json!({"apiVersion": "v1", "kind": "Service", "name": "web"});
    let object = |target: Value| json!({"type": "Object", "object": {"metric": {"name": "hits"}, "describedObject": described, "target": target}});
    let of_object = || {
        let of = Reference { api_version: "v1".into(), kind: "Service".into(), name: "web".into() };
        About::Object { of, series: series("hits") }
    };
    let whole = || object(json!({"type": "Value", "value": "10"}));
    is("an object as wanted", whole(), of_object(), figures(&[("web", 10_500)]), "");
    is("an object with half as much again", whole(), of_object(), figures(&[("web", 15_000)]), "3");
    is("an object, shared among its pods", object(average.clone()), of_object(), figures(&[("web", 45_000)]), "5");
    let queue = || json!({"type": "External", "external": {"metric": {"name": "queue"}, "target": average}});
    let of_queue = || About::External { series: series("queue") };
    is("all series of what is outside", queue(), of_queue(), figures(&[("", 20_000), ("", 15_000)]), "4");
    is("none of them", queue(), of_queue(), figures(&[]), "");
}

/// It says nothing before it knows.
#[test]
fn it_waits_for_what_is_asked() {
    let metric = json!({"type": "External", "external": {"metric": {"name": "queue"}, "target": {"type": "Value", "value": "1"}}});
    let world = world(&[50], json!({"spec": {"metrics": [metric.clone()]}}));
    let expect = Question { namespace: "d".into(), about: About::External { series: series("queue") } };
    assert_eq!(questions(&world.view, &world.usage).collect::<Vec<_>>(), [expect]);
    check("not asked yet", &world, &Autoscalers, "d/web", &["again +0.5s"]);
    let scaled = |second: &str| {
        let status = json!({"lastScaleTime": format!("1970-01-01T00:16:{second}Z")});
        let mut rest = json!({"spec": {"metrics": [metric.clone()]}});
        rest["status"] = status;
        let about = About::External { series: series("queue") };
        answered(self::world(&[50], rest), &[(about, figures(&[("", 3_000)]))])
    };
    check("asked before it was scaled", &scaled("30"), &Autoscalers, "d/web", &["again +0.5s"]);
    asks("asked since", &scaled("20"), "3");
}

/// A kind that somebody defined: its size is asked for, and then its pods are known.
#[test]
fn whatever_has_a_scale_is_scaled() {
    let crew = json!({"apiVersion": "example.com/v1", "kind": "Crew", "name": "deck"});
    let mut world = world(&[100, 100], json!({"spec": {"scaleTargetRef": crew}}));
    let of = Reference { api_version: "example.com/v1".into(), kind: "Crew".into(), name: "deck".into() };
    let about = About::Scale { of };
    let expect = Question { namespace: "d".into(), about: about.clone() };
    assert_eq!(questions(&world.view, &world.usage).collect::<Vec<_>>(), [expect]);
    let resource = Resource::new("example.com", "v1", "crews");
    let object = json!({"metadata": {"name": "deck", "namespace": "d", "uid": "u", "resourceVersion": "7"}});
    world.view.apply(&resource, &Key::new("d", "deck"), Some(object.to_string().as_bytes())).unwrap();
    let scale = Answer::Scale { replicas: 2, selector: "app=web".into(), resource };
    let world = answered(world, &[(about, Ok(scale))]);
    let lines = world.lines(&world.plan(&Autoscalers, "d/web"));
    assert!(lines[0].starts_with("update crews d/deck/scale ") && lines[0].contains("spec.replicas=4"), "{lines:#?}");
}

/// One pod uses 50 thousandths of a core and a MiB; by each metric, how many there should be.
#[test]
fn every_metric_has_its_say() {
    let is = |what: &str, metrics: Value, expect: &str| {
        asks(what, &world(&[50, 50], json!({"spec": {"metrics": metrics}})), expect);
    };
    let average = |resource: &str, amount: &str| {
        let target = json!({"type": "AverageValue", "averageValue": amount});
        json!({"type": "Resource", "resource": {"name": resource, "target": target}})
    };
    let container = |name: &str| {
        let target = json!({"type": "Utilization", "averageUtilization": 25});
        json!({"type": "ContainerResource", "containerResource": {"name": "cpu", "container": name, "target": target}})
    };
    let elsewhere = json!({"type": "External", "external": {"metric": {"name": "queue"}, "target": {"type": "Value", "value": "1"}}});
    is("an amount of memory", json!([average("memory", "512Ki")]), "4");
    is("an amount of cores", json!([average("cpu", "50m")]), "");
    is("one container", json!([container("main")]), "4");
    is("one that is not there", json!([container("other")]), "");
    is("the most of all", json!([average("cpu", "50m"), average("memory", "700Ki")]), "3");
    let nobody = |rest: Value| {
        answered(world(&[50, 50], rest), &[(About::External { series: series("queue") }, Err("nobody measures it"))])
    };
    let more = json!({"spec": {"metrics": [elsewhere, average("memory", "700Ki")]}});
    asks("one cannot be measured, and there should be more", &nobody(more), "3");
    let at_once = json!({"scaleDown": {"stabilizationWindowSeconds": 0}});
    let fewer = json!({"spec": {"behavior": at_once, "metrics": [average("cpu", "1"), elsewhere]}});
    asks("one cannot be measured, and there should be fewer", &nobody(fewer), "");
    let patient = json!({"spec": {"behavior": {"scaleUp": {"tolerance": "0.5"}}}});
    asks("that is not too much", &world(&[70, 70], patient), "");
    asks("it would be", &world(&[70, 70], json!({})), "3");
}

/// What it writes itself does not wake it.
#[test]
fn it_looks_when_it_comes_and_by_the_clock() {
    let mut world = World::of([]);
    let came = world.put(autoscaler(json!({})));
    assert_eq!(world.concerned(&Autoscalers, &came), "d/web");
    let told = world.put(autoscaler(json!({"status": {"desiredReplicas": 1}})));
    assert_eq!(world.concerned(&Autoscalers, &told), "");
}

/// Less load is believed when it has lasted.
#[test]
fn pods_go_when_the_load_has_stayed_away() {
    let is = |what: &str, memory: Value, rest: Value, expect: &str| {
        let mut rest = rest;
        merge(&mut rest, json!({"metadata": {"annotations": {memory::ANNOTATION: memory.to_string()}}}));
        asks(what, &world(&[10, 10, 10, 10], rest), expect);
    };
    asks("just now", &world(&[10, 10, 10, 10], json!({})), "");
    let recommended = |second: i64| json!({"recommended": [[second, 4], [second + 1, 1]]});
    is("a while ago", recommended(800), json!({}), "");
    is("five minutes ago", recommended(699), json!({}), "1");
    let at_once = json!({"spec": {"behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}}}});
    is("as its behavior says", json!({}), at_once.clone(), "1");
    let slowly =
        json!({"stabilizationWindowSeconds": 0, "policies": [{"type": "Pods", "value": 1, "periodSeconds": 60}]});
    let slowly = json!({"spec": {"behavior": {"scaleDown": slowly}}});
    is("one a minute", json!({}), slowly.clone(), "3");
    is("one went half a minute ago", json!({"scaled": [[970, -1]]}), slowly, "");
    let never =
        json!({"spec": {"behavior": {"scaleDown": {"stabilizationWindowSeconds": 0, "selectPolicy": "Disabled"}}}});
    is("never", json!({}), never, "");
    is("what cannot be read is forgotten", json!("x"), at_once, "1");
}

#[test]
fn its_user_reads_what_it_does() {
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
fn what_it_cannot_do_it_says_once() {
    let nobody = World::of([autoscaler(json!({}))]);
    let why =
        "the HPA controller was unable to get the target's current scale: deployments/scale.apps \"web\" not found";
    let condition = json!([{"type": "AbleToScale", "status": "False", "reason": "FailedGetScale", "message": why,
        "lastTransitionTime": "1970-01-01T00:16:40Z"}]);
    let status =
        format!("update horizontalpodautoscalers d/web/status status.conditions={condition} status.desiredReplicas=0");
    let lines = nobody.lines(&nobody.plan(&Autoscalers, "d/web"));
    assert_eq!(
        lines[1],
        "warning HorizontalPodAutoscaler d/web FailedGetScale: deployments/scale.apps \"web\" not found"
    );
    assert_eq!(lines.len(), 3, "{status}: {lines:#?}");
    let told = json!({"status": {"conditions": condition, "desiredReplicas": 0}});
    check("it was said", &World::of([autoscaler(told)]), &Autoscalers, "d/web", &["again +15s"]);
    let mut unasked = world(&[50], json!({}));
    let pod = object(
        "v1",
        "Pod",
        "p0",
        json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "main"}]}, "status": {"phase": "Running",
            "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": "1970-01-01T00:00:05Z"}]}}),
    );
    unasked.put(pod);
    let lines = unasked.lines(&unasked.plan(&Autoscalers, "d/web"));
    let missing = "failed to get cpu utilization: missing request for cpu in container main of Pod p0";
    let expect = [
        format!("warning HorizontalPodAutoscaler d/web FailedGetResourceMetric: {missing}"),
        format!(
            "warning HorizontalPodAutoscaler d/web FailedComputeMetricsReplicas: invalid metrics (1 invalid out of 1), first error is: failed to get cpu resource metric value: {missing}"
        ),
    ];
    assert_eq!(lines[1..3], expect);
}

/// What it tells and remembers waits for the write of the size, and where that is refused it says so once.
#[test]
fn a_size_that_was_refused_is_not_told() {
    let world = world(&[100], json!({}));
    let plan = world.plan(&Autoscalers, "d/web");
    assert_eq!(crate::lines(&plan.actions).len(), 1, "all in one line: {:#?}", world.lines(&plan));
    assert!(Autoscalers.hears_of(&plan.actions[0]));
    let mut told = self::world(&[100], json!({}));
    let key = Key::new("d", "web");
    let refused = |world: &World| Autoscalers.refused(&world.context(), &key, "not now");
    let [Action::Update { object, .. }, Action::Event(event)] = &refused(&told)[..] else { panic!() };
    assert_eq!((event.reason, &*event.message), ("FailedRescale", "not now"));
    assert_eq!(object["status"]["conditions"][0]["reason"], "FailedUpdateScale");
    assert!(object["status"].get("lastScaleTime").is_none() && object["metadata"].get("annotations").is_none());
    told.put(object.clone());
    assert_eq!(refused(&told), []);
}

#[test]
fn two_for_the_same_pods_do_nothing() {
    let check = |what: &str, other: Value, expect: &str| {
        let mut world = world(&[100, 100], json!({}));
        let meta = json!({"metadata": {"name": "other", "uid": "other"}});
        let mut second = autoscaler(other);
        merge(&mut second, meta);
        world.put(second);
        let spec = json!({"replicas": 1, "selector": {"matchLabels": {"app": "db"}}, "template": {}});
        world.put(object("apps/v1", "Deployment", "db", json!({"spec": spec})));
        asks(what, &world, expect);
        world
    };
    check("another scales other pods", json!({"spec": {"scaleTargetRef": {"name": "db"}}}), "4");
    check("another that goes", json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z"}}), "4");
    let both = check("another scales the same", json!({}), "");
    let lines = both.lines(&both.plan(&Autoscalers, "d/web"));
    let why = "pods by selector app=web are controlled by multiple HPAs: other, web";
    assert_eq!(lines[1], format!("warning HorizontalPodAutoscaler d/web AmbiguousSelector: {why}"));
}
