//! Drives the record through whole operations on a small cluster.

use crate::exclusion::{Activity, Kind};
use crate::losses::Holdings;
use crate::*;
use jiff::{SignedDuration, Timestamp};
use skiff_base::quorum::Voter;
use skiff_compose_proto::annotations::{PROJECT_LABEL, SERVICE_LABEL};
use skiff_health::probe::Outcome;
use skiff_health::{Problem, Severity, Subject, SubjectKind};
use skiff_json::{Value, json};
use skiff_routes::agent::RebootStatus;
use skiff_routes::operations::{DrainRequest, Line, Plan, Request, Start, State, UpgradeRequest};
use skiff_routes::reboot::{self, Run, Selection, Step};
use skiff_view::{Key, Resource, View};
use std::collections::BTreeSet;

const NODES: [&str; 3] = ["a1", "a2", "s1"];
const TIMEOUT_SECONDS: u64 = 100;

/// Effects succeed at once, and no controller replaces a pod.
#[derive(Default)]
struct Cluster {
    record: Record,
    view: View,
    seen: Observations,
    now: Timestamp,
    cordoned: BTreeSet<String>,
    rebooted: Vec<String>,
}

impl Cluster {
    fn new() -> Cluster {
        let mut cluster = Cluster::default();
        cluster.seen.leader = "s1".into();
        cluster.seen.voters = vec![Voter { name: "s1".into(), is_up: true }];

        for name in NODES {
            let agent =
                RebootStatus { boot_id: name.into(), is_needed: true, keeps_pods: true, ..RebootStatus::default() };
            cluster.seen.agents.insert(name.into(), Ok(agent));
            cluster.seen.holdings.insert(name.into(), Ok(Holdings::default()));
            cluster.write_node(name);
        }
        cluster
    }

    fn agent(&mut self, name: &str) -> &mut RebootStatus {
        self.seen.agents.get_mut(name).unwrap().as_mut().unwrap()
    }

    fn put(&mut self, plural: &str, key: &Key, object: Option<Value>) {
        let text = object.map(|object| object.to_string());
        self.view.apply(&Resource::new("", "v1", plural), key, text.as_deref().map(str::as_bytes)).unwrap();
    }

    fn write_node(&mut self, name: &str) {
        let boot_id = self.agent(name).boot_id.clone();
        let node = json!({
            "metadata": {"name": name, "uid": name}, "spec": {"unschedulable": self.cordoned.contains(name)},
            "status": {"conditions": [{"type": "Ready", "status": "True"}], "nodeInfo": {"bootID": boot_id}},
        });
        self.put("nodes", &Key::new("", name), Some(node));
    }

    /// The pod `d/work` on a1, which runs once. It has no controller if `kind` is empty.
    fn add_pod(&mut self, kind: &str) {
        let owner = json!({"apiVersion": "v1", "kind": kind, "name": "o", "uid": "o", "controller": !kind.is_empty()});
        let labels = json!({PROJECT_LABEL: "shop", SERVICE_LABEL: "work"});
        let pod = json!({
            "metadata": {"name": "work", "namespace": "d", "uid": "work", "ownerReferences": [owner], "labels": labels},
            "spec": {"nodeName": "a1", "restartPolicy": "Never", "schedulerName": "default-scheduler", "containers": []},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
        });
        self.put("pods", &Key::new("d", "work"), Some(pod));
    }

    fn with_world<T>(&mut self, change: impl FnOnce(&mut Record, World<'_>) -> T) -> T {
        change(&mut self.record, World { view: &self.view, seen: &self.seen, now: self.now })
    }

    fn submit(&mut self, request: Request) -> Result<Plan, Refusal> {
        let start = Start { request, dry_run: false };
        self.with_world(|record, world| Ok(submit(record, &start, &Requester::default(), world)?.plan))
    }

    fn request(&mut self, request: &reboot::Request) -> Result<(), Refusal> {
        self.with_world(|record, world| submit_reboot(record, request, world).map(drop))
    }

    fn start(&mut self, kind: Kind, node: &str) -> Result<(), Refusal> {
        let request = match kind {
            Kind::Reboot => return self.request(&reboot_all(false)),
            Kind::Drain => Request::Drain(drain(node)),
            Kind::Removal => Request::Removal { drain: drain(node), is_drainable: true, force: false },
            Kind::Upgrade => {
                Request::Upgrade(UpgradeRequest { targets: Vec::new(), timeout_seconds: 9, min_ready_seconds: 1 })
            }
            _ => {
                let held = Claim::new(kind as u32, Activity::new(kind, [&node.to_owned()]), "", self.now);
                return self.with_world(|record, world| claim(record, held, world));
            }
        };
        self.submit(request).map(drop)
    }

    /// One round a second, each from the stored form of the record.
    fn wait(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now += SignedDuration::from_secs(1);
            let Next { record, effects } = self.with_world(|record, world| advance(record, world));
            self.record = skiff_json::from_slice(&skiff_json::to_vec(&record).unwrap()).unwrap();

            assert_eq!(self.record, record);
            effects.into_iter().for_each(|(_, effect)| self.act(effect));
        }
    }

    fn act(&mut self, effect: Effect) {
        match effect {
            Effect::Cordon(node) => {
                self.cordoned.insert(node.clone());
                self.write_node(&node);
            }
            Effect::Uncordon(node) => {
                self.cordoned.remove(&node);
                self.write_node(&node);
            }
            Effect::Reboot { node, .. } => {
                self.agent(&node).boot_id.push('+');
                self.write_node(&node);
                self.rebooted.push(node);
            }
            Effect::Evict(pod) => self.put("pods", &pod.identity.key, None),
            Effect::DeleteNode(node) => self.put("nodes", &Key::new("", node), None),
            Effect::ReportSkipped { .. } => {}
            other => panic!("{other:?}"),
        }
    }

    fn run(&self) -> &Run {
        self.record.run().unwrap()
    }

    fn open_window(&mut self) {
        self.seen.window = Some(self.now..self.now + SignedDuration::from_hours(2));
    }
}

fn drain(node: &str) -> DrainRequest {
    DrainRequest { node: node.into(), ..DrainRequest::default() }
}

fn reboot_all(no_downtime: bool) -> reboot::Request {
    let selection = Selection::All;
    reboot::Request::Start {
        selection,
        timeout_seconds: TIMEOUT_SECONDS,
        dry_run: false,
        no_downtime,
        requester: "ann".into(),
    }
}

#[test]
fn operations_exclude_each_other_in_both_directions() {
    use Kind::{Drain, Reboot, Removal, Restore, StorageChange, Upgrade, VolumeMove};

    let mut cases = vec![
        (Reboot, Upgrade, "a2", false),
        (Drain, Restore, "a1", false),
        (Drain, Restore, "a2", true),
        (Drain, VolumeMove, "a2", true),
        (Drain, StorageChange, "a1", true),
        (Removal, StorageChange, "a1", false),
        (Restore, StorageChange, "a1", true),
    ];
    for other in [Drain, Removal, VolumeMove, Restore, StorageChange] {
        cases.extend([(Reboot, other, "a2", false), (Upgrade, other, "a2", false)]);
    }

    for (one, other, node, is_accepted) in cases {
        for (first, second) in [(one, other), (other, one)] {
            let mut cluster = Cluster::new();
            cluster.start(first, "a1").unwrap();
            assert_eq!(cluster.start(second, node).is_ok(), is_accepted, "{first:?}, then {second:?} on {node}");
        }
    }
}

#[test]
fn a_claim_expires_unless_it_is_renewed() {
    let mut cluster = Cluster::new();
    for _ in 0..3 {
        cluster.start(Kind::Restore, "a1").unwrap();
        cluster.wait(15);
        assert!(cluster.start(Kind::Reboot, "").is_err());
    }

    cluster.wait(5);
    cluster.start(Kind::Reboot, "").unwrap();
    assert!(cluster.start(Kind::Restore, "a1").is_err());
}

#[test]
fn a_second_drain_waits_for_its_turn_and_a_repeated_one_joins() {
    let mut cluster = Cluster::new();
    let ids = ["a1", "a2", "a1"].map(|node| cluster.submit(Request::Drain(drain(node))).unwrap().id);
    assert!(ids[0] == ids[2] && ids[0] != ids[1]);

    cluster.wait(2);
    assert_eq!(Vec::from_iter(&cluster.cordoned), ["a1"]);

    cluster.record.take_over(cluster.now);
    cluster.wait(10);
    assert_eq!(cluster.record.operations[1].lines, [Line::Stdout("node a2 is drained".into())]);
    assert!(cluster.record.run().is_none() && !cluster.record.is_busy());
}

#[test]
fn a_removal_keeps_the_last_replica_and_deletes_only_an_uninstalled_machine() {
    let mut cluster = Cluster::new();
    cluster.add_pod("ReplicaSet");
    assert!(cluster.start(Kind::Removal, "a1").unwrap_err().to_string().contains("d/work must keep serving"));

    cluster.start(Kind::Removal, "a2").unwrap();
    cluster.wait(20);
    assert_eq!(cluster.view.nodes.len(), 3);

    cluster.submit(Request::Deletion { name: "a2".into() }).unwrap();
    cluster.wait(2);
    assert_eq!((cluster.view.nodes.len(), &cluster.record.operations[0].state), (2, &State::Done));
}

#[test]
fn a_removal_is_checked_again_at_its_turn() {
    let with_folder = Holdings { folders: ["/srv/shop".into()].into(), ..Holdings::default() };

    for (holdings, expected) in
        [(Ok(with_folder), "ONLY COPY of the folder /srv/shop"), (Err("no quorum".into()), "no quorum")]
    {
        let mut cluster = Cluster::new();
        cluster.start(Kind::Drain, "a1").unwrap();
        cluster.start(Kind::Removal, "a2").unwrap();

        // It waits for observations that are newer than the work before it.
        cluster.seen.holdings.clear();
        cluster.wait(20);
        assert_eq!(cluster.with_world(|record, world| needs(record, world)).removed, ["a2"]);
        assert_eq!(cluster.record.operations[1].work, Work::Queued);

        cluster.seen.holdings.insert("a2".into(), holdings);
        cluster.wait(1);
        let state = &cluster.record.operations[1].state;
        assert!(matches!(state, State::Failed(reason) if reason.contains(expected)), "{state:?}");
        assert!(!cluster.cordoned.contains("a2"));
    }
}

#[test]
fn only_an_upgrade_starts_beside_a_running_node_of_an_old_release() {
    for (version, is_ready, is_refused) in
        [("0.4.0+340bf618", "True", true), ("0.4.0", "Unknown", false), ("0.5.0", "True", false)]
    {
        for kind in [Kind::Drain, Kind::Removal, Kind::Upgrade] {
            let mut cluster = Cluster::new();
            let status = json!({
                "conditions": [{"type": "Ready", "status": is_ready}],
                "nodeInfo": {"containerRuntimeVersion": format!("skiff://{version}")},
            });
            cluster.put("nodes", &Key::new("", "old"), Some(json!({"metadata": {"name": "old"}, "status": status})));

            let refusal = cluster.start(kind, "a1").err().map(|refusal| refusal.to_string()).unwrap_or_default();
            let expected = is_refused && kind != Kind::Upgrade;
            assert_eq!(
                refusal.contains("node old runs an older release, 0.4.0, so upgrade first"),
                expected,
                "{kind:?}: {refusal}"
            );
        }
    }
}

#[test]
fn an_attended_reboot_outwaits_a_job_but_never_the_package_manager() {
    let mut cluster = Cluster::new();
    cluster.add_pod("Job");
    cluster.agent("a2").busy = Some("apt is running".into());
    cluster.start(Kind::Reboot, "").unwrap();

    cluster.wait(TIMEOUT_SECONDS - 1);
    assert!(cluster.rebooted.is_empty() && cluster.view.pods.len() == 1);

    cluster.wait(3 * TIMEOUT_SECONDS);
    assert_eq!(cluster.rebooted, ["a1"]);
    assert_eq!(cluster.run().stop.as_ref().unwrap().detail, "apt is running");

    cluster.agent("a2").busy = None;
    cluster.start(Kind::Drain, "a1").unwrap();
    assert!(cluster.request(&reboot::Request::Resume).is_err());

    cluster.wait(5);
    cluster.request(&reboot::Request::Resume).unwrap();
    cluster.wait(30);
    assert!(cluster.rebooted == NODES && cluster.run().is_over);
}

#[test]
fn the_window_skips_a_machine_that_would_lose_something() {
    for kind in ["", "Job"] {
        let mut cluster = Cluster::new();
        cluster.add_pod(kind);
        cluster.open_window();
        cluster.wait(1000);

        assert_eq!(cluster.rebooted, ["a2", "s1"]);
        assert!(cluster.cordoned.is_empty() && cluster.view.pods.len() == 1);
        assert!(planned(&cluster.record, &cluster.view, cluster.now).problems[0].evidence[0].contains("d/work"));

        cluster.act(Effect::Reboot { node: "a1".into(), boot_id: String::new() });
        assert_eq!(planned(&cluster.record, &cluster.view, cluster.now).problems, []);
    }
}

#[test]
fn only_a_new_problem_of_the_machine_stops_a_reboot() {
    let site = Subject::new(SubjectKind::Site, "d", "a1");

    for (subject, is_old, reboots) in
        [(Subject::machine("a1"), false, 1), (Subject::machine("a1"), true, 3), (site, false, 3)]
    {
        let mut cluster = Cluster::new();
        cluster.start(Kind::Reboot, "").unwrap();
        cluster.wait(if is_old { 0 } else { 3 });

        cluster.seen.problems =
            vec![Problem::new(skiff_health::Kind::HostFault, subject, Severity::Warning, cluster.now, "", "")];
        cluster.wait(TIMEOUT_SECONDS);
        assert_eq!((cluster.rebooted.len(), cluster.run().stop.is_some()), (reboots, reboots == 1));
    }
}

#[test]
fn a_machine_that_no_longer_serves_its_sites_stops_a_reboot() {
    let ports = |state: &str| {
        let outcome = match state {
            "reached" => Outcome::Passed,
            "refused" => Outcome::Failed("connection refused".into()),
            _ => Outcome::Untested,
        };
        Vec::from_iter((state != "deleted").then_some(SitePort { number: 80, is_blocked: state == "blocked", outcome }))
    };

    for (before, after, cause) in [
        ("reached", "reached", None),
        ("reached", "blocked", Some("its firewall closes port 80")),
        ("untested", "blocked", Some("its firewall closes port 80")),
        ("reached", "refused", Some("no longer reach its sites at port 80: connection refused")),
        ("reached", "untested", None),
        ("reached", "deleted", None),
        ("blocked", "blocked", None),
        ("refused", "refused", None),
        ("untested", "refused", None),
    ] {
        let mut cluster = Cluster::new();
        cluster.seen.site_ports.insert("a1".into(), ports(before));
        cluster.start(Kind::Reboot, "").unwrap();
        cluster.wait(3);

        cluster.seen.site_ports.insert("a1".into(), ports(after));
        cluster.wait(TIMEOUT_SECONDS);
        let stop = cluster.run().stop.as_ref().map(|stop| stop.detail.as_str());

        assert_eq!(cluster.rebooted.len(), if cause.is_some() { 1 } else { 3 }, "{before}, then {after}");
        assert!(stop.unwrap_or_default().contains(cause.unwrap_or_default()), "{stop:?}");
    }
}

#[test]
fn a_machine_is_expected_to_be_away_only_until_the_timeout() {
    let mut cluster = Cluster::new();
    cluster.start(Kind::Reboot, "").unwrap();
    cluster.wait(4);

    let away = |seconds| {
        planned(&cluster.record, &cluster.view, cluster.now + SignedDuration::from_secs(seconds)).machines.len()
    };
    assert_eq!((away(90), away(110)), (1, 0));
}

#[test]
fn a_run_that_an_older_leader_has_begun_continues() {
    let mut cluster = Cluster::new();
    let machines = json!([{"name": "a1", "bootId": "a1", "step": "draining"}, {"name": "a2", "bootId": "a2"}]);
    let run = json!({"selection": "all", "timeoutSeconds": 60, "machines": machines});

    cluster.record.adopt(skiff_json::from_value(run).unwrap());
    cluster.wait(30);
    assert!(cluster.run().machines.iter().all(|machine| machine.step == Step::Done) && cluster.cordoned.is_empty());
}

#[test]
fn a_rejected_reboot_names_its_cause_and_stores_nothing() {
    let mut cluster = Cluster::new();
    cluster.add_pod("ReplicaSet");
    assert!(cluster.request(&reboot_all(true)).unwrap_err().to_string().contains("d/work must keep serving"));

    cluster.seen.voters.extend([("s2", true), ("s3", false)].map(|(name, is_up)| Voter { name: name.into(), is_up }));
    assert!(cluster.request(&reboot_all(false)).unwrap_err().to_string().contains("server s3 is down"));

    cluster.agent("a2").obstacle = Some("it shares".into());
    assert!(cluster.request(&reboot_all(false)).unwrap_err().to_string().contains("node a2 cannot be rebooted"));
    assert_eq!(cluster.record, Record::default());
}

impl Cluster {
    /// A deploy has reserved `d/work`.
    fn with_deploy(kind: &str) -> Cluster {
        let mut cluster = Cluster::new();
        cluster.add_pod(kind);
        cluster.seen.reserved = vec![reservation("work")];
        cluster
    }

    fn has_pod(&self) -> bool {
        self.view.pods.get(&Key::new("d", "work")).is_some()
    }
}

fn reservation(service: &str) -> Reservation {
    Reservation { namespace: "d".into(), project: "shop".into(), services: [service.into()].into() }
}

#[test]
fn a_drain_waits_for_a_deploy_but_not_for_ever() {
    for (deploy_seconds, is_warned) in [(5, false), (590, false), (700, true)] {
        let mut cluster = Cluster::with_deploy("Job");
        cluster.start(Kind::Drain, "a1").unwrap();

        cluster.wait(deploy_seconds.min(590));
        let waiting = State::Waiting("the pod d/work waits for the deploy of the project d/shop".into());
        assert_eq!(cluster.record.operations[0].state, waiting);
        assert!(cluster.has_pod());

        cluster.wait(deploy_seconds.saturating_sub(590));
        assert_eq!(cluster.has_pod(), !is_warned);
        cluster.seen.reserved.clear();
        cluster.wait(20);

        let operation = &cluster.record.operations[0];
        let warning = Line::Stderr("warning: deploys have held this up for 10 minutes; going on".into());
        assert_eq!(operation.state, State::Done);
        assert_eq!(operation.lines.iter().filter(|line| **line == warning).count(), usize::from(is_warned));
    }
}

#[test]
fn a_reboot_does_not_cordon_or_time_out_while_a_deploy_needs_its_machine() {
    let mut cluster = Cluster::with_deploy("DaemonSet");
    cluster.start(Kind::Reboot, "").unwrap();

    cluster.wait(3 * TIMEOUT_SECONDS);
    assert_eq!(cluster.run().waiting, "its cordon waits for the deploy of the project d/shop");
    assert!(cluster.cordoned.is_empty() && cluster.run().stop.is_none());

    // The next deploy then waits for the reboot.
    cluster.seen.reserved.clear();
    cluster.wait(2);
    let claimed = deploys::claimed_pods(&cluster.record, &[], &cluster.view);
    let obstacle = |service| deploys::obstacle(&reservation(service), &claimed, &cluster.view, cluster.now);
    assert!(obstacle("work").is_some() && obstacle("other").is_none());

    cluster.wait(TIMEOUT_SECONDS);
    assert_eq!(cluster.rebooted, NODES);
    assert!(deploys::claimed_pods(&cluster.record, &[], &cluster.view).is_empty());
}

#[test]
fn only_a_reservation_that_a_round_did_not_know_drops_its_effect() {
    let cluster = Cluster::with_deploy("Job");
    let pod = cluster.view.pods.get(&Key::new("d", "work")).unwrap();

    for (known, present, expected) in [("other", "other", 2), ("other", "work", 1), ("work", "work", 2)] {
        let mut effects = vec![(1, Effect::Evict(pod.clone())), (1, Effect::HandOver)];
        deploys::drop_overtaken(&mut effects, &[reservation(known)], &[reservation(present)]);
        assert_eq!(effects.len(), expected, "{known} then {present}");
    }
}

#[test]
fn a_drain_needs_the_right_to_evict_the_pods_that_leave() {
    for (kind, node, expected) in
        [("ReplicaSet", "a1", &["d/work"][..]), ("DaemonSet", "a1", &[]), ("ReplicaSet", "a2", &[])]
    {
        let mut cluster = Cluster::new();
        cluster.add_pod(kind);
        let start = Start { request: Request::Drain(DrainRequest { force: true, ..drain(node) }), dry_run: false };

        let accepted =
            cluster.with_world(|record, world| submit(record, &start, &Requester::default(), world)).unwrap();

        let moved: Vec<_> = accepted.moved_pods.iter().map(Key::to_string).collect();
        assert_eq!(moved, expected, "a pod of a {kind}, and a drain of {node}");
    }
}
