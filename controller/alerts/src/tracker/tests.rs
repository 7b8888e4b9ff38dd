//! Scripts of reports, and the messages that they cause.

use super::*;
use jiff::Timestamp;
use skiff_health::Severity::{Critical, Notice, Unknown, Warning};
use skiff_health::{Kind, Problem, Subject, SubjectKind};
use skiff_test_support::Random;

const PERIOD_SECONDS: u64 = 2;
const NOTHING: [&str; 0] = [];

struct Server {
    name: &'static str,
    tracker: Tracker,
    ledger: Ledger,
    receivers: BTreeSet<String>,
    second: u64,
    clock_error_seconds: i64,
    has_quorum: bool,
    is_sender: bool,
    is_receiver_up: bool,
    sent: Vec<Message>,
}

impl Server {
    fn new(name: &'static str) -> Server {
        let mut server = Server {
            name,
            tracker: Tracker::default(),
            ledger: Ledger::default(),
            receivers: ["chat".to_owned()].into(),
            second: 0,
            clock_error_seconds: 0,
            has_quorum: true,
            is_sender: true,
            is_receiver_up: true,
            sent: Vec::new(),
        };
        server.run(60, &[]);
        server
    }

    /// Reports the same problems for a while, and returns the messages that the receiver accepts.
    fn run(&mut self, seconds: u64, problems: &[Problem]) -> Vec<String> {
        let before = self.sent.len();
        let mut report = Report {
            server: self.name.into(),
            has_quorum: self.has_quorum,
            problems: problems.to_vec(),
            ..Report::default()
        };

        for _ in 0..seconds / PERIOD_SECONDS {
            self.second += PERIOD_SECONDS;
            report.now = Timestamp::from_second(1_000_000_000 + self.second as i64 + self.clock_error_seconds).unwrap();
            let now = Duration::from_secs(self.second);
            if !self.is_sender {
                self.tracker.observe(&report, now);
                continue;
            }

            self.tracker.decide(&report, now, &mut self.ledger, &self.receivers);
            let waiting: Vec<_> = self.ledger.waiting_for("chat").filter(|_| self.is_receiver_up).cloned().collect();
            waiting.iter().for_each(|message| self.ledger.dequeue(&message.id, "chat"));
            self.sent.extend(waiting);
        }
        self.sent[before..].iter().map(describe).collect()
    }
}

fn describe(message: &Message) -> String {
    format!("{} {} ({})", crate::text::label(message), message.subject, message.problems.len() + message.omitted)
}

fn problem(kind: Kind, subject: Subject, severity: Severity) -> Problem {
    Problem::new(kind, subject, severity, Timestamp::UNIX_EPOCH, "summary", "next step")
}

fn lost(machine: &str) -> Problem {
    problem(Kind::MachineLost, Subject::machine(machine), Critical)
}

fn no_quorum() -> Problem {
    problem(Kind::QuorumLost, Subject::cluster(), Critical)
}

fn workload(namespace: &str, number: usize, severity: Severity) -> Problem {
    let kind = if severity == Critical { Kind::WorkloadDown } else { Kind::WorkloadDegraded };
    problem(kind, Subject::new(SubjectKind::Deployment, namespace, &format!("w{number}")), severity)
}

fn caused_by(cause: &Problem, problem: Problem) -> Problem {
    Problem { cause: Some(cause.subject.clone()), ..problem }
}

fn twenty_workloads() -> Vec<Problem> {
    (0..20).map(|number| workload(&format!("n{}", number % 7), number, Warning)).collect()
}

fn lost_with_twenty_workloads() -> Vec<Problem> {
    twenty_workloads().into_iter().map(|problem| caused_by(&lost("a"), problem)).chain([lost("a")]).collect()
}

#[test]
fn a_lost_machine_with_twenty_pods_is_one_message_and_its_end_another() {
    let mut server = Server::new("s1");
    let mut problems = lost_with_twenty_workloads();
    let site = problem(Kind::SiteDown, Subject::new(SubjectKind::Site, "n0", "shop.test"), Critical);
    problems.push(caused_by(&problems[0], site));

    assert_eq!(server.run(30, &problems), ["Critical Machine a (22)"]);
    assert_eq!(server.sent[0].problems[0], lost("a"));

    let stored = server.ledger.clone();
    assert_eq!(server.run(600, &problems), NOTHING);
    assert_eq!(server.ledger, stored, "a steady state writes nothing");

    assert_eq!(server.run(40, &twenty_workloads()), NOTHING);
    assert_eq!(server.run(30, &[]), ["Resolved Machine a (22)"]);

    let stored = server.ledger.clone();
    assert_eq!(server.run(7200, &[]), NOTHING);
    assert_eq!(server.ledger, stored);
}

#[test]
fn consequences_that_stay_become_one_incident() {
    let mut server = Server::new("s1");
    server.run(30, &lost_with_twenty_workloads());

    assert_eq!(server.run(600, &twenty_workloads()), ["Resolved Machine a (21)", "Warning Deployment n0/w0 (20)"]);
    assert_eq!(server.sent[1].remaining, 20);
    assert_eq!(server.run(30, &lost_with_twenty_workloads()), ["Critical Machine a (1)"]);
    assert_eq!(server.run(60, &[]).len(), 2);
}

#[test]
fn an_outage_that_outlasts_a_short_loss_of_its_machine_is_resolved_only_at_its_own_end() {
    let mut server = Server::new("s1");
    let down = workload("shop", 0, Critical);
    let consequence = caused_by(&lost("a"), down.clone());

    assert_eq!(server.run(10, &[lost("a"), consequence.clone()]), NOTHING);
    assert_eq!(server.run(30, &[consequence]), ["Critical Deployment shop/w0 (1)"]);
    assert_eq!(server.run(600, &[down]), NOTHING);
    assert_eq!(server.run(30, &[]), ["Resolved Deployment shop/w0 (1)"]);
}

#[test]
fn machines_that_fail_together_are_one_incident_and_hide_no_later_one() {
    let mut server = Server { has_quorum: false, ..Server::new("s1") };
    server.run(20, &[lost("s2"), lost("s3"), no_quorum()]);

    server.has_quorum = true;
    assert_eq!(server.run(10, &[lost("s2"), lost("s3")]), ["Critical Machine s2 (2)"]);
    assert_eq!(server.run(300, &[lost("s3")]), NOTHING);
    assert_eq!(server.run(30, &[lost("s3"), lost("a")]), ["Critical Machine a (1)"]);
    assert_eq!(server.run(30, &[lost("s3"), lost("a"), no_quorum()]), ["Critical Cluster (1)"]);
    assert_eq!(server.run(60, &[]).len(), 3);
}

#[test]
fn short_faults_notices_and_unknowns_send_nothing() {
    let mut server = Server::new("s1");
    for machine in ["a", "b", "c"] {
        server.run(20, &[lost(machine), problem(Kind::QuorumAtRisk, Subject::cluster(), Warning)]);
        server.run(4, &[]);
    }
    server.run(600, &[workload("shop", 1, Notice), problem(Kind::NotObserved, Subject::machine("a"), Unknown)]);

    // A pause of the process is no evidence that a fault lasted.
    server.run(2, &[lost("a")]);
    server.second += 300;
    server.run(4, &[lost("a")]);

    assert_eq!(server.sent, []);
}

#[test]
fn a_short_fault_after_a_long_one_sends_nothing() {
    let mut server = Server::new("s1");
    server.run(300, &[lost("a")]);
    server.run(30, &[]);

    assert_eq!(server.run(16, &[lost("a")]), NOTHING);
}

#[test]
fn a_fault_that_is_mostly_present_is_sent() {
    let mut server = Server::new("s1");
    for _ in 0..30 {
        server.run(16, &[lost("a")]);
        server.run(4, &[]);
    }

    assert_eq!(server.sent.len(), 1);
}

#[test]
fn only_an_observed_recovery_ends_an_incident() {
    let down = workload("shop", 1, Critical);
    let unknown = problem(Kind::NotObserved, down.subject.clone(), Unknown);

    for (has_quorum, problems) in [(false, vec![]), (true, vec![unknown]), (true, vec![workload("shop", 1, Notice)])] {
        let mut server = Server::new("s1");
        server.run(30, std::slice::from_ref(&down));

        server.has_quorum = has_quorum;
        assert_eq!(server.run(600, &problems), NOTHING, "{problems:?}");

        server.has_quorum = true;
        assert_eq!(server.run(30, &[]), ["Resolved Deployment shop/w1 (1)"]);
    }
}

#[test]
fn a_workload_whose_pods_are_not_seen_to_serve_has_not_recovered() {
    let subject = workload("shop", 1, Critical).subject;
    for (serving, expected) in [(1, true), (2, false)] {
        let workloads = vec![skiff_health::Workload { subject: subject.clone(), serving, desired: 2 }];
        let unsettled = Unsettled::new(&Report { workloads, ..Report::default() }, &[]);
        assert_eq!(unsettled.contains(&topic::availability(&subject)), expected);
    }
}

#[test]
fn a_machine_that_reports_only_heartbeats_is_back_but_its_disk_is_unknown() {
    let mut server = Server::new("s1");
    server.run(30, &[problem(Kind::DiskFull, Subject::machine("a"), Critical)]);
    let unknown = problem(Kind::NotObserved, Subject::machine("a"), Unknown);
    server.run(30, &[lost("a"), unknown.clone()]);

    assert_eq!(server.run(600, &[unknown]), ["Resolved Machine a (1)"]);
    assert_eq!(server.sent[2].kind, Kind::MachineLost);
}

#[test]
fn a_worsening_is_sent_once() {
    let mut server = Server::new("s1");
    for severity in [Warning, Critical, Warning, Critical] {
        server.run(60, &[workload("shop", 1, severity)]);
    }
    server.run(30, &[]);

    let labels: Vec<_> = server.sent.iter().map(crate::text::label).collect();
    assert_eq!(labels, ["Warning", "Now critical", "Resolved"]);
}

#[test]
fn an_open_incident_hides_no_other_fault() {
    let at_risk = caused_by(&lost("a"), problem(Kind::QuorumAtRisk, Subject::cluster(), Critical));
    let degraded = caused_by(&lost("a"), workload("shop", 1, Warning));
    let cases = [
        (vec![problem(Kind::DiskFull, Subject::machine("a"), Critical)], lost("a"), "Critical Machine a (1)"),
        (vec![lost("a"), at_risk], caused_by(&lost("a"), no_quorum()), "Critical Cluster (1)"),
        (vec![lost("a"), degraded], workload("shop", 1, Critical), "Critical Deployment shop/w1 (1)"),
    ];

    for (mut problems, new, expected) in cases {
        let mut server = Server::new("s1");
        assert_eq!(server.run(60, &problems).len(), 1);

        problems.retain(|problem| topic::of(problem) != topic::of(&new));
        problems.push(new);
        assert_eq!(server.run(300, &problems), [expected]);
    }
}

#[test]
fn a_thousand_failing_deployments_are_one_message_and_hide_nothing_else() {
    let mut server = Server::new("s1");
    let mut problems: Vec<_> = (0..1000).map(|number| workload("noisy", number, Critical)).collect();
    for count in (100..=1000).step_by(100) {
        server.run(4, &problems[..count]);
    }
    assert_eq!(server.sent.len(), 1);
    assert!(skiff_json::to_vec(&server.ledger).unwrap().len() < 100_000);

    problems.extend([lost("a"), workload("shop", 1, Critical)]);
    assert_eq!(server.run(30, &problems), ["Critical Machine a (1)", "Critical Deployment shop/w1 (1)"]);
    assert_eq!(server.run(60, &[]).len(), 3);
}

#[test]
fn a_tenant_that_fails_in_ever_new_ways_is_limited_alone() {
    let mut server = Server::new("s1");
    for number in 0..360 {
        server.run(30, &[workload("noisy", number, Critical)]);
    }
    assert!(server.sent.len() <= 2 * (10 + 9), "{} messages in three hours", server.sent.len());

    let sent = server.run(30, &[lost("a"), workload("shop", 1, Critical)]);
    assert!(
        sent.contains(&"Critical Machine a (1)".into()) && sent.contains(&"Critical Deployment shop/w1 (1)".into())
    );

    // A limited fault is delayed, not lost, also when the clock steps back.
    server.clock_error_seconds = -86_400;
    assert!(
        server.run(1200, &[workload("noisy", 999, Critical)]).contains(&"Critical Deployment noisy/w999 (1)".into())
    );
}

#[test]
fn tenants_leave_some_of_a_receivers_250_daily_messages_to_the_cluster() {
    let mut server = Server::new("s1");
    for number in 0..24 * 60 / 5 {
        let namespace = format!("n{}", number % 9);
        server.run(200, &[workload(&namespace, number, Warning)]);
        server.run(60, &[workload(&namespace, number, Critical)]);
        server.run(40, &[]);
    }

    assert!((100..=204).contains(&server.sent.len()), "{} messages in a day", server.sent.len());
}

#[test]
fn only_the_incidents_of_machines_end_while_workloads_are_not_evaluated() {
    for subject in [Subject::cluster(), Subject::new(SubjectKind::Site, "shop", "(others)")] {
        let mut server = Server::new("s1");
        server.run(60, &[lost("a"), workload("shop", 1, Critical)]);

        assert_eq!(server.run(600, &[problem(Kind::NotObserved, subject, Unknown)]), ["Resolved Machine a (1)"]);
        assert_eq!(server.run(60, &[]), ["Resolved Deployment shop/w1 (1)"]);
    }
}

#[test]
fn any_flapping_sends_a_bounded_number_and_ends_with_the_truth() {
    for seed in 0..40 {
        let mut random = Random::new(seed);
        let mut server = Server::new("s1");
        let longest = random.choose(&[20, 60, 120, 600, 2400]);

        while server.second < 3 * 3600 {
            let severity = random.choose(&[Warning, Critical]);
            let seconds = random.between(2, longest);
            server.run(seconds, &[Problem { severity, ..lost("a") }]);

            let is_firing = server.sent.last().is_some_and(|message| message.status == Status::Firing);
            assert!(is_firing || seconds < 30, "seed {seed}: a fault of {seconds} s is not announced");
            server.run(random.between(2, longest), &[]);
        }
        server.run(1900, &[]);

        let starts = server.sent.iter().filter(|message| message.status == Status::Firing && !message.is_worse).count();
        let ends = server.sent.iter().filter(|message| message.status == Status::Resolved).count();
        assert!(starts <= 7, "seed {seed}: {starts} incidents in three hours");
        assert_eq!(starts, ends, "seed {seed}");
    }
}

#[test]
fn a_new_leader_neither_repeats_nor_starts_the_hold_again() {
    let mut leader = Server::new("s1");
    let mut follower = Server { is_sender: false, ..Server::new("s2") };
    leader.run(30, &[lost("a")]);
    follower.run(30, &[lost("a"), lost("s1")]);

    follower.ledger = skiff_json::from_slice(&skiff_json::to_vec(&leader.ledger).unwrap()).unwrap();
    follower.is_sender = true;
    assert_eq!(follower.run(2, &[lost("a"), lost("s1")]), ["Critical Machine s1 (1)"]);
}

#[test]
fn a_restarted_server_sends_what_was_queued_and_waits_for_its_problems() {
    let mut server = Server { is_receiver_up: false, ..Server::new("s1") };
    server.run(30, &[lost("a")]);

    server.tracker = Tracker::default();
    server.is_receiver_up = true;
    assert_eq!(server.run(40, &[]), ["Critical Machine a (1)"]);
    assert_eq!(server.run(600, &[lost("a")]), NOTHING);
}

#[test]
fn a_new_receiver_gets_the_open_incidents_and_none_gets_its_own_outage() {
    let mut server = Server::new("s1");
    let failing = problem(Kind::AlertsFailing, Subject::new(SubjectKind::Receiver, "", "chat"), Warning);
    assert_eq!(server.run(30, &[lost("a"), failing.clone()]), ["Critical Machine a (1)"]);

    server.receivers.insert("phone".into());
    assert_eq!(server.run(30, &[lost("a"), failing]), NOTHING);
    assert_eq!(server.ledger.waiting_for("phone").count(), 2);
}

/// A server without a quorum for a minute.
fn survivor(name: &'static str, is_receiver_up: bool) -> Server {
    let mut server = Server { has_quorum: false, is_receiver_up, ..Server::new(name) };
    server.run(60, &[lost("x"), lost("y"), no_quorum()]);
    server
}

fn store(server: &mut Server, stored: &Ledger) -> Ledger {
    server.ledger.withdraw_isolated(&Ledger::default(), stored, server.name);
    server.ledger.rebase(&Ledger::default(), stored)
}

#[test]
fn the_leader_ends_the_incident_that_a_survivor_announced() {
    let mut survivor = survivor("s1", true);
    assert_eq!(survivor.sent.iter().map(describe).collect::<Vec<_>>(), ["Critical Cluster (3)"]);

    let mut leader = Server::new("s2");
    leader.ledger = store(&mut survivor, &Ledger::default());
    assert_eq!(leader.run(60, &[]), ["Resolved Cluster (3)"]);
}

#[test]
fn a_server_that_was_only_cut_off_sends_nothing_afterwards() {
    let mut leader = Server::new("s2");
    leader.run(60, &[lost("s1")]);

    leader.ledger = store(&mut survivor("s1", false), &leader.ledger);
    assert_eq!(leader.run(60, &[]), ["Resolved Machine s1 (1)"]);
}

#[test]
fn a_split_of_all_servers_and_the_receiver_is_reported_once_afterwards() {
    let mut leader = Server::new("s2");
    for name in ["s1", "s2", "s3"] {
        leader.ledger = store(&mut survivor(name, false), &leader.ledger);
    }

    assert_eq!(leader.run(60, &[]), ["Critical Cluster (3)", "Resolved Cluster (3)"]);
}

#[test]
fn a_slow_write_does_not_bring_a_delivered_message_back() {
    let mut server = Server { is_receiver_up: false, ..Server::new("s1") };
    server.run(30, &[lost("a")]);
    let written = server.ledger.clone();

    server.is_receiver_up = true;
    server.run(2, &[lost("a")]);
    assert_eq!(store(&mut server, &written).waiting_for("chat").count(), 0);
}

#[test]
fn a_full_queue_drops_tenants_messages_first() {
    let mut server = Server { is_receiver_up: false, ..Server::new("s1") };
    server.run(30, &[lost("a")]);
    for _ in 0..300 {
        let message =
            Message { subject: workload("shop", 1, Warning).subject, ..Message::test("s1", Timestamp::UNIX_EPOCH) };
        server.ledger.enqueue(message, &server.receivers);
    }

    assert_eq!(server.ledger.waiting_for("chat").count(), 100);
    assert_eq!(server.ledger.waiting_for("chat").next().map(describe).unwrap(), "Critical Machine a (1)");
}
