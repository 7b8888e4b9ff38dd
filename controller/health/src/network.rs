//! Problems of the network: paths between the pods of running nodes, and the virtual IP.

use crate::findings::Findings;
use crate::machines::Absent;
use crate::observations::Observations;
use jiff::Timestamp;
use skiff_client::addresses::VirtualIpStatus;
use skiff_health::text::names;
use skiff_health::{Kind, Problem, Severity, Subject, SubjectKind};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A node whose heartbeats are this late is probably being lost, which is another problem.
const HEARTBEAT_DELAY: Duration = Duration::from_secs(2);

pub(crate) fn evaluate(seen: &Observations, absent: &Absent<'_>, findings: &mut Findings<'_>) {
    let runs = |name: &str| {
        let is_heard_elsewhere =
            || seen.server_reports().any(|(_, report)| report.silent_nodes.iter().all(|node| node != name));
        let is_heard = |absence| absence < HEARTBEAT_DELAY || (absence > 5 * HEARTBEAT_DELAY && is_heard_elsewhere());
        !absent.contains_key(name) && seen.nodes.get(name).is_some_and(|node| is_heard(node.absence))
    };

    let mut cut = BTreeMap::<&str, BTreeSet<&str>>::new();
    for (from, report) in seen.node_reports().filter(|(from, _)| runs(from)) {
        for to in report.unreachable.iter().filter(|to| runs(to)) {
            cut.entry(from).or_default().insert(to);
            cut.entry(to).or_default().insert(from);
        }
    }

    // The node with the most broken paths is the likely cause of them all. Of two, an agent is the likelier one.
    let blame = |(name, peers): &(&&str, &BTreeSet<&str>)| (peers.len(), !seen.servers.contains_key(**name));
    while let Some(name) = cut.iter().filter(|(_, peers)| !peers.is_empty()).max_by_key(blame).map(|(name, _)| *name) {
        let peers = cut.remove(name).unwrap_or_default();
        for others in cut.values_mut() {
            others.remove(name);
        }

        let summary = format!("pods on {name} and pods on {} cannot reach each other", names(peers));
        let next_step = "run `skiff doctor`, which tests each path, and check the firewalls and routes between them";
        let problem = Problem::new(
            Kind::NodeUnreachable,
            Subject::machine(name),
            Severity::Critical,
            seen.now,
            summary,
            next_step,
        );
        findings.add(problem.with_evidence(["the machines run, but their pod addresses do not respond".into()]));
    }

    let of_address = seen.virtual_ip.as_ref().and_then(|status| virtual_ip(status, seen.servers.len(), seen.now));
    if let Some(mut problem) = of_address {
        let mut servers = seen.servers.keys().map(|name| Subject::machine(name));
        problem.cause = servers.find(|server| findings.is_broken(server));
        findings.add(problem);
    }
}

/// `servers` is the number of the cluster's servers.
pub fn virtual_ip(status: &VirtualIpStatus, servers: usize, now: Timestamp) -> Option<Problem> {
    let VirtualIpStatus { address, holders, candidates, problems, .. } = status;
    let can_move = candidates.iter().any(|name| !holders.contains(name));

    let (severity, state, next_step) = match &holders[..] {
        [] => (Severity::Critical, "is on no running server".into(), "start a server of its subnet"),
        [_, _, ..] => (
            Severity::Critical,
            format!("is on {} at once", holders.join(" and ")),
            "check that the servers reach each other's API port",
        ),
        [_] if !problems.is_empty() => {
            (Severity::Warning, "is not usable on every server".into(), "correct that, or choose another --virtual-ip")
        }
        [holder] if !can_move && servers > 1 => {
            (Severity::Notice, format!("is on {holder} and cannot move"), "start or upgrade the other servers")
        }
        [_] => return None,
    };

    let subject = Subject::new(SubjectKind::VirtualIp, "", address);
    let summary = format!("the virtual IP {address} {state}");
    Some(
        Problem::new(Kind::VirtualIpFailing, subject, severity, now, summary, next_step)
            .with_evidence(problems.clone()),
    )
}
