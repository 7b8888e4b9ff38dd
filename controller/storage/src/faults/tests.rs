//! Table tests of the diagnosis. `tests/fencing/storage/faults.rs` runs the detector through seeded histories.

use super::diagnosis::{Standard, fault};
use super::*;
use skiff_storage::exclusion::{Cause, Choice, Exclusion, Scope};
use skiff_storage::measured::{DaemonMeasurement, Measurement};

/// The machines `a`, `b` and `c`, after probes that found nothing.
fn healthy() -> Round {
    let daemon = Some(DaemonMeasurement { is_serving: true, took_ms: 10 });
    let machine = |node: &str| Machine {
        node: node.into(),
        osd: format!("osd-{node}"),
        has_monitor: true,
        pods: 0,
        report: Some(Report {
            measurement: Measurement { osd: daemon, monitor: daemon, ..Measurement::default() },
            clock: ClockOffset { min_ms: -5, max_ms: 5 },
        }),
    };
    Round { was_probed: true, has_all_copies: true, machines: ["a", "b", "c"].map(machine).into(), ..Round::default() }
}

impl Round {
    fn machine(&mut self, node: &str) -> &mut Machine {
        self.machines.iter_mut().find(|machine| machine.node == node).unwrap()
    }

    fn with(mut self, node: &str, change: impl FnOnce(&mut Measurement)) -> Round {
        change(&mut self.machine(node).report.as_mut().unwrap().measurement);
        self
    }

    fn slow(self, node: &str, took_ms: u64) -> Round {
        self.with(node, |measurement| measurement.osd = Some(DaemonMeasurement { is_serving: true, took_ms }))
    }

    fn cut(self, from: &str, to: &str) -> Round {
        self.with(from, |measurement| measurement.unreachable.extend([to.into()]))
    }

    fn stalled(self) -> Round {
        self.with("a", |measurement| measurement.oldest_request_ms = 5000)
    }

    fn silent(mut self, node: &str) -> Round {
        self.machine(node).report = None;
        self
    }

    fn with_pods(mut self, node: &str) -> Round {
        self.machine(node).pods = 2;
        self
    }

    fn ahead(mut self, node: &str, min_ms: i64, max_ms: i64) -> Round {
        self.machine(node).report.as_mut().unwrap().clock = ClockOffset { min_ms, max_ms };
        self
    }
}

#[test]
fn the_evidence_names_at_most_one_machine() {
    let path = |peer: &str, choice| Cause::BrokenPath { peer: peer.into(), choice };
    let slow_monitor = Some(DaemonMeasurement { is_serving: true, took_ms: 1500 });
    let waiting = healthy().with("a", |own| own.volume_wait_ms = 3000);
    let cut_off = Cause::CutOff { peers: vec!["b".into(), "c".into()] };

    for (case, round, expected) in [
        ("healthy", healthy(), None),
        ("a hung disk", healthy().slow("b", 1500), Some(("b", Cause::SlowCopy))),
        ("a slower disk", healthy().slow("b", 900), None),
        ("busy", healthy().slow("a", 400).slow("b", 3000).slow("c", 900).stalled(), None),
        ("two hung disks", healthy().slow("a", 9000).slow("b", 9000), None),
        ("a frozen OSD", healthy().slow("b", 1500).cut("a", "b").cut("c", "b"), Some(("b", Cause::SlowCopy))),
        ("the monitor's disk", healthy().with("c", |own| own.monitor = slow_monitor), Some(("c", Cause::SlowMonitor))),
        ("one path", healthy().cut("a", "b").cut("b", "a"), Some(("b", path("a", Choice::Name)))),
        ("one direction", healthy().cut("b", "a").with_pods("b"), Some(("a", path("b", Choice::FewerPods)))),
        ("the leader's path", healthy().cut("c", "a").stalled().silent("a"), Some(("a", path("c", Choice::NoReport)))),
        ("a firewall", healthy().cut("b", "a").cut("c", "a"), Some(("a", cut_off))),
        ("all paths", healthy().cut("a", "b").cut("b", "c").cut("c", "a"), None),
        ("a power cut", healthy().silent("c").cut("a", "c").cut("b", "c").stalled(), None),
        ("a stopped OSD", healthy().with("c", |own| own.osd = None).cut("a", "c").cut("b", "c"), None),
        ("a restarting agent", healthy().silent("c"), None),
        ("a hung agent and disk", healthy().silent("c").stalled(), Some(("c", Cause::Unresponsive))),
        ("a hung agent and primary", waiting.silent("c"), Some(("c", Cause::Unresponsive))),
        ("two silent agents", healthy().silent("b").silent("c").stalled(), None),
        ("a slow clock", healthy().ahead("a", -2005, -1995), Some(("a", Cause::WrongClock { ahead_ms: -1990 }))),
        ("a late response", healthy().ahead("a", -1, 1400), None),
        ("three clocks", healthy().ahead("a", 2000, 2000).ahead("b", -2000, -2000), None),
    ] {
        let faulty = |machine: &Machine| Some((machine.node.clone(), fault(&round, machine, Standard::Member)?));
        let faults: Vec<_> = round.machines.iter().filter_map(faulty).collect();
        assert_eq!(faults, Vec::from_iter(expected.map(|(node, cause)| (node.to_owned(), cause))), "{case}");
    }
}

#[test]
fn any_wait_starts_the_probes() {
    for (case, round, expected) in [
        ("idle", healthy(), false),
        ("a short wait", healthy().with("b", |own| own.volume_wait_ms = 100), false),
        ("in an OSD", healthy().stalled(), true),
        ("only in a volume", healthy().with("b", |own| own.volume_wait_ms = 2000), true),
    ] {
        let mut detector = Detector::default();
        detector.next(&round);
        assert_eq!(detector.wants_probes(round.now_ms), expected, "{case}");
    }
}

#[test]
fn a_silent_machines_monitor_is_avoided_until_it_reports_or_is_needed() {
    let silent = || healthy().silent("c");

    for (case, first, second, expected) in [
        ("silent twice", silent(), silent(), Some("c")),
        ("its agent restarts", healthy(), silent(), None),
        ("it is back", silent(), healthy(), None),
        ("another monitor has stopped", silent(), silent().with("b", |own| own.monitor = None), None),
        ("another agent is silent", silent(), silent().silent("b"), None),
    ] {
        let mut detector = Detector::default();
        detector.next(&first);
        detector.next(&second);
        assert_eq!(detector.silent_monitor(&second), expected, "{case}");
    }
}

#[test]
fn a_round_that_waits_for_a_silent_machine_counts_in_full() {
    let mut detector = Detector::default();
    detector.next(&healthy());

    let mut decides = |now_ms| detector.next(&Round { now_ms, ..healthy().silent("c").stalled() }).is_some();
    assert!(!decides(60_000), "the leader was paused");
    assert!(decides(62_200));
}

/// The first decision of a leader that sees the same round for a minute.
fn decision(mut round: Round, excluded: Option<Scope>) -> Option<Decision> {
    let mut detector = Detector::default();
    detector.next(&healthy());

    round.excluded =
        excluded.map(|scope| Exclusion { node: "a".into(), osd: "osd-a".into(), scope, cause: Cause::SlowMonitor });
    (1..60).find_map(|second| detector.next(&Round { now_ms: second * 1000, ..round.clone() }))
}

#[test]
fn only_the_part_that_a_fault_harms_is_taken_out() {
    let booting = |own: &mut Measurement| own.osd = Some(DaemonMeasurement::default());
    let day_ahead = || healthy().ahead("a", 86_400_000, 86_400_000);

    for (case, round, excluded, expected) in [
        ("two seconds", healthy().ahead("a", 2000, 2000), None, Some(Scope::Monitor)),
        ("a day", day_ahead(), None, Some(Scope::Machine)),
        ("a day, after a power cut of all", day_ahead().with("b", booting), None, Some(Scope::Monitor)),
        ("and once the OSDs run", day_ahead(), Some(Scope::Monitor), Some(Scope::Machine)),
        ("beside a stopped monitor", healthy().slow("a", 1500).with("b", |own| own.monitor = None), None, None),
    ] {
        let scope = decision(round, excluded).map(|decision| match decision {
            Decision::Exclude(exclusion) => exclusion.scope,
            other => panic!("{case}: {other:?}"),
        });
        assert_eq!(scope, expected, "{case}");
    }
}

#[test]
fn a_machine_returns_when_it_works_is_needed_or_is_replaced() {
    let needed = || Some(Return::Needed("b".into()));
    let mut replaced = healthy().slow("a", 1500);
    replaced.machine("a").osd = "new".into();

    for (case, round, scope, expected) in [
        ("well", healthy(), Scope::Machine, Some(Return::Recovered)),
        ("nearly slow", healthy().slow("a", 600), Scope::Machine, None),
        ("off", healthy().silent("a").cut("b", "a").cut("c", "a"), Scope::Machine, None),
        ("its agent is dead", healthy().silent("a"), Scope::Machine, None),
        ("the other end of a path", healthy().cut("a", "c"), Scope::Machine, None),
        ("another agent restarts", healthy().slow("a", 1500).silent("b"), Scope::Machine, None),
        ("another is lost", healthy().silent("b").cut("a", "b").cut("c", "b"), Scope::Machine, needed()),
        ("a worse fault", healthy().ahead("a", 2000, 2000).slow("b", 1500), Scope::Monitor, needed()),
        ("a new disk", replaced, Scope::Machine, Some(Return::Replaced)),
    ] {
        assert_eq!(decision(round, Some(scope)), expected.map(Decision::Readmit), "{case}");
    }
}
