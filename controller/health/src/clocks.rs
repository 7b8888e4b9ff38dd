//! Finds the machines whose clock differs from that of most others.

use crate::findings::Findings;
use crate::observations::{Contact, Observations};
use jiff::SignedDuration;
use skiff_health::text::duration;
use skiff_health::{Kind, Problem, Severity, Subject};
use std::collections::BTreeMap;

/// More than a report's delay, and less than tokens and certificates tolerate.
const SKEW_MAX: SignedDuration = SignedDuration::from_secs(5);
/// Ceph's leases are wall-clock times.
const STORAGE_SKEW_MAX: SignedDuration = SignedDuration::from_millis(1500);

pub(crate) fn evaluate(seen: &Observations, findings: &mut Findings<'_>) {
    let nodes = seen.nodes.iter().filter(|(_, node)| node.health.is_some());
    let mut offsets: BTreeMap<_, _> = nodes.map(|(name, node)| (name.as_str(), node.clock_offset)).collect();
    for (name, server) in &seen.servers {
        if let Contact::Reports { clock_offset, .. } = server.contact {
            offsets.insert(name, clock_offset);
        }
    }

    let usual = median(offsets.values().copied().collect());
    let storage_machines = seen.view.storage_machines();
    for (name, offset) in &offsets {
        let skew = offset.saturating_sub(usual);
        let limit = if storage_machines.iter().any(|machine| machine == name) { STORAGE_SKEW_MAX } else { SKEW_MAX };
        if skew.unsigned_abs() <= limit.unsigned_abs() {
            continue;
        }

        let direction = if skew.is_positive() { "ahead of" } else { "behind" };
        let others = if offsets.len() > 2 { "the other machines'".into() } else { format!("that of {}", seen.server) };
        let summary =
            format!("the clock of {name} is {} {direction} {others}", duration(skew.unsigned_abs().as_secs()));
        let next_step = "run NTP on all machines; `timedatectl` shows whether a clock is synchronized";
        findings.add(Problem::new(
            Kind::ClockSkew,
            Subject::machine(name),
            Severity::Warning,
            seen.now,
            summary,
            next_step,
        ));
    }
}

/// Of two middle values, the one that is closer to this server's clock.
fn median(mut offsets: Vec<SignedDuration>) -> SignedDuration {
    offsets.sort();
    let middle = [offsets.len().saturating_sub(1) / 2, offsets.len() / 2].map(|index| offsets.get(index).copied());
    middle.into_iter().flatten().min_by_key(|offset| offset.unsigned_abs()).unwrap_or_default()
}
