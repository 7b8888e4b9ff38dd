//! The problems of a node whose memory, CPUs, disk time or processes are used up, each with the pod that caused it.

use crate::findings::{Findings, REDACTED, ago};
use crate::machines::{Absent, condition};
use crate::observations::Observations;
use jiff::Timestamp;
use skiff_health::shortage::{Consumer, Lack, NodeShortage};
use skiff_health::text::names;
use skiff_health::{Kind, Problem, Severity, Subject};
use skiff_storage::status::size;
use skiff_view::{Key, Pod};
use std::time::Duration;

/// A condition arrives before the report that explains it. The first alert waits for that report.
const REPORT_WAIT: Duration = Duration::from_secs(15);
/// A shorter saturation is ordinary work. One that lasts is a notice, and later a warning.
const SATURATION_NOTICE: Duration = Duration::from_secs(30);
const SATURATION_WARNING: Duration = Duration::from_secs(90);
pub(crate) fn evaluate(seen: &Observations, absent: &Absent<'_>, findings: &mut Findings<'_>) {
    for (key, node) in seen.view.nodes.iter().filter(|(key, _)| !absent.contains_key(key.name.as_str())) {
        let name = key.name.as_str();
        let report = seen.nodes.get(name).and_then(|node| node.health.as_deref());

        for (lack, kind) in [(Lack::Memory, "MemoryPressure"), (Lack::Pids, "PIDPressure")] {
            let pressure = condition(node, kind).filter(|pressure| pressure.status == "True");
            let changed_at = pressure.map(|pressure| pressure.last_transition_time.as_ref());
            let changed_at = changed_at.map(|time| time.map_or(seen.now, |time| time.0));

            let shortage = report.and_then(|report| report.shortages.iter().find(|shortage| shortage.lack == lack));
            let began_at = shortage.map(|shortage| ago(seen.now, Duration::from_secs(shortage.seconds)));
            let Some(since) = began_at.or(changed_at) else { continue };

            let mut problem = problem(name, lack, since, pressure.is_some(), shortage);
            if shortage.is_none() && since > ago(seen.now, REPORT_WAIT) {
                problem.severity = Severity::Notice;
            }
            findings.add(problem);
        }

        for problem in seen.shortages_of(name).iter().filter_map(|shortage| hog_problem(seen, name, shortage)) {
            findings.add(problem);
        }
    }
}

/// Whether a shortage of its node explains why a pod does not serve: it was stopped, or it runs but is starved.
pub(crate) fn has_hit(seen: &Observations, pod: &Pod) -> bool {
    let Some(node) = pod.node.as_deref() else { return false };
    let name = pod.identity.key.to_string();

    let is_hit = |shortage: &NodeShortage| match shortage.lack {
        Lack::Cpu | Lack::DiskTime => pod.trouble.is_none() && pod.was_ready && is_lasting(shortage),
        Lack::PodPids => shortage.consumer.as_ref().is_some_and(|hog| format!("{}/{}", hog.namespace, hog.pod) == name),
        _ => shortage.stopped.contains(&name),
    };
    seen.shortages_of(node).iter().any(is_hit)
}

fn is_lasting(shortage: &NodeShortage) -> bool {
    shortage.seconds >= SATURATION_NOTICE.as_secs()
}

/// The problem of a resource that has no condition in Kubernetes, and for which the node stops nothing.
fn hog_problem(seen: &Observations, node: &str, shortage: &NodeShortage) -> Option<Problem> {
    let Consumer { namespace, pod, used, .. } = shortage.consumer.as_ref()?;
    let hog = seen.view.pods.get(&Key::new(namespace, pod))?;
    let (kind, summary, usage, next_step) = match shortage.lack {
        Lack::Cpu if is_lasting(shortage) => (
            Kind::CpuSaturated,
            format!("the CPUs of node {node} are saturated"),
            format!("uses {:.2} cores", *used as f64 / 1000.0),
            "look for a busy loop or a flood of logs in that pod, limit it with `cpus` in a Compose file or \
             `resources.limits.cpu`, or add a machine",
        ),
        Lack::DiskTime if is_lasting(shortage) => (
            Kind::DiskBusy,
            format!("a disk of node {node} is saturated"),
            format!("reads and writes {} a second, including its log", size(*used)),
            "no setting limits a pod's disk time, so make that pod write less, or move it to another machine",
        ),
        Lack::PodPids => (
            Kind::ProcessLimit,
            format!("a pod on node {node} has run out of processes"),
            format!("has reached its limit of {used} processes and threads"),
            "look for a leak in that pod; `init: true` in a Compose file reaps exited processes, and \
             --pod-pids-limit sets the limit",
        ),
        _ => return None,
    };

    // A build or a job is expected to use what it can get, and to end.
    let duration = Duration::from_secs(shortage.seconds);
    let is_service = hog.identity.controller().is_some_and(|owner| &*owner.kind != "Job");
    let needs_a_person = kind == Kind::ProcessLimit || is_service && duration >= SATURATION_WARNING;
    let severity = if needs_a_person { Severity::Warning } else { Severity::Notice };

    let mut problem = Problem::new(kind, Subject::machine(node), severity, ago(seen.now, duration), summary, next_step);
    problem.redacted_evidence = Some(REDACTED.into());
    Some(problem.with_evidence([format!("pod {namespace}/{pod} {usage}")]))
}

fn problem(node: &str, lack: Lack, since: Timestamp, is_current: bool, shortage: Option<&NodeShortage>) -> Problem {
    let (resource, limit) = match lack {
        Lack::Memory => ("memory", "`mem_limit` in a Compose file, or `resources.limits.memory`"),
        _ => ("process IDs", "a lower --pod-pids-limit"),
    };
    let summary = format!("node {node} {} short of {resource}", if is_current { "is" } else { "has recently been" });

    let Some(shortage) = shortage.filter(|shortage| shortage.consumer.is_some()) else {
        let next_step = "find the largest pods with `kubectl top pods -A`, and give them limits or add a machine";
        return Problem::new(Kind::NodePressure, Subject::machine(node), Severity::Warning, since, summary, next_step);
    };

    let is_only_large = shortage.consumer.as_ref().is_some_and(|consumer| consumer.used > 0 && consumer.grown == 0);
    let next_step = if is_only_large && lack == Lack::Memory {
        format!("no pod has grown recently, so check what else runs on {node}, or move a service to another machine")
    } else {
        format!("look for a leak in that pod, limit it with {limit}, or add a machine")
    };
    let mut problem =
        Problem::new(Kind::NodePressure, Subject::machine(node), Severity::Warning, since, summary, next_step);
    problem.action = (!shortage.stopped.is_empty()).then(|| "has stopped processes to end the shortage".into());
    problem.redacted_evidence = Some(REDACTED.into());
    problem.with_evidence(evidence(shortage))
}

fn evidence(NodeShortage { lack, consumer, stopped, .. }: &NodeShortage) -> Vec<String> {
    let Some(Consumer { namespace, pod, used, grown }) = consumer else { return Vec::new() };
    let cause = format!("{namespace}/{pod}");
    let amount = |amount: u64| if *lack == Lack::Memory { size(amount) } else { format!("{amount} processes") };

    let mut line = match (*used, *grown) {
        (0, _) => format!("pod {cause} has most likely caused it"),
        (used, 0) => format!("the largest pod is {cause}, with {}", amount(used)),
        (used, grown) => format!("pod {cause} has grown by {} to {}", amount(grown), amount(used)),
    };
    if stopped.contains(&cause) {
        line += ", and was killed";
    }

    let victims: Vec<_> = stopped.iter().filter(|victim| **victim != cause).map(String::as_str).collect();
    let victims = (!victims.is_empty()).then(|| format!("the shortage has also hit {}", names(victims)));
    [line].into_iter().chain(victims).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn victims_are_listed_below_the_cause() {
        for (used, grown, stopped, expected) in [
            (600, 0, &[][..], &["the largest pod is shop/web, with 600 MiB"][..]),
            (600, 500, &["shop/web"], &["pod shop/web has grown by 500 MiB to 600 MiB, and was killed"]),
            (
                0,
                0,
                &["blog/db", "shop/web"],
                &["pod shop/web has most likely caused it, and was killed", "the shortage has also hit blog/db"],
            ),
        ] {
            let consumer =
                Consumer { namespace: "shop".into(), pod: "web".into(), used: used << 20, grown: grown << 20 };
            let stopped = stopped.iter().map(ToString::to_string).collect();
            let shortage = NodeShortage { lack: Lack::Memory, seconds: 5, consumer: Some(consumer), stopped };

            assert_eq!(evidence(&shortage), expected);
        }
    }
}
