//! Trouble that users do not feel yet.

use super::*;
use skiff_health::observed::{FullProxy, UnavailableImage};
use skiff_health::process::BusyProcess;
use skiff_health::prospect::Prospect;

const AT_RISK: [&str; 1] = ["Warning WorkloadAtRisk Deployment shop/web"];

fn expect(world: &mut World, prospect: Prospect) {
    world.seen.prospects = Arc::new([("pods/web-1".into(), prospect)].into());
}

fn ago(world: &World, minutes: i64) -> String {
    (world.seen.now - SignedDuration::from_mins(minutes)).to_string()
}

#[test]
fn a_lack_of_room_is_news_only_at_the_usual_capacity() {
    let no_room = |world: &mut World| expect(world, Prospect::NoRoom { cause: String::new() });
    let cordon = |world: &mut World| world.node("s1", json!({"spec": {"unschedulable": true}}));

    let in_maintenance = |world: &mut World| {
        no_room(world);
        cordon(world);
    };
    let before_maintenance = |world: &mut World| {
        no_room(world);
        world.wait(1);
        cordon(world);
    };

    check(no_room, &AT_RISK);
    check(in_maintenance, &[]);
    check(before_maintenance, &AT_RISK);

    let lose_secret = |world: &mut World| {
        expect(world, Prospect::CannotStart { cause: String::new(), fix: Some("Create it".into()) });
        cordon(world);
    };
    let report = check(lose_secret, &AT_RISK);
    assert!(report.problems[0].next_step.starts_with("create it;"));
}

#[test]
fn a_missing_secret_is_reported_for_a_schedule_and_for_its_pending_pod() {
    let missing = Prospect::CannotStart { cause: "a Secret is missing".into(), fix: None };

    let schedule = |world: &mut World, is_suspended| {
        hang(world, json!({"schedule": "@daily", "suspend": is_suspended}), 1);
        world.seen.prospects = Arc::new([("cronjobs/dump".into(), missing.clone())].into());
    };
    check(|world| schedule(world, false), &["Warning WorkloadAtRisk CronJob shop/dump"]);
    check(|world| schedule(world, true), &[]);

    let wait_for_volume = |world: &mut World| {
        let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": "dump", "uid": "job", "controller": true});
        let pod = json!({"metadata": {"ownerReferences": [owner]}, "spec": {"nodeName": "a1", "containers": []}});
        world.put("pods", "shop", "dump", pod);
        world.seen.prospects = Arc::new([("pods/dump".into(), missing.clone())].into());
    };
    let report = check(wait_for_volume, &["Critical WorkloadDown Pod shop/dump"]);
    assert_eq!(report.problems[0].evidence, ["pod dump waits, because a Secret is missing"]);
}

#[test]
fn an_unavailable_image_matters_if_a_replacement_would_pull_it() {
    for (namespace, is_always_pulled, pulled, expected) in [
        ("shop", false, "web:1", &AT_RISK[..]),
        ("shop", false, "other:1", &[]),
        ("shop", true, "other:1", &AT_RISK),
        ("other", true, "web:1", &[]),
    ] {
        let image = "web:1".to_owned();
        let reason = String::new();
        let unavailable = UnavailableImage { namespace: namespace.into(), image, reason, is_always_pulled };

        let change = |world: &mut World| {
            world.pod(1, json!({"spec": {"containers": [{"name": "web", "image": "web:1"}]}}));
            world.report("a1", |health| health.unavailable_images = vec![unavailable]);
            expect(world, Prospect::Pulls { images: vec![pulled.into()] });
        };
        check(change, expected);
    }
}

#[test]
fn repeated_oom_kills_last_until_a_run_is_twice_as_long() {
    let killed = ["Warning OutOfMemory Deployment shop/web"];

    // Each kill is followed by a run of this many minutes.
    for (runs, expected) in [
        (&[1][..], &[][..]),
        (&[30, 1], &killed),
        (&[30, 59], &killed),
        (&[30, 60], &[]),
        (&[1440, 1], &killed),
        (&[1441, 1], &[]),
    ] {
        let leak = |world: &mut World| {
            for minutes in runs {
                let last = json!({"terminated": {"exitCode": 137, "reason": "OOMKilled", "finishedAt": ago(world, 0)}});
                world.pod(1, json!({"status": {"containerStatuses": [{"name": "web", "lastState": last}]}}));
                world.wait(minutes * 60);
            }
        };
        check(leak, expected);
    }
}

fn hang(world: &mut World, spec: Value, minutes: i64) {
    let mut cron_job = json!({
        "spec": {"jobTemplate": {}},
        "status": {"lastSuccessfulTime": ago(world, minutes), "lastScheduleTime": ago(world, minutes), "active": [{}]},
    });
    cron_job["metadata"] = json!({"creationTimestamp": "2025-01-01T00:00:00Z"});
    merge(&mut cron_job["spec"], &spec);
    world.put("batch/cronjobs", "shop", "dump", cron_job);
}

#[test]
fn a_schedule_without_a_recent_success_is_overdue() {
    let overdue = ["Warning JobFailing CronJob shop/dump"];

    for (schedule, minutes, expected) in [
        ("* * * * *", 4, &[][..]),
        ("* * * * *", 5, &overdue),
        ("@every 24h", 48 * 60 + 59, &[]),
        ("@every 24h", 49 * 60, &overdue),
        ("0 0 30 2 *", 100_000, &[]),
    ] {
        check(|world| hang(world, json!({"schedule": schedule}), minutes), expected);
    }

    let resume = |world: &mut World, seconds| {
        hang(world, json!({"schedule": "* * * * *", "suspend": true}), 60);
        world.wait(1);
        hang(world, json!({"schedule": "* * * * *"}), 60);
        world.wait(seconds);
    };
    check(|world| resume(world, 200), &[]);
    check(|world| resume(world, 300), &overdue);

    let take_ten_minutes = |world: &mut World, minutes| {
        let owners = json!([{"apiVersion": "batch/v1", "kind": "CronJob", "name": "dump", "uid": "cronjobs/dump", "controller": true}]);
        let times = json!({"startTime": ago(world, minutes + 10), "completionTime": ago(world, minutes)});
        let mut job = json!({"metadata": {"ownerReferences": owners}, "status": times});
        job["status"]["conditions"] = conditions(&[("Complete", "True")]);

        world.put("batch/jobs", "shop", "dump-1", job);
        hang(world, json!({"schedule": "* * * * *"}), minutes);
    };
    check(|world| take_ten_minutes(world, 20), &[]);
    check(|world| take_ten_minutes(world, 21), &overdue);
}

#[test]
fn nodes_with_a_dead_resolver_share_one_problem() {
    let fail = |world: &mut World| {
        for node in ["a1", "a2"] {
            world.report(node, |health| health.resolver_outages = vec!["192.0.2.1:53 does not respond".into()]);
        }
    };

    let report = check(fail, &["Warning ResolverFailing Cluster"]);
    assert_eq!(report.problems[0].evidence.len(), 1);
}

#[test]
fn a_busy_process_is_named_with_its_machine_and_its_remedy() {
    let busy = |process: &str| vec![BusyProcess { process: process.into(), pid: 7, ..BusyProcess::default() }];

    for (process, remedy) in [("data-plane", "`kill 7` on a1"), ("pod-helper", "`ps 7`"), ("agent", "restart Skiff")] {
        let spin = |world: &mut World| world.report("a1", |health| health.busy_processes = busy(process));
        let problem = &check(spin, &["Warning ProcessBusy Machine a1"]).problems[0];

        assert_eq!(problem.summary, format!("Skiff's {process} process stays busy without work on a1"));
        assert!(problem.next_step.contains(remedy), "{}", problem.next_step);
    }

    let spin = |world: &mut World| world.server("s2", |health| health.busy_processes = busy("server"));
    check(spin, &["Warning ProcessBusy Machine s2"]);
}

#[test]
fn a_full_proxy_names_the_site_with_the_most_connections() {
    for (site, is_rejecting, expected) in [
        ("shop.test", false, &["Warning ProxyFull Site shop/shop.test"][..]),
        ("shop.test", true, &["Critical ProxyFull Site shop/shop.test"]),
        ("", false, &["Warning ProxyFull Machine a1", "Warning ProxyFull Machine a2"]),
    ] {
        let full = FullProxy { namespace: "shop".into(), site: site.into(), is_rejecting, ..FullProxy::default() };
        let fill = |world: &mut World| {
            for node in ["a1", "a2"] {
                world.report(node, |health| health.full_proxy = vec![full.clone()]);
            }
        };

        let report = check(fill, expected);
        assert!(report.problems[0].summary.ends_with(site), "{}", report.problems[0].summary);
    }
}

#[test]
fn data_outside_a_volume_is_a_notice_if_the_pod_has_one() {
    let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);

    for (volumes, writes_data, expected) in [
        (volumes.clone(), "True", &["Notice DataOutsideVolumes Deployment shop/web"][..]),
        (volumes, "False", &[]),
        (json!([]), "True", &[]),
    ] {
        let status = json!({"conditions": conditions(&[("Ready", "True"), ("skiff.dev/WritesData", writes_data)])});
        check(|world| world.pod(1, json!({"spec": {"volumes": volumes}, "status": status})), expected);
    }
}
