//! The ledger: the open incidents, and the messages that receivers have yet to accept.
//!
//! The store holds one ledger. A server changes a copy in its memory, and sends without waiting for the store, which
//! may lack a quorum or a working disk. [`Ledger::rebase`] merges that copy with the stored one, before each write and
//! after each change by another server.

use crate::topic::{self, Topic};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use skiff_health::{Kind, Problem, Severity, Subject, SubjectKind};
use skiff_routes::alerts::{Failure, Message, Status};
use std::collections::{BTreeMap, BTreeSet};

/// Beyond this, an outage of a receiver loses messages: the oldest about a tenant first.
const WAITING_MAX: usize = 100;
/// Delivered messages stay for a while, so that a merge does not take them for new ones.
const DELIVERED_MAX: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Ledger {
    /// The last Raft term whose leader sends alerts. COMPAT(0.3): those leaders send none.
    pub term: u64,
    /// The receivers that have been failing for a while, by name.
    pub failures: BTreeMap<String, Failure>,
    pub(crate) incidents: BTreeMap<String, Incident>,
    /// By message ID, and so in the order of sending.
    pub(crate) outbox: BTreeMap<String, Queued>,
    pub(crate) sequence: u64,
    /// The incidents that ended recently, for damping.
    pub(crate) endings: BTreeMap<String, Ending>,
    /// When each rate limit has its full burst again.
    pub(crate) limits: BTreeMap<String, Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Incident {
    /// `None` in a digest, which joins faults that have no common cause.
    pub cause: Option<Topic>,
    /// The namespace; empty for the cluster's own incidents, and `*` for a digest of several namespaces.
    pub scope: String,
    /// A digest of so many faults that it covers its whole namespace.
    pub is_storm: bool,
    pub members: BTreeMap<Topic, Severity>,
    /// Counts the incidents with this cause that followed each other closely, from 0.
    pub recurrence: usize,
    /// The last message, and the receivers that it was queued for.
    pub message: Message,
    pub receivers: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Queued {
    message: Message,
    waiting: BTreeSet<String>,
    is_accepted: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ending {
    pub time: Timestamp,
    pub recurrence: usize,
}

impl Ledger {
    /// The messages that a receiver has yet to accept, in order.
    pub fn waiting_for(&self, receiver: &str) -> impl Iterator<Item = &Message> {
        self.outbox.values().filter(move |queued| queued.waiting.contains(receiver)).map(|queued| &queued.message)
    }

    /// The last message of each open incident that a receiver knows.
    pub fn firing_for(&self, receiver: &str) -> impl Iterator<Item = &Message> {
        let known = self.incidents.values().filter(move |incident| incident.receivers.contains(receiver));
        known.map(|incident| &incident.message)
    }

    /// Takes a message out of a receiver's queue.
    pub fn dequeue(&mut self, id: &str, receiver: &str) {
        let Some(queued) = self.outbox.get_mut(id) else { return };
        queued.waiting.remove(receiver);
        queued.is_accepted = true;

        if queued.waiting.is_empty() {
            queued.message.problems.clear();
        }
    }

    /// Forgets the receivers that were removed.
    pub fn retain_receivers(&mut self, exists: impl Fn(&String) -> bool) {
        self.failures.retain(|name, _| exists(name));
        for incident in self.incidents.values_mut() {
            incident.receivers.retain(&exists);
        }
        for queued in self.outbox.values_mut() {
            queued.waiting.retain(&exists);
        }
    }

    /// The failing receivers, for the list of problems.
    pub fn problems(&self) -> Vec<Problem> {
        let problem = |(name, failure): (&String, &Failure)| {
            let subject = Subject::new(SubjectKind::Receiver, "", name);
            let summary = format!("Alerts do not reach the receiver {name}");
            let next_step = format!(
                "Run `skiff alerts test {name}`. If its URL has changed, run `skiff alerts rm {name}` and add the new one"
            );

            let problem =
                Problem::new(Kind::AlertsFailing, subject, Severity::Warning, failure.since, summary, next_step);
            let problem = problem.with_evidence([format!("from {}: {}", failure.server, failure.error)]);
            Problem { action: Some("Skiff keeps the messages, and retries".into()), ..problem }
        };
        self.failures.iter().map(problem).collect()
    }

    /// Gives the message its ID, and queues it for the receivers. A receiver gets no message about its own outage.
    pub(crate) fn enqueue(&mut self, mut message: Message, receivers: &BTreeSet<String>) {
        self.sequence += 1;
        message.id = format!("{:010}-{}", self.sequence, message.server);

        let is_subject = |name: &String| message.subject.kind == SubjectKind::Receiver && message.subject.name == *name;
        let waiting = receivers.iter().filter(|name| !is_subject(name)).cloned().collect();
        self.outbox.insert(message.id.clone(), Queued { message, waiting, is_accepted: false });
        self.trim_outbox();
    }

    fn trim_outbox(&mut self) {
        let (delivered, mut waiting): (Vec<_>, Vec<_>) =
            self.outbox.values().partition(|queued| queued.waiting.is_empty());
        waiting.sort_by_key(|queued| queued.message.subject.namespace.is_empty());

        let excess = delivered.iter().rev().skip(DELIVERED_MAX).chain(waiting.iter().rev().skip(WAITING_MAX));
        let ids: Vec<_> = excess.map(|queued| queued.message.id.clone()).collect();
        for id in ids {
            self.outbox.remove(&id);
        }
    }

    /// Applies the changes that this copy has made since `base` to `stored`.
    pub fn rebase(&self, base: &Ledger, stored: &Ledger) -> Ledger {
        let join_incidents = |local: &Incident, stored: &Incident| {
            let worse = if local.message.severity > stored.message.severity { local } else { stored };
            Incident { receivers: &local.receivers | &stored.receivers, ..worse.clone() }
        };
        let join_queued = |local: &Queued, stored: &Queued| Queued {
            waiting: &local.waiting & &stored.waiting,
            is_accepted: local.is_accepted || stored.is_accepted,
            ..local.clone()
        };

        Ledger {
            term: if self.term == base.term { stored.term } else { self.term },
            failures: merge(&base.failures, &self.failures, &stored.failures, |_, stored| stored.clone()),
            incidents: merge(&base.incidents, &self.incidents, &stored.incidents, join_incidents),
            outbox: merge(&base.outbox, &self.outbox, &stored.outbox, join_queued),
            sequence: self.sequence.max(stored.sequence),
            endings: merge(&base.endings, &self.endings, &stored.endings, |local, _| local.clone()),
            limits: merge(&base.limits, &self.limits, &stored.limits, |local, stored| *local.max(stored)),
        }
    }

    /// Call it before [`Ledger::rebase`], once `server` has a quorum.
    ///
    /// A server that is cut off cannot tell that from the death of all others, and queues a message about a lost
    /// quorum. If another server has sent alerts meanwhile, this withdraws the messages that no receiver has accepted.
    pub fn withdraw_isolated(&mut self, base: &Ledger, stored: &Ledger, server: &str) {
        let has_other_messages =
            stored.outbox.keys().any(|id| !base.outbox.contains_key(id) && !self.outbox.contains_key(id));
        let is_reported_lost = stored.incidents.contains_key(&topic::availability(&Subject::machine(server)));
        if !has_other_messages && !is_reported_lost {
            return;
        }

        let is_local = |id: &String| !base.outbox.contains_key(id) && !stored.outbox.contains_key(id);
        let is_unsent = |id: &String, queued: &mut Queued| {
            is_local(id) && !queued.message.has_quorum && !queued.is_accepted && queued.message.status == Status::Firing
        };
        let withdrawn: Vec<_> = self.outbox.extract_if(.., is_unsent).collect();

        for (_, Queued { message, .. }) in withdrawn {
            self.failures.clone_from(&base.failures);
            match base.incidents.get(&message.incident) {
                Some(former) => self.incidents.insert(message.incident, former.clone()),
                None => self.incidents.remove(&message.incident),
            };
        }
    }
}

/// A three-way merge. `join` decides where both sides have changed an entry, and a removal wins over a change.
fn merge<V: Clone + PartialEq>(
    base: &BTreeMap<String, V>,
    local: &BTreeMap<String, V>,
    stored: &BTreeMap<String, V>,
    join: impl Fn(&V, &V) -> V,
) -> BTreeMap<String, V> {
    let entry = |key: &String| {
        let value = match (base.get(key), local.get(key), stored.get(key)) {
            (base, local, stored) if local == base => stored.cloned(),
            (base, local, stored) if stored == base => local.cloned(),
            (_, Some(local), Some(stored)) => Some(join(local, stored)),
            _ => None,
        };
        Some((key.clone(), value?))
    };
    local.keys().chain(stored.keys()).filter_map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ledgers_of_earlier_releases_have_their_open_incident() {
        for release in ["0.4.0", "0.5.0"] {
            let path = format!("{}/../../tests/fixtures/{release}/alerts.json", env!("CARGO_MANIFEST_DIR"));
            let ledger: Ledger = skiff_json::from_slice(&std::fs::read(path).unwrap()).unwrap();

            let incident = ledger.incidents.values().find(|incident| incident.scope == "default").unwrap();
            assert_eq!(incident.message.subject.name, "crashing");
            assert_eq!(incident.receivers.len(), 1, "{release}");
        }
    }
}
