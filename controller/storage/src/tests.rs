//! Table tests of the checks, the plan and the status.

use crate::edit::{self, Candidate};
use crate::plan::{self, Action};
use crate::{World, status};
use skiff_storage::exclusion::{Cause, Exclusion, Scope};
use skiff_storage::observed::{
    CephState, Listener, Managers, NodeReport, OsdState, PlacementGroup, Repair, Role, Survey, TEMPORARY,
    even_capacity_bytes,
};
use skiff_storage::request::Machine;
use skiff_storage::spec::{Membership, Phase, Spec};
use skiff_storage::status::Health;

const GIB: u64 = 1 << 30;

fn candidate(number: u8) -> Candidate {
    let survey = Survey {
        address: [10, 0, 0, number].into(),
        available_memory_bytes: 2 * GIB,
        spare_bytes: 41 * GIB,
        disk_bytes: None,
        problems: Vec::new(),
        spec: None,
    };
    Candidate { machine: Machine { node: format!("n{number}"), disk: None }, survey, skew_seconds: 0.0 }
}

fn group(complete: &[i64], assigned: &[i64]) -> PlacementGroup {
    PlacementGroup {
        is_active: complete.len() >= 2,
        is_clean: complete.len() == 3 && complete == assigned,
        complete: complete.into(),
        assigned: assigned.into(),
        objects: 10,
        pending: if complete == assigned { 0 } else { 4 },
        ..PlacementGroup::default()
    }
}

/// Machines n0, n1, ... with OSDs 0, 1, ..., of which the first three have the monitors and the data.
fn healthy(count: u8) -> World {
    let candidates: Vec<_> = (0..count).map(candidate).collect();
    let mut spec = Spec { phase: Phase::Running, ..edit::create(&candidates, None, "old").unwrap() };
    spec.daemons_mut().for_each(|daemon| daemon.membership = Membership::Member);

    let up = |id| OsdState { id, is_up: true, has_weight: true, ..OsdState::default() };
    let ceph = CephState {
        monitors: ["a", "b", "c"].map(String::from).into(),
        quorum: ["a", "b", "c"].map(String::from).into(),
        osds: spec.osds.iter().map(|osd| osd.daemon.id.clone()).zip((0..).map(up)).collect(),
        groups: vec![group(&[0, 1, 2], &[0, 1, 2])],
        images: Some([("volume".into(), 10 * GIB)].into()),
        ..CephState::default()
    };

    let nodes = candidates.into_iter().map(|one| {
        let started = spec.daemons().map(|daemon| (daemon.id.clone(), daemon.image.clone())).collect();
        let report = NodeReport { address: Some(one.survey.address), started, is_settled: true, ..Default::default() };
        (one.machine.node, Some(Ok(report)))
    });
    World { nodes: nodes.collect(), spec, ceph: Ok(ceph), excluded: None }
}

impl World {
    fn state(&mut self) -> &mut CephState {
        self.ceph.as_mut().unwrap()
    }

    fn node(&mut self, name: &str) -> &mut NodeReport {
        self.nodes.get_mut(name).unwrap().as_mut().unwrap().as_mut().unwrap()
    }

    fn osd(&mut self, id: i64) -> &mut OsdState {
        self.state().osds.values_mut().find(|osd| osd.id == id).unwrap()
    }

    fn without_n2(mut self) -> World {
        self.nodes.insert("n2".into(), None);
        self.osd(2).is_up = false;
        self.state().quorum.remove("c");
        self.state().groups = vec![group(&[0, 1], &[0, 1])];
        self
    }

    /// Describes the next step, and stores its spec.
    fn step(&mut self) -> String {
        let Some(step) = plan::next(self) else { return String::new() };
        match step.action {
            Action::Wait => return "wait".into(),
            Action::Run(commands) => return commands.last().unwrap()["prefix"].as_str().unwrap().into(),
            Action::Store(spec) => self.spec = *spec,
            Action::DeleteSpec => {}
        }
        step.activity
    }
}

#[test]
fn unfit_machines_are_rejected_and_chosen_last() {
    let check = |change: fn(&mut Candidate), expected: &str| {
        let mut all = [0, 1, 2, 3].map(candidate);
        change(&mut all[0]);

        let error = edit::create(&all[..3], None, "").unwrap_err().to_string();
        assert!(error.contains(&format!("node n0: {expected}")), "{error}");
        assert_eq!(edit::create(&edit::choose(all.into()), None, "").unwrap().osds[0].size_bytes, 20 * GIB);
    };

    check(|one| one.survey.available_memory_bytes = GIB / 2, "Ceph needs 1.0 GiB of memory");
    check(|one| one.survey.spare_bytes = GIB, "its data directory needs 3.0 GiB");
    check(|one| one.survey.disk_bytes = Some(GIB), "a disk or --size must have at least");
    check(|one| one.skew_seconds = 2.0, "its clock is off by 2.0 s");
}

#[test]
fn a_machine_holds_at_most_one_copy() {
    for (sizes, expected) in [(&[100, 100, 100][..], 79), (&[100, 100, 900], 79), (&[100, 100, 100, 900], 119)] {
        let mut spec = healthy(sizes.len() as u8).spec;
        spec.osds.iter_mut().zip(sizes).for_each(|(osd, size)| osd.size_bytes = size * GIB);
        assert_eq!(even_capacity_bytes(&spec) / GIB, expected, "{sizes:?}");
    }
}

#[test]
fn a_dead_machine_is_replaced_only_on_request_and_deleted_last() {
    let mut world = healthy(4).without_n2();
    assert_eq!(world.step(), "");

    edit::remove(&mut world.spec, "n2").unwrap();
    assert_eq!([world.step(), world.step()], ["removing the monitor of node n2", "mon rm"]);
    world.state().monitors.remove("c");
    assert_eq!([world.step(), world.step()], ["adding a monitor on node n3", "osd crush reweight"]);

    world.osd(2).has_weight = false;
    world.state().groups = vec![group(&[0, 1], &[0, 1, 3])];
    assert_eq!(world.step(), "wait");
    assert_eq!(status::describe(&world).rebuilt_percent, Some(60));

    world.state().groups = vec![group(&[0, 1, 3], &[0, 1, 3])];
    assert_eq!([world.step(), world.step()], ["replacing the copies of node n2", "osd purge-actual"]);
}

#[test]
fn a_running_monitor_leaves_after_its_successor_has_joined() {
    let mut world = healthy(4);
    edit::remove(&mut world.spec, "n0").unwrap();
    world.osd(0).has_weight = false;
    assert_eq!([world.step(), world.step()], ["adding a monitor on node n3", "wait"]);

    world.state().quorum.insert("g0".into());
    assert_eq!([world.step(), world.step()], ["starting Ceph on node n3", "removing the monitor of node n0"]);
}

#[test]
fn an_update_takes_one_daemon_at_a_time_and_can_go_back() {
    let mut degraded = healthy(3).without_n2();
    degraded.spec.image = "new".into();
    assert_eq!(degraded.step(), "wait");

    let mut world = healthy(3);
    world.spec.image = "new".into();
    assert_eq!([world.step(), world.step()], ["updating Ceph on node n0", "wait"]);
    world.node("n0").started.insert("a".into(), "new".into());
    assert_eq!(world.step(), "updating Ceph on node n1");

    world.spec.image = "old".into();
    assert_eq!([world.step(), world.step()], ["updating Ceph on node n1", "updating Ceph on node n0"]);
}

#[test]
fn nothing_follows_from_a_restored_spec_or_a_missing_pool() {
    let mut restored = healthy(4);
    edit::remove(&mut restored.spec, "n0").unwrap();
    restored.node("n1").generation = 9;
    assert_eq!(restored.step(), "");

    let mut world = healthy(3);
    world.state().groups.clear();
    assert_eq!(world.step(), "");
    assert_eq!(status::describe(&world).health, Health::Unavailable);
}

#[test]
fn one_node_cannot_supply_the_spec() {
    let spec = healthy(3).spec;
    let mut all = [0, 1, 2].map(candidate);

    all[0].survey.spec = Some(spec.clone());
    assert!(edit::recover(None, &all).is_err());
    all[1].survey.spec = Some(spec.clone());
    assert_eq!(edit::recover(None, &all).unwrap(), Some(spec));
}

#[test]
fn only_the_machine_that_is_down_may_stop() {
    let World { spec, ceph, .. } = healthy(3).without_n2();
    let must_stay =
        ["n0", "n1", "n2", "other"].map(|node| ceph.as_ref().unwrap().reason_to_stay(&spec, node).is_some());
    assert_eq!(must_stay, [true, true, false, false]);
}

fn managers(active: &str, standbys: &str) -> Option<Managers> {
    let standbys = standbys.chars().map(String::from).collect();
    Some(Managers { active: active.chars().map(String::from).next(), standbys, missing_from_image: None })
}

#[test]
fn the_manager_leaves_a_machine_that_is_out() {
    for (active, standbys, expected) in [
        ("a", "bc", ""),
        ("c", "ab", "mgr fail"),
        ("c", "", ""),
        ("x", "a", "mgr fail"),
        ("x", "c", ""),
        ("", "", "wait"),
    ] {
        let mut world = healthy(3).without_n2();
        world.state().managers = managers(active, standbys);
        assert_eq!(world.step(), expected, "{active} with the standbys {standbys}");
    }
}

#[test]
fn an_image_without_a_manager_is_healthy_and_can_be_updated_despite_damage() {
    let mut world = healthy(3);
    world.state().managers = Some(Managers { missing_from_image: Some("old".into()), ..Managers::default() });
    let status = status::describe(&world);
    assert_eq!((status.health, status.activity, status.problems), (Health::Healthy, None, vec![]));
    assert!(status.notes[0].contains("skiff storage update"));

    world.state().groups[0].is_inconsistent = true;
    assert!(status::describe(&world).problems[0].contains("skiff storage update"));
    world.spec.image = "new".into();
    assert_eq!(world.step(), "updating Ceph on node n0");
    assert_eq!(world.ceph.unwrap().reason_to_stay(&world.spec, "n0"), None);
}

#[test]
fn a_damaged_copy_is_named_not_counted_and_repaired() {
    for (read_errors, repair, nodes, step, must_stay) in [
        (1, Repair::Idle, "n2", "pg repair", [true, true, false]),
        (1, Repair::Pending, "n2", "", [true, true, false]),
        (0, Repair::Idle, "n0 or n1 or n2", "pg repair", [true; 3]),
        (1, Repair::Failed, "n2", "", [false; 3]),
    ] {
        let mut world = healthy(3);
        world.state().managers = managers("a", "bc");
        world.state().groups[0].is_inconsistent = true;
        world.state().groups[0].repair = repair;
        world.osd(2).read_errors = read_errors;

        let status = status::describe(&world);
        assert_eq!((status.health, status.copies), (Health::Degraded, 2));
        assert_eq!(status.summary, format!("Volumes work, but a copy on node {nodes} is damaged."));
        assert_eq!(world.step(), step, "{repair:?}");

        let ceph = world.ceph.as_ref().unwrap();
        assert_eq!(["n0", "n1", "n2"].map(|node| ceph.reason_to_stay(&world.spec, node).is_some()), must_stay);
    }
}

#[test]
fn a_disk_that_keeps_failing_reads_is_a_problem() {
    for (read_errors, expected) in [(0, (0, 0)), (10, (1, 0)), (11, (0, 1))] {
        let mut world = healthy(3);
        world.osd(1).read_errors = read_errors;

        let status = status::describe(&world);
        assert_eq!((status.notes.len(), status.problems.len()), expected, "{read_errors}");
        assert!(status.notes.iter().chain(&status.problems).all(|line| line.contains("node n1")));
    }
}

#[test]
fn a_running_daemon_that_a_node_cannot_connect_to_is_a_problem() {
    let without = |node: &str| {
        let excluded =
            Exclusion { node: node.into(), osd: String::new(), scope: Scope::Machine, cause: Cause::SlowCopy };
        World { excluded: Some(excluded), ..healthy(3) }
    };
    let mut starting = healthy(3);
    starting.node("n2").started.clear();

    for (case, mut world, role, expected) in [
        ("a monitor", healthy(3), Role::Monitor, Some("nodes n0, n1 cannot connect to port 3300 of n2")),
        ("an OSD", healthy(3), Role::Osd, Some("nodes n0, n1 cannot connect to ports 6800 to 6815 of n2")),
        ("a client is out", without("n0"), Role::Monitor, Some("node n1 cannot connect to port 3300 of n2")),
        ("it is out", without("n2"), Role::Monitor, None),
        ("it is down", healthy(3).without_n2(), Role::Osd, None),
        ("it has just started", starting, Role::Osd, None),
    ] {
        for node in ["n0", "n1"] {
            world.node(node).unreachable.insert(Listener { node: "n2".into(), role });
        }

        let status = status::describe(&world);
        let problem = status.problems.iter().find(|problem| problem.contains("cannot connect"));
        assert_eq!(problem.and_then(|problem| problem.split(';').next()), expected, "{case}");
        assert!(expected.is_none() || status.health == Health::Degraded, "{case}");
    }
}

#[test]
fn a_backup_reserves_nothing() {
    let mut world = healthy(3);
    world.state().images = Some([("volume".into(), 20 * GIB), (format!("{TEMPORARY}clone"), 10 * GIB)].into());

    let status = status::describe(&world);
    assert_eq!((status.reserved_bytes, status.problems), (10 * GIB, vec![]));
}
