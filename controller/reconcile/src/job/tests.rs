//! Table tests for the Job controller.

use super::*;
use crate::parent::BURST;
use crate::testing::{World, merge, object, owned_by};
use skiff_json::{Value, json};

/// A Job `j` with the status that its first plan writes.
fn job(spec: Value, status: Value) -> Value {
    let template =
        json!({"metadata": {"labels": {"u": "j"}}, "spec": {"restartPolicy": "Never", "containers": [{"name": "c"}]}});
    let mut job = object(
        "batch/v1",
        "Job",
        "j",
        json!({"spec": {"completions": 1, "parallelism": 1, "backoffLimit": 6,
        "selector": {"matchLabels": {"u": "j"}}, "template": template}, "status": {"startTime": "1970-01-01T00:16:00Z"}}),
    );
    merge(&mut job, json!({"spec": spec, "status": status}));
    job
}

fn pod(name: &str, phase: &str, rest: Value) -> Value {
    let meta =
        json!({"labels": {"u": "j"}, "finalizers": [TRACKING], "ownerReferences": owned_by("batch/v1", "Job", "j")});
    let mut pod = object(
        "v1",
        "Pod",
        name,
        json!({"metadata": meta, "spec": {"containers": [], "nodeName": "n"}, "status": {"phase": phase}}),
    );
    merge(&mut pod, rest);
    pod
}

/// A pod of an Indexed Job.
fn nth(index: i32, phase: &str, rest: Value) -> Value {
    let mut pod = pod(&format!("p{index}"), phase, json!({"metadata": {"labels": {INDEX: index.to_string()}}}));
    merge(&mut pod, rest);
    pod
}

/// A status whose container exited with this code, this many seconds ago.
fn ended(seconds_ago: i64, code: i32) -> Value {
    let at = skiff_types::meta::format_time(crate::testing::now() - SignedDuration::from_secs(seconds_ago));
    json!({"status": {"containerStatuses": [{"name": "c", "state": {"terminated": {"exitCode": code, "finishedAt": at}}}]}})
}

fn free() -> Value {
    json!({"metadata": {"finalizers": []}})
}

/// Asserts a summary of the writes, followed by the changed status fields other than the constant ones.
fn is(what: &str, objects: Vec<Value>, expect: &[&str]) {
    let world = World::of(objects);
    let plan = world.plan(&Jobs, "d/j");
    let mut lines = Vec::new();
    for action in &plan.actions {
        match action {
            Action::Create { object, .. } => {
                lines.push(format!("create {}", object["metadata"]["generateName"].as_str().unwrap()))
            }
            Action::Delete { resource, key, .. } => lines.push(format!("delete {} {}", resource.plural, key.name)),
            Action::Patch { key, patch, .. } => {
                let holds = patch["metadata"]["finalizers"] != json!([]);
                lines.push(format!("{} {}", if holds { "hold" } else { "release" }, key.name));
            }
            Action::Update { object, .. } => {
                let status = object["status"].as_object().unwrap();
                let quiet = ["startTime", "ready", "terminating", "completionTime"];
                for (field, value) in status.iter().filter(|(field, _)| !quiet.contains(&field.as_str())) {
                    match field.as_str() {
                        "conditions" => lines.extend(value.as_array().unwrap().iter().map(|one| {
                            let word = |field: &str| one[field].as_str().unwrap().to_owned();
                            format!("{}={} {}", word("type"), word("status"), word("reason"))
                        })),
                        "uncountedTerminatedPods" if *value == json!({}) => {}
                        _ => lines.push(format!("{field}={value}").replace('"', "")),
                    }
                }
            }
            _ => {}
        }
    }
    lines.extend(world.lines(&Plan { actions: Vec::new(), again_at: plan.again_at }));
    assert_eq!(lines, expect, "{what}");
}

#[test]
fn counts_each_success_once_across_crashes() {
    let two = |status: Value| job(json!({"completions": 2}), status);
    let none = json!({});
    is("the first pod", vec![two(none.clone())], &["create j-"]);
    let listed = json!({"uncountedTerminatedPods": {"succeeded": ["p"]}});
    let done = || pod("p", "Succeeded", json!({}));
    is(
        "it has succeeded: that is written first",
        vec![two(none.clone()), done()],
        &["create j-", "uncountedTerminatedPods={succeeded:[p]}"],
    );
    is(
        "recorded in the status: the pod is released",
        vec![two(listed.clone()), done(), pod("q", "Running", json!({}))],
        &["release p", "active=1", "uncountedTerminatedPods={succeeded:[p]}"],
    );
    is(
        "it is let go: it counts",
        vec![two(listed.clone()), pod("p", "Succeeded", free()), pod("q", "Running", json!({}))],
        &["active=1", "succeeded=1"],
    );
    is("it is gone: it counts too", vec![two(listed), pod("q", "Running", json!({}))], &["active=1", "succeeded=1"]);
    let met = ["SuccessCriteriaMet=True CompletionsReached", "Complete=True CompletionsReached", "succeeded=2"];
    is("enough", vec![two(json!({"succeeded": 2})), pod("p", "Succeeded", free())], &met);
}

#[test]
fn finished_job_releases_pods_and_expires_after_ttl() {
    let over = |ttl: Value| {
        let complete = json!([{"type": "Complete", "status": "True", "lastTransitionTime": "1970-01-01T00:16:00Z"}]);
        job(json!({"ttlSecondsAfterFinished": ttl}), json!({"conditions": complete, "succeeded": 1}))
    };
    is("it stays", vec![over(Value::Null), pod("p", "Succeeded", json!({}))], &["release p"]);
    is("for so long", vec![over(json!(50))], &["again +10s"]);
    is("and is deleted", vec![over(json!(40))], &["delete jobs j"]);
}

#[test]
fn retries_with_backoff_up_to_the_limit() {
    let counted = |n: i32| json!({"failed": n});
    let failed = |name: &str, ago: i64| {
        let mut pod = pod(name, "Failed", free());
        merge(&mut pod, ended(ago, 1));
        pod
    };
    is("not yet", vec![job(json!({}), counted(1)), failed("p", 4)], &["failed=1", "again +6s"]);
    is("after ten seconds", vec![job(json!({}), counted(1)), failed("p", 10)], &["create j-", "failed=1"]);
    let both = vec![job(json!({}), counted(2)), failed("p", 40), failed("q", 10)];
    is("after twenty", both, &["failed=2", "again +10s"]);
    let last = ["FailureTarget=True BackoffLimitExceeded", "Failed=True BackoffLimitExceeded", "failed=2"];
    is("that was one too many", vec![job(json!({"backoffLimit": 1}), counted(2))], &last);
    let late = vec![job(json!({"activeDeadlineSeconds": 30}), json!({})), pod("p", "Running", json!({}))];
    is(
        "deadline exceeded: running pods terminate first",
        late,
        &["delete pods p", "FailureTarget=True DeadlineExceeded"],
    );
    is("in time", vec![job(json!({"activeDeadlineSeconds": 70}), json!({}))], &["create j-", "again +30s"]);
}

#[test]
fn work_queue_job_finishes_after_first_success() {
    let queue = |status: Value| job(json!({"completions": null, "parallelism": 2}), status);
    is("all at once", vec![queue(json!({}))], &["create j-", "create j-"]);
    let running = vec![queue(json!({"succeeded": 1})), pod("p", "Running", json!({}))];
    is("the queue is empty: no more come", running, &["active=1", "succeeded=1"]);
    let met = ["SuccessCriteriaMet=True CompletionsReached", "Complete=True CompletionsReached", "succeeded=1"];
    is("and all have ended", vec![queue(json!({"succeeded": 1}))], &met);
}

/// One plan records a limited number of pods. That must not cause finished work to be repeated.
#[test]
fn more_pods_than_can_be_counted_at_once() {
    let plan = |indexed: bool, running: usize, ended: usize| {
        let mode = if indexed { "Indexed" } else { "NonIndexed" };
        let all = json!({"completions": 2000, "parallelism": 2000, "completionMode": mode});
        let pods = (0..running + ended).map(|n| {
            let phase = if n < running { "Running" } else { "Succeeded" };
            pod(&format!("p{n:04}"), phase, json!({"metadata": {"labels": {INDEX: n.to_string()}}}))
        });
        let plan = World::of([job(all, json!({}))].into_iter().chain(pods)).plan(&Jobs, "d/j");
        let made = plan.actions.iter().filter(|action| matches!(action, Action::Create { .. })).count();
        let told = plan.actions.iter().find_map(|action| match action {
            Action::Update { object, .. } => Some(object["status"].clone()),
            _ => None,
        });
        let told = told.unwrap();
        let listed = told["uncountedTerminatedPods"]["succeeded"].as_array().map_or(0, Vec::len);
        (made, listed + told["succeeded"].as_u64().unwrap_or(0) as usize)
    };
    assert_eq!(plan(false, BURST, 1), (BURST, 1), "running pods do not hide others");
    assert_eq!(plan(false, 0, BURST + 1), (0, BURST), "one remains: the number needed is not known yet");
    assert_eq!(plan(true, 0, BURST + 1), (0, BURST), "nor which");
    assert_eq!(plan(true, 0, BURST), (BURST, BURST));
}

#[test]
fn each_index_has_its_pod() {
    let indexed = |spec: Value, status: Value| {
        let mut job = job(json!({"completionMode": "Indexed", "completions": 3, "parallelism": 3}), json!({}));
        merge(&mut job, json!({"spec": spec, "status": status}));
        job
    };
    is("one each", vec![indexed(json!({}), json!({}))], &["create j-0-", "create j-1-", "create j-2-"]);
    let some = vec![
        indexed(json!({}), json!({})),
        nth(0, "Succeeded", json!({})),
        nth(2, "Succeeded", json!({})),
        nth(1, "Running", json!({})),
    ];
    is("those that are done", some, &["active=1", "completedIndexes=0,2", "succeeded=2"]);
    let known = vec![indexed(json!({}), json!({"completedIndexes": "0"})), nth(0, "Succeeded", json!({}))];
    is(
        "recorded in the status",
        known,
        &["release p0", "create j-1-", "create j-2-", "completedIndexes=0", "succeeded=1"],
    );
    let fewer = vec![
        indexed(json!({"completions": 1, "parallelism": 1}), json!({})),
        nth(0, "Running", json!({})),
        nth(2, "Running", json!({})),
    ];
    is("fewer are wanted: that is no failure", fewer, &["release p2", "delete pods p2", "active=1"]);
    let rule = json!({"successPolicy": {"rules": [{"succeededIndexes": "0"}]}});
    let leader = vec![indexed(rule, json!({"completedIndexes": "0"})), nth(1, "Running", json!({}))];
    is(
        "one is enough",
        leader,
        &["delete pods p1", "completedIndexes=0", "SuccessCriteriaMet=True SuccessPolicy", "succeeded=1"],
    );
}

#[test]
fn applies_backoff_limit_per_index() {
    let by_index = |status: Value| {
        let spec = json!({"completionMode": "Indexed", "completions": 2, "parallelism": 2, "backoffLimitPerIndex": 1, "backoffLimit": i32::MAX});
        job(spec, status)
    };
    let failed = |index: i32, before: i32, ago: i64| {
        let noted =
            json!({"metadata": {"annotations": {"batch.kubernetes.io/job-index-failure-count": before.to_string()}}});
        let mut pod = nth(index, "Failed", noted);
        merge(&mut pod, ended(ago, 1));
        pod
    };
    let other = || nth(1, "Running", json!({}));
    is(
        "it waits, and keeps the count",
        vec![by_index(json!({})), failed(0, 0, 4), other()],
        &["active=1", "failedIndexes=", "again +6s"],
    );
    is(
        "it is tried again",
        vec![by_index(json!({})), failed(0, 0, 10), other()],
        &["create j-0-", "active=1", "failedIndexes="],
    );
    let namespace = object("v1", "Namespace", "d", json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z"}}));
    let all = vec![namespace, by_index(json!({})), failed(0, 0, 10), other()];
    is("its namespace is terminating, so no replacement follows", all, &["release p0", "release p1"]);
    let going = |mut pod: Value| {
        merge(&mut pod, json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z"}}));
        pod
    };
    is(
        "deleted externally: the count is preserved",
        vec![by_index(json!({})), going(failed(0, 0, 4)), other()],
        &["active=1", "failedIndexes=", "again +6s"],
    );
    let running = json!({"metadata": {"creationTimestamp": "1970-01-01T00:16:30Z"}});
    is(
        "a running pod is deleted externally: its index fails",
        vec![by_index(json!({})), going(nth(0, "Running", running)), other()],
        &["create j-0-", "active=1", "failedIndexes="],
    );
    let last = ["active=1", "failedIndexes=0", "uncountedTerminatedPods={failed:[p0]}"];
    is("and no more", vec![by_index(json!({})), failed(0, 1, 10), other()], &last);
    let ending = json!({"conditions": [{"type": "FailureTarget", "status": "True", "reason": "DeadlineExceeded"}]});
    let expect = ["FailureTarget=True DeadlineExceeded", "failedIndexes=", "uncountedTerminatedPods={failed:[p0]}"];
    is("the Job is finished: no replacement, and the failure counts", vec![by_index(ending), failed(0, 0, 4)], &expect);
    let through = vec![by_index(json!({"completedIndexes": "1", "failedIndexes": "0", "failed": 2}))];
    let expect = [
        "completedIndexes=1",
        "FailureTarget=True FailedIndexes",
        "Failed=True FailedIndexes",
        "failed=2",
        "failedIndexes=0",
        "succeeded=1",
    ];
    is("the other indexes continued", through, &expect);
}

#[test]
fn applies_pod_failure_policy() {
    let with = |rule: Value, pod_end: Value| {
        let mut failed =
            pod("p", "Failed", json!({"status": {"conditions": [{"type": "DisruptionTarget", "status": "True"}]}}));
        merge(&mut failed, pod_end);
        vec![job(json!({"podFailurePolicy": {"rules": [rule]}}), json!({})), failed]
    };
    let codes =
        |action: &str, operator: &str| json!({"action": action, "onExitCodes": {"operator": operator, "values": [42]}});
    let listed = "uncountedTerminatedPods={failed:[p]}";
    is(
        "fails the entire Job",
        with(codes("FailJob", "In"), ended(0, 42)),
        &["FailureTarget=True PodFailurePolicy", listed],
    );
    is("another code", with(codes("FailJob", "In"), ended(20, 1)), &["create j-", listed]);
    is("none of these", with(codes("FailJob", "NotIn"), ended(0, 1)), &["FailureTarget=True PodFailurePolicy", listed]);
    let moved = json!({"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]});
    is("it was moved away", with(moved, ended(20, 137)), &["release p", "create j-"]);
}

#[test]
fn fail_index_rule_and_max_failed_indexes() {
    let with = |most: i32, code: i32| {
        let rule = json!({"action": "FailIndex", "onExitCodes": {"operator": "In", "values": [42]}});
        let spec = json!({"completionMode": "Indexed", "completions": 2, "backoffLimitPerIndex": 5, "backoffLimit": i32::MAX,
            "maxFailedIndexes": most, "podFailurePolicy": {"rules": [rule]}});
        vec![job(spec, json!({})), nth(0, "Failed", ended(20, code))]
    };
    let listed = "uncountedTerminatedPods={failed:[p0]}";
    is("another code", with(1, 1), &["create j-0-", "failedIndexes="]);
    is("this code", with(1, 42), &["create j-1-", "failedIndexes=0", listed]);
    is("one too many", with(0, 42), &["FailureTarget=True MaxFailedIndexesExceeded", "failedIndexes=0", listed]);
}

#[test]
fn a_suspended_job_has_no_pods_and_none_failed() {
    let suspended = |status: Value| job(json!({"suspend": true}), status);
    is("creates no pods", vec![suspended(json!({}))], &["Suspended=True JobSuspended"]);
    is(
        "running pods are terminated",
        vec![suspended(json!({})), pod("p", "Running", json!({}))],
        &["delete pods p", "Suspended=True JobSuspended"],
    );
    let told = json!({"conditions": [{"type": "Suspended", "status": "True", "reason": "JobSuspended"}]});
    let going = json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z"}});
    is(
        "and did not fail",
        vec![suspended(told.clone()), pod("p", "Running", going)],
        &["release p", "Suspended=True JobSuspended"],
    );
    let late = job(json!({"suspend": false, "activeDeadlineSeconds": 30}), told.clone());
    is("its start time is reset", vec![late], &["create j-", "Suspended=False JobResumed"]);
    is("it resumes", vec![job(json!({"suspend": false}), told)], &["create j-", "Suspended=False JobResumed"]);
}

#[test]
fn deleted_pod_fails_and_follows_replacement_policy() {
    let going = || pod("p", "Running", json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z"}}));
    let listed = "uncountedTerminatedPods={failed:[p]}";
    is("at once", vec![job(json!({}), json!({})), going()], &["create j-", listed]);
    is("when it has ended", vec![job(json!({"podReplacementPolicy": "Failed"}), json!({})), going()], &[]);
    let gone = json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z", "deletionGracePeriodSeconds": 0}});
    let let_go = vec![job(json!({"podReplacementPolicy": "Failed"}), json!({})), pod("p", "Pending", gone.clone())];
    is("when its node has let it go before it ran", let_go, &["create j-", listed]);
    let killed = vec![job(json!({"podReplacementPolicy": "Failed"}), json!({})), pod("p", "Running", gone)];
    is("not before a kill has ended it", killed, &[]);
    is("managed by another controller", vec![job(json!({"managedBy": "example.com/x"}), json!({}))], &[]);
}

#[test]
fn releases_pods_of_deleted_job() {
    let check = |what: &str, objects: Vec<Value>, expect: &[&str]| {
        crate::testing::check(what, &World::of(objects), &Strays, "d/p", expect);
    };
    check("it exists", vec![job(json!({}), json!({})), pod("p", "Running", json!({}))], &[]);
    check("it is gone", vec![pod("p", "Running", json!({}))], &["patch pods d/p metadata.finalizers=[]"]);
    let mut world = World::of([job(json!({}), json!({})), pod("p", "Running", json!({}))]);
    let gone = world.remove(&job(json!({}), json!({})));
    assert_eq!(world.affected_keys(&Strays, &gone), "d/p");
}
