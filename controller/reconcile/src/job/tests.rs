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

fn no_finalizers() -> Value {
    json!({"metadata": {"finalizers": []}})
}

/// Asserts a summary of the writes, followed by the changed status fields other than the constant ones.
fn assert_writes(what: &str, objects: Vec<Value>, expected: &[&str]) {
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
                        "conditions" => lines.extend(value.as_array().unwrap().iter().map(|condition| {
                            let text = |field: &str| condition[field].as_str().unwrap().to_owned();
                            format!("{}={} {}", text("type"), text("status"), text("reason"))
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
    assert_eq!(lines, expected, "{what}");
}

#[test]
fn counts_each_success_once_across_crashes() {
    let two = |status: Value| job(json!({"completions": 2}), status);
    let none = json!({});

    assert_writes("the first pod", vec![two(none.clone())], &["create j-"]);

    let listed = json!({"uncountedTerminatedPods": {"succeeded": ["p"]}});
    let done = || pod("p", "Succeeded", json!({}));
    assert_writes(
        "it has succeeded: that is written first",
        vec![two(none.clone()), done()],
        &["create j-", "uncountedTerminatedPods={succeeded:[p]}"],
    );
    assert_writes(
        "recorded in the status: the pod is released",
        vec![two(listed.clone()), done(), pod("q", "Running", json!({}))],
        &["release p", "active=1", "uncountedTerminatedPods={succeeded:[p]}"],
    );
    assert_writes(
        "a released pod is counted",
        vec![two(listed.clone()), pod("p", "Succeeded", no_finalizers()), pod("q", "Running", json!({}))],
        &["active=1", "succeeded=1"],
    );
    assert_writes(
        "a deleted pod is counted",
        vec![two(listed), pod("q", "Running", json!({}))],
        &["active=1", "succeeded=1"],
    );

    let met = ["SuccessCriteriaMet=True CompletionsReached", "Complete=True CompletionsReached", "succeeded=2"];
    assert_writes(
        "all completions reached",
        vec![two(json!({"succeeded": 2})), pod("p", "Succeeded", no_finalizers())],
        &met,
    );
}

#[test]
fn finished_job_releases_pods_and_expires_after_ttl() {
    let over = |ttl: Value| {
        let complete = json!([{"type": "Complete", "status": "True", "lastTransitionTime": "1970-01-01T00:16:00Z"}]);
        job(json!({"ttlSecondsAfterFinished": ttl}), json!({"conditions": complete, "succeeded": 1}))
    };

    assert_writes("no TTL", vec![over(Value::Null), pod("p", "Succeeded", json!({}))], &["release p"]);
    assert_writes("before the TTL", vec![over(json!(50))], &["again +10s"]);
    assert_writes("after the TTL", vec![over(json!(40))], &["delete jobs j"]);
}

#[test]
fn retries_with_backoff_up_to_the_limit() {
    let counted = |n: i32| json!({"failed": n});
    let failed = |name: &str, ago: i64| {
        let mut pod = pod(name, "Failed", no_finalizers());
        merge(&mut pod, ended(ago, 1));
        pod
    };

    assert_writes("not yet", vec![job(json!({}), counted(1)), failed("p", 4)], &["failed=1", "again +6s"]);
    assert_writes("after ten seconds", vec![job(json!({}), counted(1)), failed("p", 10)], &["create j-", "failed=1"]);
    let both = vec![job(json!({}), counted(2)), failed("p", 40), failed("q", 10)];
    assert_writes("after twenty", both, &["failed=2", "again +10s"]);

    let last = ["FailureTarget=True BackoffLimitExceeded", "Failed=True BackoffLimitExceeded", "failed=2"];
    assert_writes("the backoff limit is exceeded", vec![job(json!({"backoffLimit": 1}), counted(2))], &last);

    let late = vec![job(json!({"activeDeadlineSeconds": 30}), json!({})), pod("p", "Running", json!({}))];
    assert_writes(
        "deadline exceeded: running pods terminate first",
        late,
        &["delete pods p", "FailureTarget=True DeadlineExceeded"],
    );
    assert_writes("in time", vec![job(json!({"activeDeadlineSeconds": 70}), json!({}))], &["create j-", "again +30s"]);
}

#[test]
fn work_queue_job_finishes_after_first_success() {
    let queue = |status: Value| job(json!({"completions": null, "parallelism": 2}), status);
    assert_writes("all at once", vec![queue(json!({}))], &["create j-", "create j-"]);

    let running = vec![queue(json!({"succeeded": 1})), pod("p", "Running", json!({}))];
    assert_writes("the queue is empty: no more come", running, &["active=1", "succeeded=1"]);

    let met = ["SuccessCriteriaMet=True CompletionsReached", "Complete=True CompletionsReached", "succeeded=1"];
    assert_writes("and all have ended", vec![queue(json!({"succeeded": 1}))], &met);
}

/// One plan records a limited number of pods. That must not cause finished work to be repeated.
#[test]
fn counting_in_batches_repeats_no_finished_work() {
    let plan = |indexed: bool, running: usize, ended: usize| {
        let mode = if indexed { "Indexed" } else { "NonIndexed" };
        let all = json!({"completions": 2000, "parallelism": 2000, "completionMode": mode});
        let pods = (0..running + ended).map(|n| {
            let phase = if n < running { "Running" } else { "Succeeded" };
            pod(&format!("p{n:04}"), phase, json!({"metadata": {"labels": {INDEX: n.to_string()}}}))
        });
        let plan = World::of([job(all, json!({}))].into_iter().chain(pods)).plan(&Jobs, "d/j");

        let created = plan.actions.iter().filter(|action| matches!(action, Action::Create { .. })).count();
        let status = plan.actions.iter().find_map(|action| match action {
            Action::Update { object, .. } => Some(object["status"].clone()),
            _ => None,
        });
        let status = status.unwrap();
        let listed = status["uncountedTerminatedPods"]["succeeded"].as_array().map_or(0, Vec::len);
        (created, listed + status["succeeded"].as_u64().unwrap_or(0) as usize)
    };

    assert_eq!(plan(false, BURST, 1), (BURST, 1), "running pods do not hide others");
    assert_eq!(plan(false, 0, BURST + 1), (0, BURST), "one remains: the number needed is not known yet");
    assert_eq!(plan(true, 0, BURST + 1), (0, BURST), "nor are the missing indexes");
    assert_eq!(plan(true, 0, BURST), (BURST, BURST));
}

#[test]
fn each_index_has_its_pod() {
    let indexed = |spec: Value, status: Value| {
        let mut job = job(json!({"completionMode": "Indexed", "completions": 3, "parallelism": 3}), json!({}));
        merge(&mut job, json!({"spec": spec, "status": status}));
        job
    };

    assert_writes("one each", vec![indexed(json!({}), json!({}))], &["create j-0-", "create j-1-", "create j-2-"]);

    let some = vec![
        indexed(json!({}), json!({})),
        nth(0, "Succeeded", json!({})),
        nth(2, "Succeeded", json!({})),
        nth(1, "Running", json!({})),
    ];
    assert_writes("those that are done", some, &["active=1", "completedIndexes=0,2", "succeeded=2"]);

    let known = vec![indexed(json!({}), json!({"completedIndexes": "0"})), nth(0, "Succeeded", json!({}))];
    assert_writes(
        "recorded in the status",
        known,
        &["release p0", "create j-1-", "create j-2-", "completedIndexes=0", "succeeded=1"],
    );

    let fewer = vec![
        indexed(json!({"completions": 1, "parallelism": 1}), json!({})),
        nth(0, "Running", json!({})),
        nth(2, "Running", json!({})),
    ];
    assert_writes("fewer are wanted: that is no failure", fewer, &["release p2", "delete pods p2", "active=1"]);

    let rule = json!({"successPolicy": {"rules": [{"succeededIndexes": "0"}]}});
    let leader = vec![indexed(rule, json!({"completedIndexes": "0"})), nth(1, "Running", json!({}))];
    assert_writes(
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

    assert_writes(
        "it waits, and keeps the count",
        vec![by_index(json!({})), failed(0, 0, 4), other()],
        &["active=1", "failedIndexes=", "again +6s"],
    );
    assert_writes(
        "it is tried again",
        vec![by_index(json!({})), failed(0, 0, 10), other()],
        &["create j-0-", "active=1", "failedIndexes="],
    );

    let namespace = object("v1", "Namespace", "d", json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z"}}));
    let all = vec![namespace, by_index(json!({})), failed(0, 0, 10), other()];
    assert_writes("its namespace is terminating, so no replacement follows", all, &["release p0", "release p1"]);

    let terminating = |mut pod: Value| {
        merge(&mut pod, json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z"}}));
        pod
    };
    assert_writes(
        "deleted externally: the count is preserved",
        vec![by_index(json!({})), terminating(failed(0, 0, 4)), other()],
        &["active=1", "failedIndexes=", "again +6s"],
    );

    let running = json!({"metadata": {"creationTimestamp": "1970-01-01T00:16:30Z"}});
    assert_writes(
        "a running pod is deleted externally: its index fails",
        vec![by_index(json!({})), terminating(nth(0, "Running", running)), other()],
        &["create j-0-", "active=1", "failedIndexes="],
    );

    let last = ["active=1", "failedIndexes=0", "uncountedTerminatedPods={failed:[p0]}"];
    assert_writes("the index exceeds its limit", vec![by_index(json!({})), failed(0, 1, 10), other()], &last);

    let ending = json!({"conditions": [{"type": "FailureTarget", "status": "True", "reason": "DeadlineExceeded"}]});
    let expected = ["FailureTarget=True DeadlineExceeded", "failedIndexes=", "uncountedTerminatedPods={failed:[p0]}"];
    assert_writes(
        "the Job is finished: no replacement, and the failure counts",
        vec![by_index(ending), failed(0, 0, 4)],
        &expected,
    );

    let through = vec![by_index(json!({"completedIndexes": "1", "failedIndexes": "0", "failed": 2}))];
    let expected = [
        "completedIndexes=1",
        "FailureTarget=True FailedIndexes",
        "Failed=True FailedIndexes",
        "failed=2",
        "failedIndexes=0",
        "succeeded=1",
    ];
    assert_writes("the other indexes continued", through, &expected);
}

#[test]
fn applies_pod_failure_policy() {
    let objects = |rule: Value, pod_end: Value| {
        let mut failed =
            pod("p", "Failed", json!({"status": {"conditions": [{"type": "DisruptionTarget", "status": "True"}]}}));
        merge(&mut failed, pod_end);
        vec![job(json!({"podFailurePolicy": {"rules": [rule]}}), json!({})), failed]
    };
    let codes =
        |action: &str, operator: &str| json!({"action": action, "onExitCodes": {"operator": operator, "values": [42]}});
    let listed = "uncountedTerminatedPods={failed:[p]}";

    assert_writes(
        "fails the entire Job",
        objects(codes("FailJob", "In"), ended(0, 42)),
        &["FailureTarget=True PodFailurePolicy", listed],
    );
    assert_writes("another code", objects(codes("FailJob", "In"), ended(20, 1)), &["create j-", listed]);
    assert_writes(
        "none of these",
        objects(codes("FailJob", "NotIn"), ended(0, 1)),
        &["FailureTarget=True PodFailurePolicy", listed],
    );

    let moved = json!({"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]});
    assert_writes("a disruption is ignored", objects(moved, ended(20, 137)), &["release p", "create j-"]);
}

#[test]
fn fail_index_rule_and_max_failed_indexes() {
    let objects = |most: i32, code: i32| {
        let rule = json!({"action": "FailIndex", "onExitCodes": {"operator": "In", "values": [42]}});
        let spec = json!({"completionMode": "Indexed", "completions": 2, "backoffLimitPerIndex": 5, "backoffLimit": i32::MAX,
            "maxFailedIndexes": most, "podFailurePolicy": {"rules": [rule]}});
        vec![job(spec, json!({})), nth(0, "Failed", ended(20, code))]
    };
    let listed = "uncountedTerminatedPods={failed:[p0]}";

    assert_writes("another code", objects(1, 1), &["create j-0-", "failedIndexes="]);
    assert_writes("this code", objects(1, 42), &["create j-1-", "failedIndexes=0", listed]);
    assert_writes(
        "one too many",
        objects(0, 42),
        &["FailureTarget=True MaxFailedIndexesExceeded", "failedIndexes=0", listed],
    );
}

#[test]
fn a_suspended_job_has_no_pods_and_none_failed() {
    let suspended = |status: Value| job(json!({"suspend": true}), status);
    assert_writes("creates no pods", vec![suspended(json!({}))], &["Suspended=True JobSuspended"]);
    assert_writes(
        "running pods are terminated",
        vec![suspended(json!({})), pod("p", "Running", json!({}))],
        &["delete pods p", "Suspended=True JobSuspended"],
    );

    let suspended_status = json!({"conditions": [{"type": "Suspended", "status": "True", "reason": "JobSuspended"}]});
    let terminating = json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z"}});
    assert_writes(
        "suspended pods do not count as failed",
        vec![suspended(suspended_status.clone()), pod("p", "Running", terminating)],
        &["release p", "Suspended=True JobSuspended"],
    );

    let late = job(json!({"suspend": false, "activeDeadlineSeconds": 30}), suspended_status.clone());
    assert_writes("its start time is reset", vec![late], &["create j-", "Suspended=False JobResumed"]);
    assert_writes(
        "it resumes",
        vec![job(json!({"suspend": false}), suspended_status)],
        &["create j-", "Suspended=False JobResumed"],
    );
}

#[test]
fn deleted_pod_fails_and_follows_replacement_policy() {
    let terminating = || pod("p", "Running", json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z"}}));
    let listed = "uncountedTerminatedPods={failed:[p]}";
    assert_writes("at once", vec![job(json!({}), json!({})), terminating()], &["create j-", listed]);
    assert_writes(
        "when it has ended",
        vec![job(json!({"podReplacementPolicy": "Failed"}), json!({})), terminating()],
        &[],
    );

    let gone = json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z", "deletionGracePeriodSeconds": 0}});
    let never_started =
        vec![job(json!({"podReplacementPolicy": "Failed"}), json!({})), pod("p", "Pending", gone.clone())];
    assert_writes("when its node has let it go before it ran", never_started, &["create j-", listed]);

    let killed = vec![job(json!({"podReplacementPolicy": "Failed"}), json!({})), pod("p", "Running", gone)];
    assert_writes("not before a kill has ended it", killed, &[]);
    assert_writes("managed by another controller", vec![job(json!({"managedBy": "example.com/x"}), json!({}))], &[]);
}

#[test]
fn releases_pods_of_deleted_job() {
    let check = |what: &str, objects: Vec<Value>, expected: &[&str]| {
        crate::testing::check(what, &World::of(objects), &Strays, "d/p", expected);
    };

    check("it exists", vec![job(json!({}), json!({})), pod("p", "Running", json!({}))], &[]);
    check("it is gone", vec![pod("p", "Running", json!({}))], &["patch pods d/p metadata.finalizers=[]"]);

    let mut world = World::of([job(json!({}), json!({})), pod("p", "Running", json!({}))]);
    let gone = world.remove(&job(json!({}), json!({})));
    assert_eq!(world.affected_keys(&Strays, &gone), "d/p");
}
