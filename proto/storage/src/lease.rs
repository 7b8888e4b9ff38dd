//! The storage lease, which keeps a pod with replicated volumes running while the leader's lease is not renewed.
//!
//! Each node has a record with an epoch and a count of renewals. While the leader's lease is valid, the node notes the
//! epoch and its pods, none of which has been moved then. It may extend their leases for as long as the epoch stays the
//! same. The leader moves them only after the epoch has been raised, which needs a full lease period without a renewal.

use crate::records::{Record, Records};
use anyhow::Result;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use skiff_types::bug;
use skiff_types::fencing::{LAPSED_MS, LEASE_MS};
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

/// Tracks how long each node has not renewed. Storage machines do so all the time, so that the wait for a lost node's
/// storage lease runs alongside that for the leader's.
#[derive(Default)]
pub struct Observer {
    /// By node: a count of renewals, and when it was first read.
    seen: Mutex<BTreeMap<String, (u64, u64)>>,
}

impl Observer {
    pub async fn observe(&self, ceph: &impl Records, node: &str, clock: impl Clock) -> Result<()> {
        let record = load(ceph, node).await?;
        self.unchanged_ms(node, record.value.renewals, clock());
        Ok(())
    }

    /// Returns true if the node's storage lease has expired and cannot be renewed.
    pub async fn revoke(&self, ceph: &impl Records, node: &str, clock: impl Clock) -> Result<bool> {
        let mut record = load(ceph, node).await?;
        if self.unchanged_ms(node, record.value.renewals, clock()) < LAPSED_MS && !bug!("revoked_without_waiting") {
            return Ok(false);
        }

        record.value.epoch += 1;
        record.store(ceph).await?;
        Ok(true)
    }

    fn unchanged_ms(&self, node: &str, renewals: u64, now_ms: u64) -> u64 {
        let mut seen = self.seen.lock();
        let first = seen.entry(node.to_owned()).or_insert((renewals, now_ms));
        if first.0 != renewals {
            *first = (renewals, now_ms);
        }
        now_ms.saturating_sub(first.1)
    }
}
