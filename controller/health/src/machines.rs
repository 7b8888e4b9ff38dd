//! Problems of nodes: lost, not Ready, or with a fault of the host.

use crate::findings::{Findings, REDACTED, ago};
use crate::observations::{Contact, Observations};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, NodeCondition};
use skiff_failover::suspicion;
use skiff_health::observed::BypassedDenial;
use skiff_health::shortage::{Consumer, Lack};
use skiff_health::text::names;
use skiff_health::{Kind, Problem, Severity, Subject};
use skiff_objects::ingress;
use skiff_types::plural::count;
use skiff_view::claims::is_excluded_from_storage;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A node that no server hears for this long is lost, also if no leader can suspect it.
pub const SILENCE: Duration = Duration::from_secs(5);
/// The time for the maintenance of a machine that was drained first.
const MAINTENANCE: SignedDuration = SignedDuration::from_mins(15);
/// The time for a new node to become Ready.
const JOIN: SignedDuration = SignedDuration::from_mins(2);

/// The nodes without heartbeats.
pub(crate) type Absent<'o> = BTreeMap<&'o str, Absence>;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Absence {
    Lost,
    /// Other nodes reach it, so its pods probably serve.
    Disconnected,
    /// It was drained, and has not been away for long.
    Maintenance,
}

pub(crate) fn condition<'n>(node: &'n Node, kind: &str) -> Option<&'n NodeCondition> {
    node.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == kind)
}

fn since(condition: &NodeCondition, now: Timestamp) -> Timestamp {
    condition.last_transition_time.as_ref().map_or(now, |time| time.0)
}

pub(crate) fn evaluate<'o>(seen: &'o Observations, findings: &mut Findings<'_>) -> Absent<'o> {
    let mut absent = Absent::new();

    for (key, node) in seen.view.nodes.iter() {
        let name = key.name.as_str();
        match absence(seen, name, node) {
            Some((absence, since)) => {
                absent.insert(name, absence);
                findings.add(absence_problem(seen, name, absence, since));
            }
            None => {
                for problem in live_node_problems(seen, name, node) {
                    findings.add(problem);
                }
            }
        }
    }
    absent
}

fn absence(seen: &Observations, name: &str, node: &Node) -> Option<(Absence, Timestamp)> {
    let missed = seen.nodes.get(name).map_or(Duration::ZERO, |node| node.absence);
    let limit = suspicion::timeout(node, SILENCE).max(SILENCE);
    let is_heard_by_none = seen.server_reports().all(|(_, server)| server.silent_nodes.iter().any(|node| node == name));

    // Without a quorum, the condition may be outdated.
    let suspected = suspicion::condition(node).filter(|condition| condition.status != "False" && seen.has_quorum());
    // Replicated storage reports a faulty machine that loses its fencing lease although it sends heartbeats.
    let suspected = suspected.filter(|_| !is_excluded_from_storage(node) || missed >= suspicion::TIMEOUT_MIN);
    if suspected.is_none() && !(missed >= limit && is_heard_by_none) {
        return None;
    }

    let began = suspected.map_or(seen.now, |condition| since(condition, seen.now)).min(ago(seen.now, missed));
    let absence = match suspected {
        _ if is_drained(seen, name, node) && seen.now.duration_since(began) < MAINTENANCE => Absence::Maintenance,
        Some(condition) if condition.status == "Unknown" => Absence::Disconnected,
        _ => Absence::Lost,
    };
    Some((absence, began))
}

fn is_drained(seen: &Observations, name: &str, node: &Node) -> bool {
    let stays = |pod: &skiff_view::Pod| {
        pod.is_finished()
            || pod.identity.controller().is_some_and(|owner| ["DaemonSet", "Node"].contains(&&*owner.kind))
    };
    let is_cordoned = node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
    is_cordoned && seen.view.pods_on(name).all(|(_, pod)| stays(pod))
}

fn absence_problem(seen: &Observations, name: &str, absence: Absence, since: Timestamp) -> Problem {
    let subject = Subject::machine(name);
    let server = seen.servers.get(name);
    let is_server_up = server.is_some_and(|server| !matches!(server.contact, Contact::Silent(_)));
    let unit = if server.is_some() { "skiff-server" } else { "skiff-agent" };

    match absence {
        Absence::Maintenance => {
            let summary = format!("machine {name} was drained, and is off");
            let next_step = format!("when it is back, run `kubectl uncordon {name}`");
            Problem::new(Kind::MachineLost, subject, Severity::Notice, since, summary, next_step)
        }
        _ if absence == Absence::Disconnected || is_server_up => {
            let summary = format!("node {name} sends no heartbeats, so the state of its pods is unknown");
            let next_step =
                format!("run `skiff status` and `journalctl -u {unit}` on it, and check its disk and network");
            let problem = Problem::new(Kind::NodeNotReady, subject, Severity::Critical, since, summary, next_step);
            Problem { action: failover(seen, name), ..problem }
        }
        _ => {
            let summary = format!("machine {name} is lost");
            let next_step =
                format!("check its power and its network, then run `skiff status` and `journalctl -u {unit}` on it");
            let problem = Problem::new(Kind::MachineLost, subject, Severity::Critical, since, summary, next_step);
            Problem { action: failover(seen, name), ..problem }.with_evidence(["it sends no heartbeats".into()])
        }
    }
}

/// What the leader has done for the pods of a lost node.
fn failover(seen: &Observations, name: &str) -> Option<String> {
    let withdrawn = seen.view.pods_on(name).filter(|(_, pod)| pod.is_suspected && !pod.is_finished());
    let replicas: BTreeSet<_> = withdrawn.map(|(_, pod)| pod.replica_id()).collect();
    if replicas.is_empty() {
        return None;
    }

    let spares = seen.view.pods.values().filter(|pod| pod.spare_for.is_some() && replicas.contains(pod.replica_id()));
    let ready = spares.filter(|pod| skiff_reconcile::serving::serves(&seen.view, pod)).count();
    let withdrawal = format!("took its {} out of service", count(replicas.len(), "pod"));

    // The replacement of a fenced pod is not a spare, so it may serve although the count is 0.
    Some(match ready {
        0 => withdrawal,
        _ => format!("{withdrawal}, and has {} ready elsewhere", count(ready, "replacement")),
    })
}

fn live_node_problems(seen: &Observations, name: &str, node: &Node) -> Vec<Problem> {
    let new = |kind, severity, since, summary: String, next_step: &str| {
        Problem::new(kind, Subject::machine(name), severity, since, summary, next_step)
    };
    let report = seen.nodes.get(name).and_then(|node| node.health.as_deref());
    let ready = condition(node, "Ready");
    let mut problems = Vec::new();

    if ready.is_none_or(|ready| ready.status != "True") {
        let created = node.metadata.creation_timestamp.as_ref().map_or(seen.now, |time| time.0);
        let severity = if seen.now.duration_since(created) < JOIN { Severity::Notice } else { Severity::Critical };
        let began = ready.map_or(created, |ready| since(ready, seen.now));
        let problem =
            new(Kind::NodeNotReady, severity, began, format!("node {name} is not Ready"), "run `skiff status` on it");
        problems.push(problem.with_evidence(ready.and_then(|ready| ready.message.clone())));
    } else if report.is_none() {
        let summary = format!("node {name} does not report its disks, ports and paths");
        let next_step = "wait if its agent has just started; if it runs an older release, run `skiff upgrade`";
        problems.push(new(Kind::NotObserved, Severity::Unknown, seen.now, summary, next_step));
    }

    let has_ingresses = seen.view.served_ingresses().next().is_some() && !ingress::ports(node).is_empty();
    if let Some(ingress) =
        condition(node, ingress::READY).filter(|condition| condition.status == "False" && has_ingresses)
    {
        let summary = format!("node {name} serves no Ingress, because it cannot open the ports");
        let next_step = "stop the program that has the port, or give the node the label \
                         node-restriction.kubernetes.io/no-ingress";
        let problem = new(Kind::IngressPortTaken, Severity::Warning, since(ingress, seen.now), summary, next_step);
        problems.push(problem.with_evidence(ingress.message.clone()));
    }

    if let Some(faults) = report.map(|report| &report.faults).filter(|faults| !faults.is_empty()) {
        let summary = format!("node {name} reports {}", count(faults.len(), "fault"));
        let problem = new(Kind::HostFault, Severity::Critical, seen.now, summary, "run `skiff status` on it");
        problems.push(with_connection_hog(seen, name, problem.with_evidence(faults.iter().cloned())));
    }

    problems.extend(report.and_then(|report| firewall_problem(name, &report.bypassed_denials, seen.now)));

    // Anyone on the node's network can cause it, so it sends no alert.
    if let Some(report) = report.filter(|report| !report.outsiders.is_empty()) {
        let sources: Vec<_> = report.outsiders.iter().map(ToString::to_string).collect();
        let sources = names(sources.iter().map(String::as_str));
        let summary = format!("node {name} has dropped connections from {sources} to pod addresses or cluster IPs");
        let next_step = "if they should reach those, start every node with --pod-network-from, or publish the ports";
        problems.push(new(Kind::OutsiderDropped, Severity::Notice, seen.now, summary, next_step));
    }
    problems
}

/// A full conntrack table is one of the faults.
fn with_connection_hog(seen: &Observations, name: &str, mut problem: Problem) -> Problem {
    let shortage = seen.shortages_of(name).iter().find(|shortage| shortage.lack == Lack::Connections);
    if let Some(Consumer { namespace, pod, used, .. }) = shortage.and_then(|shortage| shortage.consumer.as_ref()) {
        problem.redacted_evidence = Some(format!("{}; {}", problem.evidence.join("; "), REDACTED));
        problem.evidence.insert(0, format!("pod {namespace}/{pod} has {used} connections in the conntrack table"));
    }
    problem
}

fn firewall_problem(name: &str, denials: &[BypassedDenial], now: Timestamp) -> Option<Problem> {
    if denials.is_empty() {
        return None;
    }

    let ports = names(denials.iter().map(|denial| denial.port.as_str()).collect::<BTreeSet<_>>());
    let firewalls = names(denials.iter().map(|denial| denial.firewall.as_str()).collect::<BTreeSet<_>>());
    let summary = format!("node {name} publishes {ports} in spite of a firewall rule of {firewalls}");
    let next_step = "deny by port, address or interface alone, move the rule to a prerouting chain \
                     (`iptables -t raw`), or stop publishing the port";

    let evidence = denials.iter().map(|BypassedDenial { chain, condition, .. }| {
        format!("Skiff cannot evaluate a rule in the chain {chain} ({condition})")
    });
    let problem =
        Problem::new(Kind::FirewallBypassed, Subject::machine(name), Severity::Warning, now, summary, next_step);
    Some(problem.with_evidence(evidence.collect::<BTreeSet<_>>()))
}
