//! Each saturated resource is one problem, which names its consumer and explains its victims.

use super::{World, check, crashing, disk, unready};
use skiff_health::shortage::{Consumer, Lack, NodeShortage};
use skiff_health::usage::{Content, DiskConsumer, Item};
use skiff_health::{Kind, Problem, Report, Scope, Severity, Subject};
use skiff_json::json;

/// The pod web-1 of node a1 is the consumer.
fn shortage(lack: Lack, seconds: u64) -> NodeShortage {
    let consumer = Consumer { namespace: "shop".into(), pod: "web-1".into(), used: 900, grown: 0 };
    NodeShortage { lack, seconds, consumer: Some(consumer), stopped: Vec::new() }
}

fn lack(world: &mut World, shortages: &[NodeShortage]) {
    world.report("a1", |health| health.shortages = shortages.to_vec());
}

#[track_caller]
fn assert_names_only_to_administrators(report: Report, consumer: &str) {
    assert!(report.problems[0].evidence[0].contains(consumer), "{:?}", report.problems[0]);

    let limited = report.limited_to(&Scope::Machine("a1".into()));
    assert!(!format!("{:?}", limited.problems[0]).contains("shop"), "{:?}", limited.problems[0]);
}

#[test]
fn a_saturation_needs_a_person_once_a_service_has_caused_it_for_long() {
    check(|world| lack(world, &[shortage(Lack::Cpu, 20)]), &[]);
    check(|world| lack(world, &[shortage(Lack::Cpu, 40)]), &["Notice CpuSaturated Machine a1"]);

    let report = check(
        |world| lack(world, &[shortage(Lack::Cpu, 90), shortage(Lack::DiskTime, 90), shortage(Lack::PodPids, 1)]),
        &["Warning CpuSaturated Machine a1", "Warning DiskBusy Machine a1", "Warning ProcessLimit Machine a1"],
    );
    assert_names_only_to_administrators(report, "shop/web-1 uses 0.90 cores");

    let build = |world: &mut World| {
        world.pod(3, json!({"metadata": {"ownerReferences": [], "labels": {"app": "build"}}}));
        let mut shortage = shortage(Lack::Cpu, 900);
        shortage.consumer.as_mut().unwrap().pod = "web-3".into();
        lack(world, &[shortage]);
    };
    check(build, &["Notice CpuSaturated Machine a1"]);
}

#[test]
fn a_victim_is_listed_under_the_shortage() {
    let degraded = |kind: &str| {
        [format!("Warning {kind} Machine a1"), "Warning WorkloadDegraded Deployment shop/web <- Machine a1".into()]
    };
    let killed = NodeShortage { stopped: vec!["shop/web-1".into()], ..shortage(Lack::Memory, 5) };
    let mut starved = unready();
    starved["startTime"] = json!("2025-12-01T00:00:00Z");
    starved["containerStatuses"] = json!([{"name": "web", "ready": false, "state": {"running": {}}}]);

    for (kind, shortage, status) in
        [("NodePressure", killed, crashing()), ("CpuSaturated", shortage(Lack::Cpu, 90), starved)]
    {
        let change = |world: &mut World| {
            lack(world, &[shortage]);
            world.pod(1, json!({"status": status}));
        };
        check(change, &degraded(kind).each_ref().map(String::as_str));
    }

    let crash_beside_a_hog = |world: &mut World| {
        lack(world, &[shortage(Lack::Cpu, 90)]);
        world.pod(1, json!({"status": crashing()}));
    };
    check(crash_beside_a_hog, &["Warning CpuSaturated Machine a1", "Warning WorkloadDegraded Deployment shop/web"]);
}

#[test]
fn a_full_disk_or_table_names_its_consumer() {
    let fill = |world: &mut World, stopped: Vec<String>| {
        let item = Item { content: Content::Volume, namespace: "shop".into(), name: "data".into(), bytes: 9 << 30 };
        let mut disks = disk(92, None);
        disks[0].consumer = Some(DiskConsumer { item, grown_bytes: 1 << 30, stopped });
        world.report("a1", |health| health.disks = disks);
    };
    let report = check(|world| fill(world, Vec::new()), &["Warning DiskFull Machine a1"]);
    assert_names_only_to_administrators(report, "volume shop/data has grown");
    check(|world| fill(world, vec!["shop/web-1".into()]), &["Critical DiskFull Machine a1"]);

    let reject_images = |world: &mut World| {
        let missing =
            Problem::new(Kind::ImagesMissing, Subject::machine("s1"), Severity::Warning, world.seen.now, "", "");
        world.server("s1", |health| {
            health.disks = disk(95, None);
            health.problems = vec![missing];
        });
    };
    check(reject_images, &["Warning DiskFull Machine s1", "Notice ImagesMissing Machine s1"]);

    let report = check(|world| lack(world, &[shortage(Lack::DiskSpace, 5)]), &["Warning DiskFull Machine a1"]);
    assert_names_only_to_administrators(report, "shop/web-1 has filled it");

    let delete_slowly = |world: &mut World| {
        world.report("a1", |health| {
            health.disks = disk(95, None);
            health.shortages = vec![shortage(Lack::DiskSpace, 5)];
        });
    };
    let report = check(delete_slowly, &["Warning DiskFull Machine a1"]);
    assert_names_only_to_administrators(report, "shop/web-1 was evicted");

    let track_connections = |world: &mut World| {
        world.report("a1", |health| {
            health.faults = vec!["the conntrack table is 95 % full".into()];
            health.shortages = vec![shortage(Lack::Connections, 0)];
        });
    };
    let report = check(track_connections, &["Critical HostFault Machine a1"]);
    assert_names_only_to_administrators(report, "shop/web-1 has 900 connections");
}
