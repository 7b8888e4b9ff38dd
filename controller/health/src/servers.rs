//! Problems of the control plane: servers that are down or do not keep up, the quorum, settings and the store.

use crate::findings::{Findings, ago};
use crate::machines::{Absence, Absent, SILENCE};
use crate::observations::{Contact, Observations, Role, Server};
use skiff_base::quorum;
use skiff_health::disk::DiskFault;
use skiff_health::{Kind, Problem, Severity, Subject};
use skiff_types::plural::count;
use std::time::Duration;

/// An election takes less.
const ELECTION: Duration = Duration::from_secs(3);
const STUCK: Duration = Duration::from_secs(12);

/// Why a server does not count towards the quorum.
#[derive(Clone, Copy, PartialEq)]
enum Outage {
    Silent(Duration),
    /// It responds, but the leader does not reach it.
    CutOff,
    Stuck(Duration),
    DiskStalled,
}

fn outage(seen: &Observations, server: &Server) -> Option<Outage> {
    let (health, stuck_for) = match &server.contact {
        Contact::Silent(silence) => return (*silence >= SILENCE).then_some(Outage::Silent(*silence)),
        Contact::Unobserved => return None,
        Contact::Reports { health, stuck_for, .. } => (health, *stuck_for),
    };

    if health.disks.iter().any(|disk| disk.fault == Some(DiskFault::Stalled)) {
        return Some(Outage::DiskStalled);
    }
    if !health.has_leader && is_led(seen) {
        return Some(Outage::CutOff);
    }
    (stuck_for >= STUCK).then_some(Outage::Stuck(stuck_for))
}

/// Whether any server that responds has a leader.
fn is_led(seen: &Observations) -> bool {
    seen.server_reports().any(|(_, health)| health.has_leader)
}

pub(crate) fn evaluate(seen: &Observations, absent: &Absent<'_>, findings: &mut Findings<'_>) {
    let mut missing_voters = Vec::new();

    for (name, server) in &seen.servers {
        let outage = outage(seen, server);
        missing_voters.extend((outage.is_some() && server.is_voter).then_some(name.as_str()));

        match outage {
            Some(Outage::Silent(_)) if absent.contains_key(name.as_str()) => {}
            Some(outage) => {
                if let Some(problem) = outage_problem(seen, name, outage) {
                    findings.add(problem);
                }
            }
            None => {}
        }
        for problem in reported_problems(seen, name, server) {
            findings.add(problem);
        }
    }

    if let Some(problem) = quorum_problem(seen, absent, &missing_voters) {
        findings.add(problem);
    }
    if seen.role != Role::InQuorum {
        let summary = format!("server {} cannot read the current state of workloads and sites", seen.server);
        let next_step = "wait until the server has started and has a quorum";
        findings.add(Problem::new(
            Kind::NotObserved,
            Subject::cluster(),
            Severity::Unknown,
            seen.now,
            summary,
            next_step,
        ));
    }
}

fn outage_problem(seen: &Observations, name: &str, outage: Outage) -> Option<Problem> {
    let (lasted, summary, next_step) = match outage {
        // That is a problem of its disk.
        Outage::DiskStalled => return None,
        Outage::Silent(silence) => (
            silence,
            format!("server {name} does not respond to server {}", seen.server),
            "check the network between the two, and run `skiff status` and `journalctl -u skiff-server` on it",
        ),
        Outage::CutOff => (
            Duration::ZERO,
            format!("server {name} runs, but has no contact with the leader"),
            "check that the servers reach each other's peer port, 2380 by default",
        ),
        Outage::Stuck(stuck_for) => (
            stuck_for,
            format!("server {name} runs, but does not apply the cluster's changes"),
            "check its disk and its CPU load, and read `journalctl -u skiff-server` on it",
        ),
    };

    Some(Problem::new(
        Kind::ServerDown,
        Subject::machine(name),
        Severity::Critical,
        ago(seen.now, lasted),
        summary,
        next_step,
    ))
}

fn reported_problems(seen: &Observations, name: &str, server: &Server) -> Vec<Problem> {
    let new = |kind, severity, summary: String, next_step: &str| {
        Problem::new(kind, Subject::machine(name), severity, seen.now, summary, next_step)
    };
    let mut problems = Vec::new();

    if matches!(server.contact, Contact::Unobserved) {
        let summary = format!("server {name} does not report its tasks and its disk");
        let next_step = "wait if it has just started; if it runs an older release, run `skiff upgrade`";
        problems.push(new(Kind::NotObserved, Severity::Unknown, summary, next_step));
    }
    let Some(health) = server.health() else { return problems };

    if !health.settings.is_empty() {
        let summary = format!("server {name} differs from the cluster's settings");
        let problem = new(Kind::SettingsDiffer, Severity::Warning, summary, "correct its flags, and restart it");
        problems.push(problem.with_evidence(health.settings.iter().cloned()));
    }
    if let Some(reason) = &health.out_of_space {
        let summary = format!("the store of server {name} is out of space");
        let next_step = "free space on its disk, or delete objects if the store has reached its quota";
        problems.push(new(Kind::StoreFull, Severity::Critical, summary, next_step).with_evidence([reason.clone()]));
    }
    problems
}

fn quorum_problem(seen: &Observations, absent: &Absent<'_>, missing: &[&str]) -> Option<Problem> {
    let voters = seen.servers.values().filter(|server| server.is_voter).count();
    let working = voters - missing.len();
    let majority = quorum::majority(voters);

    let names = (!missing.is_empty()).then(|| format!(", and not {}", missing.join(", ")));
    let share = format!("{working} of {} {}", count(voters, "server"), if working == 1 { "works" } else { "work" });
    let evidence = format!("{share}{}; a quorum needs {majority}", names.unwrap_or_default());
    let new = |kind, severity, since, summary: &str, next_step: &str| {
        Problem::new(kind, Subject::cluster(), severity, since, summary, next_step).with_evidence([evidence])
    };

    let leaderless_for = if let Role::Leaderless(lasted) = seen.role { lasted } else { Duration::ZERO };
    if (leaderless_for >= ELECTION && !is_led(seen)) || (working < majority && !has_progress(seen, missing)) {
        let (summary, next_step) = describe_lost_quorum(seen, absent, missing);
        // The plan of a server's restart announces this if the quorum needs every server.
        let is_planned = voters == majority && seen.servers.keys().any(|name| seen.planned.machines.contains(name));
        let severity = if is_planned { Severity::Notice } else { Severity::Critical };
        let problem = new(Kind::QuorumLost, severity, ago(seen.now, leaderless_for), &summary, &next_step);
        return Some(Problem {
            action: Some("leaves the running pods and their routes as they are".into()),
            ..problem
        });
    }

    if working > majority || voters < 2 {
        return None;
    }
    let summary = "the loss of one more server would end the quorum";
    let Some(first) = missing.first() else {
        return Some(new(Kind::QuorumAtRisk, Severity::Notice, seen.now, summary, "add a third server"));
    };

    let is_planned = missing
        .iter()
        .all(|name| absent.get(name) == Some(&Absence::Maintenance) || seen.planned.machines.contains(*name));
    let severity = if is_planned { Severity::Notice } else { Severity::Warning };
    let next_step = format!("bring {} back before you restart any other server", missing.join(" and "));
    Some(Problem {
        cause: Some(Subject::machine(first)),
        ..new(Kind::QuorumAtRisk, severity, seen.now, summary, &next_step)
    })
}

/// The summary and the next step. A server that hears no other machine cannot tell which side has failed.
fn describe_lost_quorum(seen: &Observations, absent: &Absent<'_>, missing: &[&str]) -> (String, String) {
    const REPAIR: &str = "start the servers that are down, and check their disks and the network between them. Run \
                          `skiff recover` only if most servers are lost for good";

    let own_name = seen.server.as_str();
    let is_silent =
        |(name, server): (&String, &Server)| name == own_name || matches!(server.contact, Contact::Silent(_));
    let is_alone = missing.iter().any(|name| *name != own_name)
        && seen.servers.iter().all(is_silent)
        && seen.nodes.keys().all(|name| name == own_name || absent.contains_key(name.as_str()));
    if !is_alone {
        return (
            format!("server {own_name} has no quorum, so nothing can be changed or healed through it"),
            REPAIR.into(),
        );
    }

    (
        format!("server {own_name} has no quorum: it is cut off, or all other machines are down"),
        format!(
            "run `skiff status` on another server. If that one has a quorum, repair the network of {own_name}. \
             Otherwise {REPAIR}"
        ),
    )
}

/// A leader proves that a majority is connected, even if this server's queries fail. It does not prove that their
/// disks work.
fn has_progress(seen: &Observations, missing: &[&str]) -> bool {
    let is_silent =
        |name: &&str| seen.servers.get(*name).is_some_and(|server| matches!(server.contact, Contact::Silent(_)));
    is_led(seen) && missing.iter().all(is_silent)
}
