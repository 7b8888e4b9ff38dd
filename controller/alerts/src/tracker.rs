//! Follows the open incidents through a server's reports, and queues their messages in the ledger.

use crate::hold::Ages;
use crate::ledger::{Ending, Incident, Ledger};
use crate::opening::{self, MEMBERS_MAX, RECURRENCE_WINDOW, STORM_CAUSES};
use crate::topic::{self, Fault, Topic, Unsettled};
use skiff_health::{Report, Severity};
use skiff_routes::alerts::{Message, Status};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A longer time between reports is a pause of this process, in which it observed nothing.
const STEP_MAX: Duration = Duration::from_secs(10);
/// A server that has just started does not know all problems yet, so it ends no incident.
const WARM_UP: Duration = Duration::from_secs(30);
/// How long an incident must stay away to be over, by its recurrence. A flapping fault ends up as one open incident.
const QUIET: [Duration; 4] =
    [Duration::from_secs(20), Duration::from_secs(40), Duration::from_secs(5 * 60), Duration::from_secs(30 * 60)];
/// How long consequences continue an incident whose cause is gone, and how long a healed one stays part of it.
const LINGER: Duration = Duration::from_secs(90);

/// What one server remembers between reports. Nothing of it is stored.
#[derive(Default)]
pub struct Tracker {
    last_report: Option<Duration>,
    observed: Duration,
    ages: Ages,
    /// How long each member of an open incident has been seen healthy, by this server as the sender.
    healthy: BTreeMap<Topic, Duration>,
}

impl Tracker {
    /// Takes a report on a server that does not send. `now` is a monotonic time.
    pub fn observe(&mut self, report: &Report, now: Duration) {
        self.advance(&topic::faults(report), now);
        self.healthy.clear();
    }

    /// Takes a report on the server that sends, and queues the messages that are due for `receivers`.
    pub fn decide(&mut self, report: &Report, now: Duration, ledger: &mut Ledger, receivers: &BTreeSet<String>) {
        let faults = topic::faults(report);
        let step = self.advance(&faults, now);
        let can_end = report.has_quorum && self.observed >= WARM_UP;

        let mut unsettled = Unsettled::new(report, &faults);
        unsettled.trust_heartbeats(ledger.incidents.values().flat_map(|incident| &incident.message.problems));

        let members: BTreeSet<_> =
            ledger.incidents.values().flat_map(|incident| incident.members.keys().cloned()).collect();
        let observed = ledger.incidents.values().filter(|incident| can_end && unsettled.is_observed(&incident.scope));
        let healthy = observed.flat_map(|incident| incident.members.keys()).filter(|topic| !unsettled.contains(topic));
        let lasted = |topic: &Topic| self.healthy.get(topic).map_or(Duration::ZERO, |lasted| *lasted + step);
        self.healthy = healthy.map(|topic| (topic.clone(), lasted(topic))).collect();

        for (key, mut incident) in std::mem::take(&mut ledger.incidents) {
            let mut covered: Vec<_> = faults.iter().filter(|fault| self.covers(&incident, fault)).collect();
            opening::sort(&mut covered);

            if self.is_over(&incident) {
                end(ledger, report, incident, covered.len());
                continue;
            }

            incident.is_storm &= !can_end || covered.len() >= STORM_CAUSES / 2;
            self.update_members(&mut incident, &covered, &members);
            self.update_receivers(ledger, report, &mut incident, &covered, receivers);
            ledger.incidents.insert(key, incident);
        }

        let is_new = |fault: &&Fault<'_>| !ledger.incidents.values().any(|incident| self.covers(incident, fault));
        let new: Vec<_> = faults.iter().filter(is_new).collect();
        opening::open(ledger, report, &self.ages, &new, receivers);
    }

    fn advance(&mut self, faults: &[Fault<'_>], now: Duration) -> Duration {
        let step = self.last_report.replace(now).map_or(Duration::ZERO, |last| now.saturating_sub(last).min(STEP_MAX));

        self.observed += step;
        self.ages.advance(faults, step);
        step
    }

    fn covers(&self, incident: &Incident, fault: &Fault<'_>) -> bool {
        if incident.is_storm {
            return fault.root_subject.namespace == incident.scope;
        }

        let is_consequence = fault.root != fault.topic && incident.members.contains_key(&fault.root);
        if is_consequence || incident.cause.as_ref() == Some(&fault.root) {
            return true;
        }

        // A member that turns critical for a reason of its own is news.
        let known = incident.members.get(&fault.topic);
        known.is_some_and(|known| *known == Severity::Critical || !self.ages.of(fault).is_due_as_critical())
    }

    fn is_healthy_for(&self, topic: &Topic, time: Duration) -> bool {
        self.healthy.get(topic).is_some_and(|lasted| *lasted >= time)
    }

    fn is_over(&self, incident: &Incident) -> bool {
        let quiet = quiet_time(incident);
        let is_cause_gone = incident.cause.as_ref().is_some_and(|cause| self.is_healthy_for(cause, quiet.max(LINGER)));

        is_cause_gone || (!incident.is_storm && incident.members.keys().all(|topic| self.is_healthy_for(topic, quiet)))
    }

    /// `taken` has the members of all incidents. A fault stays with the incident that first named it.
    fn update_members(&self, incident: &mut Incident, covered: &[&Fault<'_>], taken: &BTreeSet<Topic>) {
        if incident.is_storm {
            return;
        }

        let linger = quiet_time(incident).max(LINGER);
        incident.members.retain(|topic, _| !self.is_healthy_for(topic, linger));

        for fault in covered {
            let has_space = incident.members.len() < MEMBERS_MAX;
            match incident.members.get_mut(&fault.topic) {
                Some(known) if fault.root != fault.topic => *known = fault.problem.severity.max(*known),
                None if has_space && !taken.contains(&fault.topic) => {
                    incident.members.insert(fault.topic.clone(), fault.problem.severity);
                }
                _ => {}
            }
        }
    }

    /// Announces a worsening to all receivers, and an open incident to the receivers that were added since.
    fn update_receivers(
        &self,
        ledger: &mut Ledger,
        report: &Report,
        incident: &mut Incident,
        covered: &[&Fault<'_>],
        receivers: &BTreeSet<String>,
    ) {
        let is_critical = covered.iter().any(|fault| self.ages.of(fault).is_due_as_critical());
        let is_worse = is_critical && incident.message.severity == Severity::Warning;
        let uninformed = if is_worse { receivers.clone() } else { receivers - &incident.receivers };
        if uninformed.is_empty() || covered.is_empty() {
            return;
        }

        let mut message = restamp(&incident.message, report);
        message.set_problems(covered.iter().map(|fault| fault.problem));
        if is_worse {
            message.severity = Severity::Critical;
        }

        ledger.enqueue(Message { is_worse, ..message.clone() }, &uninformed);
        incident.message = message;
        incident.receivers.extend(uninformed);
    }
}

fn quiet_time(incident: &Incident) -> Duration {
    QUIET[incident.recurrence.min(QUIET.len() - 1)]
}

fn restamp(message: &Message, report: &Report) -> Message {
    Message { server: report.server.clone(), has_quorum: report.has_quorum, time: report.now, ..message.clone() }
}

fn end(ledger: &mut Ledger, report: &Report, incident: Incident, remaining: usize) {
    let message = Message { status: Status::Resolved, remaining, ..restamp(&incident.message, report) };
    ledger.enqueue(message, &incident.receivers);

    let ending = Ending { time: report.now, recurrence: incident.recurrence };
    ledger.endings.retain(|_, ending| report.now.duration_since(ending.time).abs() < RECURRENCE_WINDOW);
    ledger.endings.insert(opening::ending_key(incident.cause.as_ref(), &incident.scope), ending);
}

#[cfg(test)]
mod tests;
