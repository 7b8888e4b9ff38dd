//! Table tests for the CronJob controller. The time is 00:16:40.

use super::*;
use crate::testing::{World, check, merge, object, owned_by};

fn cron(schedule: &str, rest: Value) -> Value {
    let mut cron = object(
        "batch/v1",
        "CronJob",
        "c",
        json!({"spec": {"schedule": schedule, "concurrencyPolicy": "Allow", "jobTemplate": {"spec": {"template": {}}}}}),
    );
    merge(&mut cron, rest);
    cron
}

/// A Job scheduled for a minute of the first hour. `ended` is its terminal condition, or empty.
fn job(minute: i64, ended: &str) -> Value {
    let at = format!("1970-01-01T00:{minute:02}:00Z");
    let mut job = object(
        "batch/v1",
        "Job",
        &format!("c-{minute}"),
        json!({
        "metadata": {"creationTimestamp": at, "annotations": {SCHEDULED: at}, "ownerReferences": owned_by("batch/v1", "CronJob", "c")},
        "status": {"startTime": at}}),
    );
    if !ended.is_empty() {
        job["status"]["conditions"] = json!([{"type": ended, "status": "True", "lastTransitionTime": at}]);
    }
    job
}

fn last(minute: i64) -> Value {
    json!({"status": {"lastScheduleTime": format!("1970-01-01T00:{minute:02}:00Z")}})
}

fn assert_plan(what: &str, objects: Vec<Value>, expected: &[&str]) {
    check(what, &World::of(objects), &CronJobs, "d/c", expected);
}

#[test]
fn a_compose_job_drops_or_queues_a_run_that_was_blocked() {
    for (key, value, deadline, starts) in [
        (CONCURRENCY, "forbid", 600, false),
        (CONCURRENCY, "queue", 60, true),
        (CONCURRENCY, "queue", 5, false),
        (ARMED_AT, "1970-01-01T00:15:30Z", 600, false),
        (ARMED_AT, "1970-01-01T00:14:30Z", 600, true),
        (ARMED_AT, "1980-01-01T00:00:00Z", 600, true),
    ] {
        let settings =
            json!({"metadata": {"annotations": {key: value}}, "spec": {"startingDeadlineSeconds": deadline}});
        let mut cron = cron("*/5 * * * *", settings);
        merge(&mut cron, last(10));
        let mut previous = job(10, "Failed");
        previous["status"]["conditions"][0]["lastTransitionTime"] = "1970-01-01T00:16:30Z".into();

        let missed =
            "warning CronJob d/c MissSchedule: Missed scheduled time to start a job: Thu, 01 Jan 1970 00:15:00 +0000";
        let expected = [starts.then_some("create jobs d/c-15"), (deadline == 5).then_some(missed), Some("again +200s")];
        assert_plan(value, vec![cron, previous], &Vec::from_iter(expected.into_iter().flatten()));
    }
}

#[test]
fn starts_job_on_schedule() {
    assert_plan("not yet", vec![cron("20 * * * *", json!({}))], &["again +200s"]);
    assert_plan("now, and again in a minute", vec![cron("* * * * *", last(15))], &["create jobs d/c-16", "again +20s"]);
    assert_plan("it has started", vec![cron("* * * * *", last(16))], &["again +20s"]);
    assert_plan(
        "only the latest missed run starts",
        vec![cron("*/5 * * * *", last(0))],
        &["create jobs d/c-15", "again +200s"],
    );

    let soon = json!({"spec": {"startingDeadlineSeconds": 60}});
    let missed =
        "warning CronJob d/c MissSchedule: Missed scheduled time to start a job: Thu, 01 Jan 1970 00:15:00 +0000";
    assert_plan("past the starting deadline", vec![cron("*/5 * * * *", soon)], &[missed, "again +200s"]);
    assert_plan(
        "an hour after the last run, regardless of reconciles in between",
        vec![cron("@every 1h", last(10))],
        &["again +3200s"],
    );
    assert_plan(
        "15 minutes after the last run",
        vec![cron("@every 15m", last(1))],
        &["create jobs d/c-16", "again +860s"],
    );
    assert_plan("suspended", vec![cron("* * * * *", json!({"spec": {"suspend": true}}))], &[]);

    let zone = json!({"spec": {"timeZone": "Asia/Tokyo"}});
    assert_plan("another time zone", vec![cron("16 9 * * *", zone)], &["create jobs d/c-16", "again +86360s"]);

    let unknown = json!({"spec": {"timeZone": "Mars/Base"}});
    assert_plan(
        "unknown time zone",
        vec![cron("* * * * *", unknown)],
        &["warning CronJob d/c UnknownTimeZone: invalid timeZone: Mars/Base"],
    );
}

#[test]
fn applies_concurrency_policy() {
    let policy = |policy: &str| {
        let mut cron = cron("* * * * *", last(15));
        let active = json!([{"apiVersion": "batch/v1", "kind": "Job", "name": "c-15", "namespace": "d", "resourceVersion": "7", "uid": "c-15"}]);
        merge(&mut cron, json!({"spec": {"concurrencyPolicy": policy}, "status": {"active": active}}));
        vec![cron, job(15, "")]
    };

    assert_plan("Allow runs concurrently", policy("Allow"), &["create jobs d/c-16", "again +20s"]);
    assert_plan("Forbid waits", policy("Forbid"), &["again +20s"]);

    let replaced = [
        "delete jobs d/c-15 Background",
        "event CronJob d/c SuccessfulDelete: Deleted job c-15",
        "create jobs d/c-16",
        "again +20s",
    ];
    assert_plan("Replace deletes the active Job", policy("Replace"), &replaced);
}

/// The creation is retried every few seconds.
#[test]
fn reports_rejected_job_once() {
    let mut world = World::of([cron("* * * * *", last(15))]);
    let reject = |world: &World| CronJobs.on_rejected(&world.context(), &Key::new("d", "c"), "no room");
    let [Action::UniqueEvent(event)] = &reject(&world)[..] else { panic!() };
    assert_eq!((event.reason, &*event.message, event.warning), ("FailedCreate", "Error creating job: no room", true));

    world.put(object("v1", "Event", &event.unique_name(), json!({})));
    assert_eq!(reject(&world), []);
}

#[test]
fn updates_status_and_prunes_old_jobs() {
    let mut quiet = cron("0 0 1 1 *", last(4));
    merge(
        &mut quiet,
        json!({"spec": {"suspend": true, "successfulJobsHistoryLimit": 1}, "status": {"lastSuccessfulTime": "1970-01-01T00:04:00Z"}}),
    );

    let jobs = || vec![job(2, "Complete"), job(3, "Failed"), job(4, "Complete")];
    let gone = ["delete jobs d/c-2 Background", "event CronJob d/c SuccessfulDelete: Deleted job c-2"];
    assert_plan("the newest is retained", [vec![quiet.clone()], jobs()].concat(), &gone);

    let mut running = quiet.clone();
    running["status"] = json!({"active": [{"name": "c-4", "uid": "c-4"}], "lastScheduleTime": "1970-01-01T00:04:00Z"});
    let seen = [
        "update cronjobs d/c/status status.active- status.lastSuccessfulTime=1970-01-01T00:04:00Z",
        "event CronJob d/c SawCompletedJob: Saw completed job: c-4, condition: Complete",
    ];
    assert_plan("the active Job completed", vec![running, job(4, "Complete")], &seen);
}

#[test]
fn a_run_under_a_clock_that_was_ahead_does_not_suspend_the_schedule() {
    let planned = |last_minute| {
        let world = World::of(vec![cron("* * * * *", last(last_minute)), job(59, "Complete")]);
        world.lines(&world.plan(&CronJobs, "d/c")).join("\n")
    };

    let reset = planned(59);
    assert!(
        reset.contains("ClockSetBack") && reset.contains("again +20s") && !reset.contains("create jobs"),
        "{reset}"
    );
    assert!(planned(15).contains("create jobs d/c-16"));
}
