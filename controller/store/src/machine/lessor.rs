//! Lease expiry tracking, in memory and on the leader only.
//!
//! Renewals are not written to the log, so a new leader restarts every lease at its full TTL. A lease may therefore
//! outlive its TTL, but never expires early. An expired lease is proposed for revocation, and exists until that is
//! applied. The time is passed in (see `clock`).

use crate::machine::LeaseEvent;
use crate::types::*;
use std::collections::{BTreeSet, HashMap};

/// The leases' deadlines.
#[derive(Default)]
pub struct Lessor {
    /// The term in which this member tracks leases; 0 if it does not.
    term: Term,
    leases: HashMap<LeaseId, TrackedLease>,
    by_deadline: BTreeSet<(u64, LeaseId)>,
}

struct TrackedLease {
    ttl_s: i64,
    deadline_ms: u64,
}

impl Lessor {
    /// The tracked term; `None` while inactive.
    pub fn term(&self) -> Option<Term> {
        (self.term != 0).then_some(self.term)
    }

    /// Starts tracking, with every lease at its full TTL.
    pub fn lead(&mut self, term: Term, leases: impl Iterator<Item = Lease>, now_ms: u64) {
        self.stop();
        self.term = term;
        let early_ms = if bug!("new_leader_counts_leases_from_before") { 1_500 } else { 0 };
        for lease in leases {
            self.set(lease, now_ms.saturating_sub(early_ms));
        }
    }

    /// Stops tracking.
    pub fn stop(&mut self) {
        *self = Lessor::default();
    }

    /// Handles a granted or revoked lease.
    pub fn on_event(&mut self, event: LeaseEvent, now_ms: u64) {
        match event {
            _ if self.term == 0 => {}
            LeaseEvent::Granted(lease) => self.set(lease, now_ms),
            LeaseEvent::Revoked(id) => self.remove(id),
        }
    }

    fn set(&mut self, lease: Lease, now_ms: u64) {
        self.remove(lease.id);
        let deadline_ms = now_ms.saturating_add((lease.ttl_s.max(0) as u64).saturating_mul(1000));
        self.leases.insert(lease.id, TrackedLease { ttl_s: lease.ttl_s, deadline_ms });
        self.by_deadline.insert((deadline_ms, lease.id));
    }

    fn remove(&mut self, id: LeaseId) {
        if let Some(tracked) = self.leases.remove(&id) {
            self.by_deadline.remove(&(tracked.deadline_ms, id));
        }
    }

    /// Renews a lease. `None` if it does not exist, or has expired and is being revoked.
    pub fn renew(&mut self, id: LeaseId, now_ms: u64) -> Option<LeaseTime> {
        let tracked = self.leases.get(&id).filter(|lease| lease.deadline_ms > now_ms)?;
        let ttl_s = tracked.ttl_s;
        self.set(Lease { id, ttl_s }, now_ms);
        Some(LeaseTime { left_ms: ttl_s.saturating_mul(1000), granted_s: ttl_s })
    }

    /// A lease's remaining time; 0 once expired.
    pub fn time_to_live(&self, id: LeaseId, now_ms: u64) -> Option<LeaseTime> {
        let tracked = self.leases.get(&id)?;
        let left_ms = tracked.deadline_ms.saturating_sub(now_ms).min(i64::MAX as u64) as i64;
        Some(LeaseTime { left_ms, granted_s: tracked.ttl_s })
    }

    /// Up to `max` expired leases, the longest overdue first.
    pub fn due(&self, now_ms: u64, max: usize) -> Vec<LeaseId> {
        self.by_deadline
            .iter()
            .take_while(|(deadline_ms, _)| *deadline_ms <= now_ms)
            .take(max)
            .map(|(_, id)| *id)
            .collect()
    }

    /// When the next lease is due.
    pub fn next_due_ms(&self) -> Option<u64> {
        self.by_deadline.first().map(|(deadline_ms, _)| *deadline_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(id: LeaseId, ttl_s: i64) -> Lease {
        Lease { id, ttl_s }
    }

    #[test]
    fn leases_expire_after_ttl_unless_renewed() {
        let mut lessor = Lessor::default();
        lessor.on_event(LeaseEvent::Granted(lease(1, 5)), 0);
        assert_eq!(lessor.due(u64::MAX, 9), [0; 0], "only the leader expires leases");

        lessor.lead(3, [lease(1, 5), lease(2, 10)].into_iter(), 1_000);
        lessor.on_event(LeaseEvent::Granted(lease(3, 1)), 2_000);
        assert_eq!(lessor.due(2_999, 9), [0; 0]);
        assert_eq!(lessor.due(3_000, 9), [3]);
        assert!(lessor.renew(3, 3_000).is_none(), "too late: its revocation is being proposed");
        assert_eq!(lessor.renew(1, 5_999), Some(LeaseTime { left_ms: 5_000, granted_s: 5 }));
        assert_eq!(lessor.due(10_998, 9), [3]);
        assert_eq!(lessor.due(11_000, 9), [3, 1, 2]);
        assert_eq!(lessor.due(11_000, 2), [3, 1]);

        lessor.on_event(LeaseEvent::Revoked(3), 11_000);
        assert_eq!(lessor.time_to_live(3, 11_000), None);
        assert_eq!(lessor.time_to_live(2, 4_000), Some(LeaseTime { left_ms: 7_000, granted_s: 10 }));
        assert_eq!(lessor.next_due_ms(), Some(10_999));
    }

    #[test]
    fn a_new_leader_gives_every_lease_its_full_time() {
        let mut lessor = Lessor::default();
        lessor.lead(3, [lease(1, 5)].into_iter(), 0);
        lessor.stop();
        lessor.lead(4, [lease(1, 5)].into_iter(), 4_000);

        assert_eq!(lessor.due(8_999, 9), [0; 0]);
        assert_eq!(lessor.due(9_000, 9), [1]);
    }
}
