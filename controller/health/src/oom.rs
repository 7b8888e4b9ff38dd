//! The problem of a workload that keeps running out of memory, too rarely to count as a crash loop.

use crate::findings::{Findings, Kills};
use crate::pods::PodRules;
use crate::workloads::Group;
use jiff::{SignedDuration, Timestamp};
use skiff_health::text::duration;
use skiff_health::{Kind, Problem, Severity};
use skiff_view::Pod;

/// Kills that are further apart are unrelated.
const GAP_MAX: SignedDuration = SignedDuration::from_hours(24);

/// The time between two kills. `None` once the pod has run for twice as long, which shows that it has recovered.
fn recent_gap(kills: Kills, now: Timestamp) -> Option<SignedDuration> {
    let gap = kills.last.duration_since(kills.previous?);
    (gap <= GAP_MAX && now.duration_since(kills.last) < gap.saturating_mul(2)).then_some(gap)
}

/// Call it after the workloads' outages, which already name their kills.
pub(crate) fn evaluate(rules: &PodRules<'_>, groups: &[Group<'_>], findings: &mut Findings<'_>) {
    for group in groups {
        let mut repeated = None;
        for pod in group.pods.iter().filter(|pod| rules.is_active(pod)) {
            let Some(kills) = note_kills(pod, findings) else { continue };
            if let Some(gap) = recent_gap(kills, findings.now) {
                repeated = Some((pod, kills.last, gap));
            }
        }

        let subject = &group.subject;
        let Some((pod, last, gap)) = repeated.filter(|_| !findings.is_troubled(subject)) else { continue };

        let summary = format!("{subject} keeps running out of memory");
        let next_step = format!(
            "raise its memory limit, or look for a leak; `skiff history -n {}` shows its memory",
            subject.namespace
        );
        let evidence = format!(
            "pod {} was killed at {last:.0}, {} after the previous kill",
            pod.identity.key.name,
            duration(gap.as_secs().unsigned_abs())
        );
        let problem = Problem::new(Kind::OutOfMemory, subject.clone(), Severity::Warning, last, summary, next_step);
        let cause = rules.shortage(pod, findings);
        findings.add(Problem { cause, ..problem }.with_evidence([evidence]));
    }
}

fn note_kills(pod: &Pod, findings: &mut Findings<'_>) -> Option<Kills> {
    let known = findings.before.oom_kills.get(&pod.identity.uid).copied();
    let kills = match (known, pod.oom_killed_at.as_deref().copied()) {
        (Some(known), Some(last)) if last > known.last => Kills { previous: Some(known.last), last },
        (Some(known), _) => known,
        (None, last) => Kills { previous: None, last: last? },
    };

    findings.after.oom_kills.insert(pod.identity.uid.clone(), kills);
    Some(kills)
}
