//! The storage lease, which keeps a pod with replicated volumes running while the leader's lease is not renewed.
//!
//! Each node has a record with an epoch and a count of renewals. While the leader's lease is valid, the node notes the
//! epoch and its pods, none of which has been moved then. It may extend their leases for as long as the epoch stays the
//! same. The leader moves them only after the epoch has been raised, which needs a full lease period without a renewal.

use crate::records::{Record, Records};
use anyhow::Result;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use skiff_failover::fencing::{LAPSED_MS, LEASE_MS};
use skiff_types::bug;
use std::collections::BTreeMap;

/// A monotonic clock in milliseconds. Readings of different machines are never compared.
pub trait Clock: Fn() -> u64 + Send + Sync {}

impl<F: Fn() -> u64 + Send + Sync> Clock for F {}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Lease {
    epoch: u64,
    renewals: u64,
}

async fn load(ceph: &impl Records, node: &str) -> Result<Record<Lease>> {
    Record::load(ceph, format!("skiff.lease.{node}")).await
}

pub async fn epoch(ceph: &impl Records, node: &str) -> Result<u64> {
    Ok(load(ceph, node).await?.value.epoch)
}

/// Returns the new deadline of the pods that were noted in `epoch`, or `None` if that was revoked.
pub async fn renew(ceph: &impl Records, node: &str, epoch: u64, clock: impl Clock) -> Result<Option<u64>> {
    let mut record = load(ceph, node).await?;
    if record.value.epoch != epoch && !bug!("revoked_lease_renewed") {
        return Ok(None);
    }

    let sent_ms = clock();
    record.value.renewals += 1;
    record.store(ceph).await?;

    Ok(Some(if bug!("lease_counts_from_the_response") { clock() } else { sent_ms } + LEASE_MS))
}

/// Ends the renewals of a node that still reaches Ceph. Its pods run until the last of them has expired, so only
/// [`Observer::revoke`] allows them to move.
pub async fn withdraw(ceph: &impl Records, node: &str) -> Result<()> {
    let mut record = load(ceph, node).await?;
    record.value.epoch += 1;
    record.store(ceph).await
}

/// Tracks how long each node has not renewed. Storage machines do so all the time, so that the wait for a lost node's
/// storage lease runs alongside that for the leader's.
#[derive(Default)]
pub struct Observer {
    /// By node.
    seen: Mutex<BTreeMap<String, Sighting>>,
}

/// A count of renewals, and when it was first read.
#[derive(Clone, Copy)]
struct Sighting {
    renewals: u64,
    since_ms: u64,
}

impl Sighting {
    /// Any other count restarts the wait.
    fn followed_by(self, next: Sighting) -> Sighting {
        if next.renewals == self.renewals { self } else { next }
    }

    fn has_lapsed(self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.since_ms) >= LAPSED_MS
    }
}

impl Observer {
    pub async fn observe(&self, ceph: &impl Records, node: &str, clock: impl Clock) -> Result<()> {
        let record = load(ceph, node).await?;
        self.note(node, record.value.renewals, clock());
        Ok(())
    }

    /// Returns true if the node's storage lease has expired and cannot be renewed.
    pub async fn revoke(&self, ceph: &impl Records, node: &str, clock: impl Clock) -> Result<bool> {
        let mut record = load(ceph, node).await?;
        let now_ms = clock();
        let sighting = self.note(node, record.value.renewals, now_ms);
        if !sighting.has_lapsed(now_ms) && !bug!("revoked_without_waiting") {
            return Ok(false);
        }

        record.value.epoch += 1;
        record.store(ceph).await?;
        Ok(true)
    }

    fn note(&self, node: &str, renewals: u64, now_ms: u64) -> Sighting {
        let latest = Sighting { renewals, since_ms: now_ms };
        let mut seen = self.seen.lock();
        let sighting = seen.entry(node.to_owned()).or_insert(latest);
        *sighting = sighting.followed_by(latest);
        *sighting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_lapses_after_a_full_period_without_a_renewal() {
        /// A node, its count of renewals, and the time.
        type Reading = (&'static str, u64, u64);

        let cases: [(&[Reading], bool, &str); 6] = [
            (&[("a", 3, 5 * LAPSED_MS)], false, "the wait starts with the first reading"),
            (&[("a", 3, 0), ("a", 3, LAPSED_MS - 1)], false, "the period is not over"),
            (&[("a", 3, 0), ("a", 3, 1), ("a", 3, LAPSED_MS)], true, "a reading does not restart the wait"),
            (&[("a", 3, 0), ("a", 4, 1), ("a", 4, LAPSED_MS)], false, "a renewal restarts the wait"),
            (&[("a", 3, 0), ("a", 0, LAPSED_MS)], false, "so does a lower count"),
            (&[("a", 3, 0), ("b", 3, LAPSED_MS)], false, "each node has its own wait"),
        ];

        for (readings, expected, why) in cases {
            let observer = Observer::default();
            let mut has_lapsed = false;
            for &(node, renewals, now_ms) in readings {
                has_lapsed = observer.note(node, renewals, now_ms).has_lapsed(now_ms);
            }
            assert_eq!(has_lapsed, expected, "{why}");
        }
    }
}
