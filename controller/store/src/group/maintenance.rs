//! Periodic tasks of the Raft leader: lease expiry, automatic compaction, quota alarms, and leadership transfer when
//! its disk is full.

use crate::command::CommandKind;
use crate::config::Limits;
use crate::error::Error;
use crate::raft::replica::{Progress, most_up_to_date};
use crate::serving::store::Store;
use crate::types::*;
use anyhow::Context as _;
use skiff_daemon::polling::next_round;
use skiff_daemon::tasks::{self, TaskResult};
use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

const COMPACT_EVERY: Duration = Duration::from_secs(5);
/// The longest time between compactions by age, each of which is a write.
const SAMPLE_EVERY_MS: u64 = 60_000;
/// Attempts of a deletion that races with other writers raising the space alarm again.
const DELETION_ATTEMPTS: usize = 16;
/// Maximum lease revocations proposed at once.
const REVOKE_BATCH_MAX: usize = 256;
/// Delay before retrying a failed revocation.
const REVOKE_RETRY_DELAY: Duration = Duration::from_millis(200);
/// How often a leader checks whether its disk is full.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Backoff before a leader with a full disk retries the transfer after all candidates failed; doubles each round.
const TRANSFER_BACKOFF: Duration = Duration::from_secs(30);
const TRANSFER_BACKOFF_MAX: Duration = Duration::from_secs(300);
/// Maximum lag in entries of a transfer candidate, which must catch up before it can lead.
const TRANSFEREE_LAG_MAX: u64 = 1000;
/// The space alarm is cleared once usage falls below this percentage of the quota.
const QUOTA_CLEAR_PERCENT: usize = 90;

/// Tracks lease TTLs while this member leads, and proposes revoking expired leases.
pub async fn expire_leases(store: Store) -> TaskResult {
    let shared = store.shared().clone();
    let mut leadership = store.leadership();
    loop {
        let current = leadership.borrow_and_update().clone();
        let lessor_term = shared.lessor.lock().term();
        if !current.is_leader() {
            shared.lessor.lock().stop();
            leadership.changed().await?;
            continue;
        }

        if lessor_term != Some(current.term) {
            // Applies the grants of earlier leaders first.
            store.barrier().await.context("catching up with the log")?;
            if store.term() != current.term {
                continue;
            }
            let machine = shared.read_machine();
            shared.lessor.lock().lead(current.term, machine.kv.leases(), shared.clock.now_ms());
        }

        let now_ms = shared.clock.now_ms();
        let (expired, next_due_ms) = {
            let lessor = shared.lessor.lock();
            (lessor.due(now_ms, REVOKE_BATCH_MAX), lessor.next_due_ms())
        };

        if !expired.is_empty() {
            let revocations: Vec<_> = expired
                .into_iter()
                .map(|id| {
                    let store = store.clone();
                    let term = current.term;
                    tokio::spawn(async move { store.submit(term, CommandKind::LeaseRevoke(id)).await })
                })
                .collect();

            let mut has_failed = false;
            for revocation in revocations {
                match revocation.await? {
                    Ok(_) | Err(Error::LeaseNotFound(_)) => {}
                    Err(error) => {
                        tasks::report_item_error(&format_args!("revoking an expired lease: {error}"));
                        has_failed = true;
                    }
                }
            }
            if has_failed {
                tokio::time::sleep(REVOKE_RETRY_DELAY).await;
            }
            continue;
        }

        let wait = next_due_ms.map_or(Duration::from_secs(60), |deadline_ms| {
            Duration::from_millis(deadline_ms.saturating_sub(now_ms).max(1))
        });
        tokio::select! {
            _ = leadership.changed() => {}
            () = shared.lessor_changed.notified() => {}
            () = tokio::time::sleep(wait) => {}
            // Deadlines count time in suspend and timers do not, so the wait is capped.
            () = next_round(Duration::from_millis(500)) => {}
        }
    }
}

/// Compacts old history, and raises or clears the space alarm according to the quota.
pub async fn compact_and_enforce_quota(store: Store) -> TaskResult {
    let mut samples = RevisionSamples::default();
    loop {
        next_round(COMPACT_EVERY).await;
        if !store.leadership().borrow().is_leader() {
            samples = RevisionSamples::default();
            continue;
        }

        let limits = store.limits();
        let MaintenanceWork { compact_to, is_over_quota, alarms_to_clear } = {
            let machine = store.shared().read_machine();
            let kv = &machine.kv;
            let aged = samples.record(store.shared().clock.now_ms(), kv.revision(), limits.history_age);
            let compact_to = compaction_due(limits, kv.revision(), kv.compacted(), kv.history_size(), aged);

            let quota = limits.quota_bytes;
            let is_over_quota = quota > 0 && kv.size() > quota && !machine.is_full();
            let has_space_again = machine.is_full() && (quota == 0 || kv.size() < quota / 100 * QUOTA_CLEAR_PERCENT);
            let alarms_to_clear = if has_space_again {
                machine.alarms.iter().filter(|alarm| alarm.kind == AlarmKind::NoSpace).copied().collect()
            } else {
                Vec::new()
            };
            MaintenanceWork { compact_to, is_over_quota, alarms_to_clear }
        };

        if let Some(revision) = compact_to {
            // A client may have compacted further meanwhile.
            match store.compact(revision, false).await {
                Ok(()) | Err(Error::Compacted { .. }) => tracing::debug!(revision, "compacted the history"),
                Err(error) => tasks::report_item_error(&format_args!("compacting the history: {error}")),
            }
        }

        if is_over_quota {
            store
                .alarm(Alarm { member: store.id(), kind: AlarmKind::NoSpace }, true)
                .await
                .context("raising the space alarm")?;
        }

        for alarm in alarms_to_clear {
            store.alarm(alarm, false).await.context("clearing the space alarm")?;
        }
    }
}

/// The work that one round of [`compact_and_enforce_quota`] found.
struct MaintenanceWork {
    compact_to: Option<Revision>,
    is_over_quota: bool,
    alarms_to_clear: Vec<Alarm>,
}

/// Transfers leadership while this member's disk is full. A group tolerates one full disk, but a leader with one
/// rejects puts. A voter without space does not take over.
pub async fn transfer_leadership_when_full(store: Store) -> TaskResult {
    let mut candidates = TransferCandidates::default();
    loop {
        next_round(DISK_CHECK_INTERVAL).await;
        let is_full = store.shared().disk_full.load(Ordering::Acquire);
        if !is_full || !store.leadership().borrow().is_leader() {
            candidates = TransferCandidates::default();
            continue;
        }

        let committed = store.shared().committed_index.load(Ordering::Acquire);
        let now_ms = store.shared().clock.now_ms();
        let Some(transferee) = candidates.next(&store.progress().await, store.id(), committed, now_ms) else {
            continue;
        };

        match store.move_leader(transferee).await {
            Ok(()) => {
                tracing::info!("transferred leadership to member {transferee:x} because this member's disk is full")
            }
            Err(error) => {
                tracing::info!(
                    "this member's disk is full, but transferring leadership to {transferee:x} failed: {error}"
                )
            }
        }
    }
}

/// Tracks the voters that a leader with a full disk has tried to transfer to.
#[derive(Default)]
struct TransferCandidates {
    tried: BTreeSet<MemberId>,
    /// When the candidates were exhausted.
    idle_since_ms: Option<u64>,
    /// Completed rounds, for the backoff.
    rounds: u32,
}

impl TransferCandidates {
    /// The next candidate: the untried, nearly up-to-date voter with the longest log.
    fn next(&mut self, group: &[Progress], own_id: MemberId, committed: u64, now_ms: u64) -> Option<MemberId> {
        let wait = TRANSFER_BACKOFF_MAX.min(TRANSFER_BACKOFF * 2u32.saturating_pow(self.rounds));
        if self.idle_since_ms.is_some_and(|since| now_ms.saturating_sub(since) >= wait.as_millis() as u64) {
            *self = TransferCandidates { rounds: self.rounds.saturating_add(1).min(16), ..Default::default() };
        }

        let is_eligible =
            |member: &Progress| member.votes && member.id != own_id && member.matched + TRANSFEREE_LAG_MAX >= committed;
        let transferee = most_up_to_date(group, |member| is_eligible(member) && !self.tried.contains(&member.id));
        match transferee {
            Some(transferee) => {
                self.tried.insert(transferee);
            }
            None => self.idle_since_ms = self.idle_since_ms.or(Some(now_ms)),
        }
        transferee
    }
}

/// Samples of the revision over time.
#[derive(Default)]
struct RevisionSamples {
    samples: VecDeque<(u64, Revision)>,
}

impl RevisionSamples {
    /// Records the current revision, and returns the newest one that is older than `age`.
    fn record(&mut self, now_ms: u64, revision: Revision, age: Option<Duration>) -> Option<Revision> {
        let age_ms = age?.as_millis() as u64;
        if self
            .samples
            .back()
            .is_none_or(|(sampled_ms, _)| now_ms.saturating_sub(*sampled_ms) >= SAMPLE_EVERY_MS.min(age_ms / 5))
        {
            self.samples.push_back((now_ms, revision));
        }

        let mut aged = None;
        while self.samples.front().is_some_and(|(sampled_ms, _)| now_ms.saturating_sub(*sampled_ms) >= age_ms) {
            aged = self.samples.pop_front().map(|(_, revision)| revision);
        }
        aged
    }
}

/// The revision to compact to, if history exceeds the limits.
fn compaction_due(
    limits: Limits,
    revision: Revision,
    compacted: Revision,
    history_bytes: usize,
    by_age: Option<Revision>,
) -> Option<Revision> {
    let is_over_budget = history_bytes > limits.history_bytes;
    let min_retained = if is_over_budget { limits.history_revisions / 10 } else { limits.history_revisions } as u64;

    let retained = revision - compacted;
    let by_count = (retained > min_retained * 2).then(|| revision - min_retained);
    by_count.max(by_age).filter(|target| *target > compacted)
}

impl Store {
    /// How long this member's writes to its log take.
    pub fn write_latency(&self) -> crate::raft::write_timer::WriteLatency {
        self.shared().write_timer.latency()
    }

    /// Why this member rejects new data, if it does.
    pub fn out_of_space_reason(&self) -> Option<&'static str> {
        if self.shared().disk_full.load(Ordering::Acquire) {
            return Some("the store's disk is full: free space on it");
        }

        let machine = self.shared().read_machine();
        let quota = self.limits().quota_bytes;
        let is_over_quota = machine.is_full() || quota > 0 && machine.kv.size() > quota;
        is_over_quota.then_some("the store has reached its quota: delete objects")
    }

    /// Like [`Store::txn`], for the small puts that a deletion needs: a deletion timestamp, the removal of a finalizer.
    /// They are accepted although the disk is full or the quota is reached.
    pub async fn txn_for_deletion(&self, mut txn: Txn) -> Result<TxnResponse, Error> {
        let fence = txn.fence.take().unwrap_or(0);
        for _ in 0..DELETION_ATTEMPTS {
            // Every replica rejects puts while the alarm is raised. The next ordinary put that exceeds the quota raises
            // it again.
            for alarm in self.alarms().into_iter().filter(|alarm| alarm.kind == AlarmKind::NoSpace) {
                self.alarm(alarm, false).await?;
            }
            match self.submit(fence, CommandKind::Txn(txn.clone())).await {
                Err(Error::NoSpace) => {}
                outcome => return outcome,
            }
        }
        Err(Error::NoSpace)
    }

    /// Rejects new values while this member leads and its disk is full. The log's remaining space is reserved for
    /// deletions and compaction.
    pub(crate) fn check_disk(&self) -> Result<(), Error> {
        let is_full = self.shared().disk_full.load(Ordering::Acquire);
        if is_full && self.leadership().borrow().is_leader() { Err(Error::NoSpace) } else { Ok(()) }
    }

    /// Rejects a transaction that would exceed the quota, and raises the space alarm for all members. Deletions and
    /// compaction remain possible.
    pub(crate) async fn check_quota(&self, txn: &Txn) -> Result<(), Error> {
        let quota = self.limits().quota_bytes;
        let (size, is_full) = {
            let machine = self.shared().read_machine();
            (machine.kv.size(), machine.is_full())
        };

        if is_full {
            return Err(Error::NoSpace);
        }
        if size + put_bytes(txn) <= quota {
            return Ok(());
        }

        let _ = self.alarm(Alarm { member: self.id(), kind: AlarmKind::NoSpace }, true).await;
        Err(Error::NoSpace)
    }
}

fn put_bytes(txn: &Txn) -> usize {
    let bytes_of = |ops: &[Op]| -> usize {
        let bytes = ops.iter().map(|op| match op {
            Op::Put(put) => put.key.len() + put.value.len(),
            Op::Txn(nested) => put_bytes(nested),
            Op::Range(_) | Op::Delete(_) => 0,
        });
        bytes.sum()
    };
    bytes_of(&txn.success).max(bytes_of(&txn.failure))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_dropped_by_count_bytes_and_age() {
        let limits = Limits { history_revisions: 100, history_bytes: 1000, history_age: None, quota_bytes: 0 };
        let check = |revision, compacted, bytes, aged, expected| {
            assert_eq!(compaction_due(limits, revision, compacted, bytes, aged), expected);
        };

        check(200, 0, 0, None, None);
        check(201, 0, 0, None, Some(101));
        check(150, 0, 1001, None, Some(140));
        check(150, 0, 0, Some(70), Some(70));
        check(150, 70, 0, Some(70), None);
    }

    #[test]
    fn transfers_only_to_caught_up_voters() {
        let member = |id, matched, votes| Progress { id, matched, votes };
        let group = [member(1, 5000, true), member(2, 4900, true), member(3, 5000, true), member(4, 5000, false)];
        let mut candidates = TransferCandidates::default();

        for (committed, now_s, expected) in [
            (5000, 0, Some(3)),
            // The other voter lags too much until it has caught up.
            (5950, 1, None),
            (5000, 2, Some(2)),
            (5000, 3, None),
            // The rounds repeat with growing backoff.
            (5000, 30, None),
            (5000, 31, Some(3)),
            (5000, 32, Some(2)),
            (5000, 33, None),
            (5000, 92, None),
            (5000, 93, Some(3)),
        ] {
            assert_eq!(candidates.next(&group, 1, committed, now_s * 1000), expected, "{committed} {now_s}");
        }
    }

    #[test]
    fn finds_revision_older_than_age() {
        let mut history = RevisionSamples::default();
        let age = Some(Duration::from_secs(10));
        assert_eq!(history.record(0, 5, age), None);
        assert_eq!(history.record(5_000, 9, age), None);
        assert_eq!(history.record(10_000, 20, age), Some(5));
        assert_eq!(history.record(20_000, 30, age), Some(20));
    }

    #[test]
    fn a_steady_writer_causes_one_compaction_a_minute() {
        let mut history = RevisionSamples::default();
        let age = Some(Duration::from_secs(300));
        let due = (0..450).step_by(5).filter_map(|second| history.record(second * 1000, second, age));
        assert_eq!(due.collect::<Vec<_>>(), [0, 60, 120]);
    }
}
