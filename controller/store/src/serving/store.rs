//! The store handle: reads, writes and watches on any member, regardless of which one leads.
//!
//! A write goes to the leader and returns once *this* member has applied it, so a later read on the same member sees
//! it. During a leader change the command is resent, and the state machine applies it only once.

use crate::command::{Command, CommandKind, Proposal};
use crate::config::Limits;
use crate::error::Failure;
use crate::error::{Error, WatchError};
use crate::injected;
use crate::kv::sweep::Hasher;
use crate::machine::Machine;
use crate::machine::hub::{CatchUp, Feed, Watcher};
use crate::peers::transport::Transport;
use crate::raft::replica::{Input, Progress, most_up_to_date};
use crate::raft::shared::{Shared, Wake};
use crate::snapshots::file as snapshot;
use crate::trust::keys::KeyBindings;
use crate::types::*;
use bytes::Bytes;
use rand::RngExt as _;
use skiff_daemon::tasks::{TaskResult, Tasks};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

/// Election attempts after a leader's connection closes.
const CAMPAIGN_ATTEMPTS: u64 = 5;
/// Request timeout, after which the outcome is unknown.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const READ_ATTEMPT: Duration = Duration::from_millis(300);
/// Maximum in-flight writes of this process; further ones wait.
const WRITES_MAX: usize = 4096;
/// Maximum reads waiting for a shared ReadIndex request.
const READS_MAX: usize = 4096;
/// The log's limit on a command; servers in front of the store may set a lower one.
const REQUEST_BYTES_MAX: usize = 8 << 20;
/// Attempts, timeout and interval for probing a member whose connection closed.
const DIALS: usize = 8;
const DIAL_TIMEOUT: Duration = Duration::from_millis(200);
const DIAL_INTERVAL: Duration = Duration::from_millis(10);
/// Keys scanned per lock acquisition when hashing the store.
const KEYS_PER_SCAN: usize = 2000;

/// A member of the replicated store. Cheap to clone; the member stops when [`Store::stop`] is called.
#[derive(Clone)]
pub struct Store {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<Shared>,
    transport: Transport,
    limits: Limits,
    sequence: AtomicU64,
    writes: Semaphore,
    reads: mpsc::Sender<oneshot::Sender<Result<u64, Error>>>,
    stopped: watch::Sender<bool>,
    stop_token: CancellationToken,
}

impl Store {
    /// Creates the handle for a running replica.
    pub(crate) fn from_replica(shared: Arc<Shared>, transport: Transport, limits: Limits) -> Store {
        let (reads, read_queue) = mpsc::channel(READS_MAX);
        let stop_token = CancellationToken::new();
        Tasks::until(&stop_token, ()).spawn_once("store-reads", serve_read_index(shared.clone(), read_queue));

        let inner = Inner {
            shared,
            transport,
            limits,
            sequence: AtomicU64::new(0),
            writes: Semaphore::new(WRITES_MAX),
            reads,
            stopped: watch::Sender::new(false),
            stop_token,
        };
        Store { inner: Arc::new(inner) }
    }

    /// Stops this member. A leader first transfers leadership if it can, to avoid an election timeout.
    pub async fn stop(&self) {
        let progress = self.progress().await;
        let is_leader = self.leadership().borrow().is_leader();
        let transferee = most_up_to_date(&progress, |member| member.votes && member.id != self.id());

        if is_leader && let Some(transferee) = transferee {
            self.shared().input(Input::TransferTo(transferee));
            let mut leadership = self.leadership();
            let _ = tokio::time::timeout(Duration::from_secs(2), leadership.wait_for(|state| !state.is_leader())).await;
        }

        self.inner.stop_token.cancel();
        let _ = self.shared().inbox.send(Wake::Stop);
        self.inner.stopped.send_replace(true);
        self.shared().hub.close();
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.inner.shared
    }

    pub(crate) fn transport(&self) -> &Transport {
        &self.inner.transport
    }

    pub(crate) fn limits(&self) -> Limits {
        self.inner.limits
    }

    /// True once [`Store::stop`] was called.
    pub fn stopped(&self) -> watch::Receiver<bool> {
        self.inner.stopped.subscribe()
    }

    /// Cancelled just before the member stops, for the tasks that use it.
    pub fn stop_token(&self) -> &CancellationToken {
        &self.inner.stop_token
    }

    /// This member's id.
    pub fn id(&self) -> MemberId {
        self.shared().id
    }

    pub fn cluster_id(&self) -> u64 {
        self.shared().cluster_id
    }

    /// Checks that a certificate's key hash belongs to a member, as far as this member knows. For groups with
    /// per-member keys ([`PeerTls::with_own_keys`]).
    pub fn check_key(&self, hash: &str) -> Result<(), crate::error::UnknownKey> {
        let machine = self.shared().read_machine();
        KeyBindings { members: &machine.members, removed: &machine.removed_keys }
            .authorize_member(hash)
            .map_err(crate::error::UnknownKey)
    }

    /// The current leader, as known to this member.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared().leadership.subscribe()
    }

    /// The term as this member knows it, without subscribing.
    pub fn term(&self) -> Term {
        self.shared().leadership.borrow().term
    }

    /// Why the replica stopped; None while it runs.
    pub fn failure(&self) -> watch::Receiver<Option<Failure>> {
        self.shared().failure.subscribe()
    }

    /// The revision applied here.
    pub fn revision(&self) -> Revision {
        self.shared().applied.borrow().1
    }

    /// This member's status.
    pub fn status(&self) -> Status {
        let shared = self.shared();
        let machine = shared.read_machine();
        Status {
            leadership: shared.leadership.borrow().clone(),
            committed_index: shared.committed_index.load(Ordering::Acquire),
            applied_index: machine.index,
            revision: machine.kv.revision(),
            compacted: machine.kv.compacted(),
            size_bytes: machine.kv.size(),
            quota_bytes: self.inner.limits.quota_bytes,
            learner: machine.conf_state.learners.contains(&shared.id),
            alarms: machine.alarms.iter().copied().collect(),
        }
    }

    /// Reads keys. Linearizable unless the request sets `serializable`.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        if request.serializable {
            injected::check()?;
            return self.shared().read_machine().kv.range(&request);
        }
        self.linearizable(|machine| machine.kv.range(&request)).await?
    }

    /// The pairs of the given keys, in that order, at `revision` (0 = the latest), from this member's possibly stale
    /// state. Missing keys are omitted.
    ///
    /// # Errors
    /// The revision is compacted, or this member has not reached it.
    pub fn pairs<'k>(
        &self,
        keys: impl IntoIterator<Item = &'k [u8]>,
        revision: Revision,
    ) -> Result<Vec<KeyValue>, Error> {
        self.shared().read_machine().kv.pairs(keys, revision)
    }

    /// Reads the state once it includes every write that any member acknowledged before this call.
    pub(crate) async fn linearizable<T>(&self, read: impl Fn(&Machine) -> T) -> Result<T, Error> {
        injected::check()?;
        let shared = self.shared();

        // Under a read lease, no other member can have acknowledged a write that this one has not seen committed.
        if shared.has_lease() {
            let committed = shared.committed_index.load(Ordering::Acquire);
            self.wait_index(committed).await?;
            let result = read(&shared.read_machine());
            // The lease may have expired during the read.
            if shared.has_lease() {
                return Ok(result);
            }
        }

        let index = self.read_index().await?;
        self.wait_index(index).await?;
        Ok(read(&shared.read_machine()))
    }

    /// Returns once this member has seen every write that was acknowledged before the call.
    pub async fn barrier(&self) -> Result<(), Error> {
        self.linearizable(|_| ()).await
    }

    /// Starts a watch.
    pub async fn watch(&self, request: WatchRequest) -> Result<Watcher, WatchError> {
        if self.shared().failure.borrow().is_some() || *self.inner.stopped.borrow() {
            return Err(WatchError::Stopped);
        }
        let machine = self.shared().read_machine();
        self.shared().hub.register(request, &machine.kv, self.shared().applied.subscribe())
    }

    /// A feed for many watches, which are started with [`Store::catch_up`].
    pub fn feed(&self) -> Result<Feed, WatchError> {
        if self.shared().failure.borrow().is_some() || *self.inner.stopped.borrow() {
            return Err(WatchError::Stopped);
        }
        Ok(self.shared().hub.feed(self.shared().applied.subscribe()))
    }

    /// Up to about `events_max` events of a range from revision `from` on. Once caught up, the range joins the feed.
    pub fn catch_up(
        &self,
        feed: &Feed,
        range: &KeyRange,
        from: Revision,
        events_max: usize,
    ) -> Result<CatchUp, WatchError> {
        feed.catch_up(&self.shared().read_machine().kv, range, from, events_max)
    }

    /// Executes a transaction through the leader. After [`Error::Unknown`] it may or may not have been applied.
    pub async fn txn(&self, mut txn: Txn) -> Result<TxnResponse, Error> {
        if txn.fence.is_none() && txn.is_read_only() {
            return self.linearizable(|machine| machine.kv.read_txn(&txn)).await?;
        }

        let fence = txn.fence.take().unwrap_or(0);
        if txn.may_put() {
            self.check_disk()?;
            if self.inner.limits.quota_bytes > 0 {
                self.check_quota(&txn).await?;
            }
        }
        self.submit(fence, CommandKind::Txn(txn)).await
    }

    /// Drops history before `revision`. With `is_physical`, waits until its memory is free again.
    pub async fn compact(&self, revision: Revision, is_physical: bool) -> Result<(), Error> {
        self.submit(0, CommandKind::Compact(revision)).await?;
        if is_physical {
            let mut swept = self.shared().swept.subscribe();
            let _ = tokio::time::timeout(REQUEST_TIMEOUT, swept.wait_for(|swept_revision| *swept_revision >= revision))
                .await;
        }
        Ok(())
    }

    /// Raises or clears an alarm.
    pub async fn alarm(&self, alarm: Alarm, should_raise: bool) -> Result<(), Error> {
        self.submit(0, CommandKind::Alarm { alarm, raise: should_raise }).await.map(|_| ())
    }

    pub fn alarms(&self) -> Vec<Alarm> {
        self.shared().read_machine().alarms.iter().copied().collect()
    }

    /// Hashes the data readable at `revision` (0 = the latest): (hash, compacted revision, revision). Members with the
    /// same two revisions have the same hash.
    pub async fn hash_kv(&self, revision: Revision) -> Result<(u32, Revision, Revision), Error> {
        let (compacted, hash_revision) = {
            let mut machine = self.shared().machine.write();
            let current = machine.kv.revision();
            if revision > current {
                return Err(Error::Future { requested: revision, current });
            }

            let compacted = machine.kv.compacted();
            let hash_revision = if revision == 0 { current } else { revision };
            if hash_revision < compacted {
                return Err(Error::Compacted { requested: hash_revision, oldest: compacted });
            }

            machine.kv.pin();
            (compacted, hash_revision)
        };

        let shared = self.shared().clone();
        let digest = tokio::task::spawn_blocking(move || {
            let mut hasher = Hasher::new(compacted, hash_revision);
            let mut after: Option<Bytes> = None;
            loop {
                let (pairs, last) = shared.read_machine().kv.chunk_after(after.as_ref(), KEYS_PER_SCAN, hash_revision);
                for pair in pairs.iter() {
                    hasher.feed(pair);
                }
                match last {
                    Some(key) => after = Some(key),
                    None => break hasher.finish(),
                }
            }
        });
        let digest = digest.await;

        self.shared().machine.write().kv.unpin();
        digest.map(|digest| (digest, compacted, hash_revision)).map_err(|error| Error::Failed(error.to_string()))
    }

    /// Returns a snapshot of the current state as `(remaining bytes, chunk)`. It needs no disk space, and is encoded on
    /// the thread that consumes it.
    pub async fn export(&self) -> Result<impl Iterator<Item = (u64, Bytes)> + Send + use<>, Error> {
        let shared = self.shared().clone();
        let export = tokio::task::spawn_blocking(move || {
            let (header, records) = snapshot::capture(&shared.machine, shared.cluster_id);
            crate::offline::chunks(header, records)
        });
        export.await.map_err(|error| Error::Failed(error.to_string()))
    }

    /// Waits until this member has applied `revision`.
    pub async fn wait_for(&self, revision: Revision) -> Result<(), Error> {
        self.wait_applied(|(_, applied)| *applied >= revision).await
    }

    pub(crate) async fn wait_index(&self, index: u64) -> Result<(), Error> {
        if self.shared().has_applied(index) {
            return Ok(());
        }
        self.wait_applied(|(applied, _)| *applied >= index).await
    }

    async fn wait_applied(&self, is_reached: impl FnMut(&(u64, Revision)) -> bool) -> Result<(), Error> {
        let mut applied = self.shared().applied.subscribe();
        match tokio::time::timeout(REQUEST_TIMEOUT, applied.wait_for(is_reached)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Error::Stopped),
            Err(_) => Err(Error::NoLeader),
        }
    }

    /// An index that covers every write acknowledged before this call.
    async fn read_index(&self) -> Result<u64, Error> {
        let (reply, index) = oneshot::channel();
        self.inner.reads.send(reply).await.map_err(|_| Error::Stopped)?;
        index.await.map_err(|_| Error::Stopped)?
    }

    pub(crate) async fn submit(&self, fence: Term, kind: CommandKind) -> Result<TxnResponse, Error> {
        injected::check()?;
        let shared = self.shared();
        if shared.failed.load(Ordering::Acquire) {
            return Err(shared.failure_error());
        }

        let _permit = self.inner.writes.acquire().await.map_err(|_| Error::Stopped)?;
        let sequence = self.inner.sequence.fetch_add(1, Ordering::Relaxed) + 1;
        let proposal = Arc::new(Proposal::new(Command { origin: shared.origin, sequence, fence, kind }));
        let size = proposal.encoded.len();
        if size > REQUEST_BYTES_MAX {
            return Err(Error::TooLarge { size, limit: REQUEST_BYTES_MAX });
        }
        shared.counters.proposals.fetch_add(1, Ordering::Relaxed);

        let (reply, outcome) = oneshot::channel();
        let now = shared.clock.now_ms();
        let deadline = now + REQUEST_TIMEOUT.as_millis() as u64;
        let is_leader = {
            let leadership = shared.leadership.borrow();
            if fence != 0 && leadership.term > fence {
                return Err(Error::Fenced { fence, term: leadership.term });
            }
            leadership.is_leader()
        };

        shared.pending.lock().add(proposal.clone(), reply, now, deadline, is_leader);
        if is_leader {
            let _ = shared.inbox.send(Wake::Propose(proposal));
        } else {
            shared.pending_changed.notify_one();
        }

        // A failing replica drains the pending commands once, so one added after that is failed here.
        if shared.failed.load(Ordering::Acquire) {
            return Err(shared.failure_error());
        }
        outcome.await.unwrap_or(Err(Error::Stopped))
    }

    /// Whether a member is this one, or has sent it a Raft message within `window`. Only a leader hears from all live
    /// members.
    pub fn is_recently_active(&self, member: MemberId, window: Duration) -> bool {
        member == self.id() || self.silence(member).is_some_and(|silence| silence <= window)
    }

    /// The time since a member's last Raft message to this one.
    pub fn silence(&self, member: MemberId) -> Option<Duration> {
        let shared = self.shared();
        let last_ms = shared.last_heard_ms.lock().get(&member).copied();
        last_ms.map(|last_ms| Duration::from_millis(shared.clock.now_ms().saturating_sub(last_ms)))
    }

    pub(crate) async fn progress(&self) -> Vec<Progress> {
        let (reply, progress) = oneshot::channel();
        let _ = self.shared().inbox.send(Wake::Progress(reply));
        progress.await.unwrap_or_default()
    }

    /// Handles a closed peer stream. If that peer was the leader and its port refuses connections, its process is dead,
    /// so members campaign in staggered order. A mere disconnect proves nothing: that leader may still hold a read
    /// lease.
    pub(crate) fn peer_closed(&self, id: MemberId) {
        if *self.inner.stopped.borrow() || self.shared().leadership.borrow().leader != Some(id) {
            return;
        }

        let members = self.members();
        let Some(addr) = self.transport().address_of(id) else { return };
        // Staggered to avoid split votes. If the first lacks entries, the next campaigns soon after.
        let slot =
            members.iter().filter(|member| member.id != id && !member.learner && member.id < self.id()).count() as u64;
        let shared = self.shared().clone();

        tokio::spawn(async move {
            if !is_refused(&addr).await {
                return;
            }
            shared.input(Input::Closed(id));

            // Simultaneous candidates split the vote, so they retry with new jitter rather than wait for the election
            // timeout.
            for round in 0..CAMPAIGN_ATTEMPTS {
                let delay_ms = match round {
                    0 => slot * 40 + rand::rng().random_range(2..12),
                    _ => rand::rng().random_range(65..120),
                };
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                if shared.leadership.borrow().leader.is_some_and(|leader| leader != id) {
                    return;
                }
                shared.input(Input::Campaign);
            }
        });
    }

    /// Prometheus text.
    pub fn metrics(&self) -> String {
        self.gauges() + &self.counters_text()
    }

    /// Gauges of this member's data and role.
    fn gauges(&self) -> String {
        let shared = self.shared();
        let machine = shared.read_machine();
        let leadership = shared.leadership.borrow();

        let mut text = String::new();
        let mut line = |name, help, value| text.push_str(&metric(name, help, value));
        line("skiff_store_revision", "The revision applied here.", machine.kv.revision());
        line(
            "skiff_store_compacted_revision",
            "The revision before which history is compacted.",
            machine.kv.compacted(),
        );
        line("skiff_store_bytes", "Size of the keys and values of all versions, in bytes.", machine.kv.size() as u64);
        let keys = machine.kv.key_count() as u64;
        line("skiff_store_keys", "Number of keys, including deleted ones that are not yet compacted.", keys);
        line("skiff_store_watchers", "Running watches.", shared.hub.watches() as u64);
        line("skiff_store_is_leader", "1 while this member leads.", leadership.is_leader() as u64);
        line("skiff_store_has_leader", "1 while a leader is known.", leadership.leader.is_some() as u64);
        line("skiff_store_alarms", "Active alarms.", machine.alarms.len() as u64);
        line("skiff_store_leases", "Active leases.", machine.kv.leases().count() as u64);
        line("skiff_store_term", "The Raft term.", leadership.term);
        line("skiff_store_applied_index", "The last applied entry.", machine.index);

        text
    }

    /// Counters since the process started.
    fn counters_text(&self) -> String {
        let counters = &self.shared().counters;
        let mut text = String::new();
        let mut line = |name, help, count: &AtomicU64| {
            text.push_str(&metric(name, help, count.load(Ordering::Relaxed)));
        };

        line("skiff_store_proposals_total", "Writes proposed on this member.", &counters.proposals);
        line("skiff_store_syncs_total", "Batches written to disk.", &counters.syncs);
        line("skiff_store_entries_total", "Entries written to disk.", &counters.entries);
        line("skiff_store_elections_won_total", "Times this member became leader.", &counters.elections);
        line(
            "skiff_store_snapshots_sent_total",
            "Snapshots sent completely to other members.",
            &counters.snapshots_sent,
        );
        line(
            "skiff_store_snapshots_broken_total",
            "Failed snapshot transfers to other members; they resume later.",
            &counters.snapshots_broken,
        );
        line(
            "skiff_store_snapshot_sent_bytes_total",
            "Bytes of snapshots sent to other members.",
            &counters.snapshot_sent_bytes,
        );
        line(
            "skiff_store_snapshot_resumed_bytes_total",
            "Bytes of snapshots skipped on resume, because the receiver already had them.",
            &counters.snapshot_resumed_bytes,
        );
        line(
            "skiff_store_snapshot_received_bytes_total",
            "Bytes of snapshots received from other members.",
            &counters.snapshot_received_bytes,
        );

        text
    }
}

/// One metric in Prometheus' text format.
fn metric(name: &str, help: &str, value: u64) -> String {
    skiff_daemon::metrics::single(name, help, value as f64)
}

/// Whether connections to an address are refused. A dying process closes its connections before its listener, so this
/// probes several times.
async fn is_refused(addr: &str) -> bool {
    for _ in 0..DIALS {
        let dial = tokio::time::timeout(DIAL_TIMEOUT, tokio::net::TcpStream::connect(addr)).await;
        if matches!(dial, Ok(Err(e)) if e.kind() == std::io::ErrorKind::ConnectionRefused) {
            return true;
        }
        tokio::time::sleep(DIAL_INTERVAL).await;
    }
    false
}

/// Serves all waiting reads with one ReadIndex round. Raft silently drops the request until a new leader has committed
/// in its term, so it is retried, each time with a new number.
async fn serve_read_index(
    shared: Arc<Shared>,
    mut queue: mpsc::Receiver<oneshot::Sender<Result<u64, Error>>>,
) -> TaskResult {
    while let Some(first) = queue.recv().await {
        let mut waiting = vec![first];
        while let Ok(next) = queue.try_recv() {
            waiting.push(next);
        }

        let deadline = tokio::time::Instant::now() + REQUEST_TIMEOUT;
        let mut leadership = shared.leadership.subscribe();
        let result = loop {
            if shared.failure.borrow().is_some() {
                break Err(Error::Stopped);
            }

            let number = shared.next_read();
            let (reply, index) = oneshot::channel();
            shared.reads.lock().insert(number, reply);
            leadership.borrow_and_update();
            shared.input(Input::ReadIndex(number));

            let attempt = tokio::select! {
                index = index => index.ok(),
                _ = leadership.changed() => None,
                () = tokio::time::sleep(READ_ATTEMPT) => None,
            };
            shared.reads.lock().remove(&number);

            match attempt {
                Some(index) => break Ok(index),
                None if tokio::time::Instant::now() >= deadline => break Err(Error::NoLeader),
                None if leadership.borrow().leader.is_none() => {
                    let _ =
                        tokio::time::timeout(READ_ATTEMPT, leadership.wait_for(|state| state.leader.is_some())).await;
                }
                None => {}
            }
        };

        for waiter in waiting {
            let _ = waiter.send(result.clone());
        }
    }
    Ok(())
}
