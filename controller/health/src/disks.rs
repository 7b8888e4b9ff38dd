//! Problems of disks and volumes: full, filling, or not completing writes.

use crate::findings::{Findings, REDACTED};
use crate::machines::condition;
use crate::observations::Observations;
use skiff_health::disk::{DiskFault, DiskHealth, Space};
use skiff_health::shortage::{Consumer, Lack, NodeShortage};
use skiff_health::text::{duration, names};
use skiff_health::usage::{Content, DiskConsumer};
use skiff_health::{Kind, Problem, Severity, Subject, SubjectKind};
use skiff_storage::status::size;
use skiff_view::Key;

const WARNING_PERCENT: u64 = 90;
const CRITICAL_PERCENT: u64 = 98;
const LIMIT_FILES: &str = "find the files that this pod writes outside its volumes, and limit them with a `tmpfs` that \
                           has a size, or with `resources.limits.ephemeral-storage`";

struct Shortage {
    /// Otherwise it will be.
    is_full: bool,
    severity: Severity,
    /// The end of a sentence, such as "is 95 % full".
    state: String,
}

fn shortage(space: &Space) -> Option<Shortage> {
    let percent = space.used_percent();
    let full = if space.is_short_of_inodes() {
        format!("has used {percent} % of its inodes")
    } else {
        format!("is {percent} % full")
    };

    let is_full = percent >= WARNING_PERCENT;
    let state = if is_full { full } else { format!("will be full in about {}", duration(space.full_in_seconds?)) };
    let severity = if percent >= CRITICAL_PERCENT { Severity::Critical } else { Severity::Warning };
    Some(Shortage { is_full, severity, state })
}

fn usage(space: &Space) -> String {
    format!("{} are used, and {} are free", size(space.used_bytes), size(space.free_bytes))
}

pub(crate) fn evaluate(seen: &Observations, findings: &mut Findings<'_>) {
    let of_servers = seen.server_reports().map(|(name, health)| (name, &health.disks));
    for (name, disks) in seen.node_reports().map(|(name, health)| (name, &health.disks)).chain(of_servers) {
        for disk in disks {
            let problems = [fault_problem(seen, name, disk), space_problem(seen, name, disk)];
            for problem in problems.into_iter().flatten() {
                findings.add(problem);
            }
        }
    }

    for (key, _) in seen.view.nodes.iter() {
        if let Some(problem) = eviction_problem(seen, &key.name).or_else(|| pressure_problem(seen, &key.name)) {
            findings.add(problem);
        }
    }
    check_volumes(seen, findings);
}

/// A server with a full disk fetches no images, which needs no alert of its own.
pub(crate) fn subordinate(mut problem: Problem, findings: &Findings<'_>) -> Problem {
    let is_full = |other: &Problem| {
        other.kind == Kind::DiskFull && other.subject == problem.subject && other.severity.needs_a_person()
    };
    if problem.kind == Kind::ImagesMissing && findings.problems.iter().any(is_full) {
        problem.severity = Severity::Notice;
        problem.next_step = "free space on its disk".into();
    }
    problem
}

fn fault_problem(seen: &Observations, name: &str, disk: &DiskHealth) -> Option<Problem> {
    let state = match disk.fault? {
        DiskFault::Stalled => "completes no writes",
        DiskFault::Slow => "is busy, but completes only a few writes",
        DiskFault::ReadOnly => "has become read-only",
        DiskFault::Failing => "returns errors",
    };
    let summary = format!("the disk of {} on {name} {state}", disk.path.display());
    let next_step = format!("read `dmesg` on {name}, and check the disk and what else uses it");
    Some(Problem::new(Kind::DiskStalled, Subject::machine(name), Severity::Critical, seen.now, summary, next_step))
}

fn has_pressure(seen: &Observations, name: &str) -> bool {
    let node = seen.view.nodes.get(&Key::new("", name));
    node.and_then(|node| condition(node, "DiskPressure")).is_some_and(|pressure| pressure.status == "True")
}

fn space_problem(seen: &Observations, name: &str, disk: &DiskHealth) -> Option<Problem> {
    let Shortage { is_full, severity, state } = shortage(&disk.space)?;
    let kind = if is_full { Kind::DiskFull } else { Kind::DiskFilling };
    let summary = format!("the disk of {} on {name} {state}", disk.path.display());
    let grower = disk.consumer.as_ref().filter(|consumer| consumer.grown_bytes > 0);
    let next_step = match grower.map(|consumer| consumer.item.content) {
        Some(Content::Volume | Content::Folder) => format!(
            "delete files in it, also with `skiff compose run` while its service is stopped, or enlarge the disk; \
             `skiff usage {name}` shows what else uses the disk"
        ),
        Some(Content::Pod) => LIMIT_FILES.into(),
        _ => format!("free space on {name}, or enlarge the disk; `skiff usage {name}` shows what uses it"),
    };
    let mut problem = Problem::new(kind, Subject::machine(name), severity, seen.now, summary, next_step);

    if is_full && has_pressure(seen, name) {
        problem.severity = Severity::Critical;
        problem.action =
            Some("removes unused images, evicts pods whose own files fill it, and prefers other nodes".into());
    }

    if disk.consumer.as_ref().is_some_and(|consumer| !consumer.stopped.is_empty()) {
        problem.severity = Severity::Critical;
        problem.action =
            Some("has stopped the pods whose volumes have grown, and starts them when the disk has room".into());
    }
    // No survey counts the files of an evicted pod, which fill the disk until they are deleted.
    let evicted = eviction(seen, name).filter(|_| grower.is_none());
    let evicted = evicted.map(|(_, Consumer { namespace, pod, .. })| {
        format!("pod {namespace}/{pod} was evicted because of its files outside volumes")
    });

    let mut evidence: Vec<_> = evicted.into_iter().chain(disk.consumer.as_ref().map(blame)).collect();
    if !evidence.is_empty() {
        problem.redacted_evidence = Some(format!("{}; {REDACTED}", usage(&disk.space)));
    }
    evidence.push(usage(&disk.space));
    Some(problem.with_evidence(evidence))
}

fn blame(DiskConsumer { item, grown_bytes, stopped }: &DiskConsumer) -> String {
    let mut line = match grown_bytes {
        0 => format!("no volume or pod was seen to grow; the largest item is the {item}, with {}", size(item.bytes)),
        grown => format!("the {item} has grown by {} to {}", size(*grown), size(item.bytes)),
    };
    if !stopped.is_empty() {
        line += &format!("; stopped: {}", names(stopped.iter().map(String::as_str)));
    }
    line
}

/// A node's recent eviction for disk space, and the pod that caused it.
fn eviction<'s>(seen: &'s Observations, name: &str) -> Option<(&'s NodeShortage, &'s Consumer)> {
    let shortage = seen.shortages_of(name).iter().find(|shortage| shortage.lack == Lack::DiskSpace)?;
    Some((shortage, shortage.consumer.as_ref().filter(|consumer| !consumer.pod.is_empty())?))
}

/// An eviction frees the disk at once, and the pod's replacement would fill it again unnoticed.
fn eviction_problem(seen: &Observations, name: &str) -> Option<Problem> {
    let (shortage, Consumer { namespace, pod, .. }) = eviction(seen, name)?;
    let summary = format!("a disk of node {name} has recently been full");

    let mut problem =
        Problem::new(Kind::DiskFull, Subject::machine(name), Severity::Warning, seen.now, summary, LIMIT_FILES);
    problem.action = Some(format!("has evicted {}", skiff_types::plural::count(shortage.stopped.len(), "pod")));
    problem.redacted_evidence = Some(REDACTED.into());
    Some(problem.with_evidence([format!("pod {namespace}/{pod} has filled it with files outside volumes")]))
}

/// The condition outlasts the shortage, and an agent may have stricter thresholds. COMPAT(0.3): those agents do not
/// report their disks.
fn pressure_problem(seen: &Observations, name: &str) -> Option<Problem> {
    if !has_pressure(seen, name) {
        return None;
    }

    let subject = Subject::machine(name);
    let summary = format!("node {name} has had too little disk space, and new pods avoid it");
    let next_step = "free space on it; this ends once its free space has stayed above the eviction threshold";
    let is_observed = seen.nodes.get(name).is_some_and(|node| node.health.is_some());
    let began = seen.view.nodes.get(&Key::new("", name)).and_then(|node| condition(node, "DiskPressure"));
    let began = began.and_then(|pressure| pressure.last_transition_time.as_ref()).map_or(seen.now, |time| time.0);

    let severity = if is_observed { Severity::Notice } else { Severity::Critical };
    Some(Problem::new(Kind::DiskFull, subject, severity, began, summary, next_step))
}

fn check_volumes(seen: &Observations, findings: &mut Findings<'_>) {
    for (node, report) in seen.node_reports() {
        for volume in &report.volumes {
            let Some(Shortage { is_full, severity, state }) = shortage(&volume.space) else { continue };
            let claim = Key::new(&volume.namespace, &volume.claim);
            // A node speaks only for its own volumes.
            if !seen.view.pods_with_claim(&claim).any(|(_, pod)| pod.node.as_deref() == Some(node)) {
                continue;
            }

            let kind = if is_full { Kind::VolumeFull } else { Kind::VolumeFilling };
            let subject = Subject::new(SubjectKind::Volume, &claim.namespace, &claim.name);
            let next_step = "delete files in it, or raise spec.resources.requests.storage of the claim";
            let problem = Problem::new(kind, subject, severity, seen.now, format!("volume {claim} {state}"), next_step);
            findings.add(problem.with_evidence([usage(&volume.space)]));
        }
    }
}
