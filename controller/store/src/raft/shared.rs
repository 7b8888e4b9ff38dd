//! State shared between a Raft replica's threads and the `Store` handles that clients call.

use super::pending::PendingProposals;
use super::replica::{Input, Progress};
use crate::clock::Clock;
use crate::command::Proposal;
use crate::disk::files::Disk;
use crate::error::Error;
use crate::error::Failure;
use crate::machine::Machine;
use crate::machine::hub::Hub;
use crate::machine::lessor::Lessor;
use crate::sizes::Sizes;
use crate::snapshots::incoming::SnapshotReceiver;
use crate::snapshots::outgoing::SnapshotSender;
use crate::types::*;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use raft::eraftpb::Message;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use tokio::sync::{Notify, oneshot, watch};

/// Flag that marks the driver's own read numbers, used for lease renewal.
pub const LEASE_READ: u64 = 1 << 63;
/// The read lease of a sole voter, which never expires.
pub const FOREVER: u64 = u64::MAX;

/// Sends messages to other members. Never blocks; an undeliverable message is dropped, and Raft resends it.
pub trait Outbox: Send + Sync + 'static {
    fn send(&self, message: Message);
}

/// A message to the raft thread.
pub enum Wake {
    Input(Input),
    Propose(Arc<Proposal>),
    Progress(oneshot::Sender<Vec<Progress>>),
    Stop,
}

/// State that the threads and the handles share.
pub struct Shared {
    pub id: MemberId,
    pub cluster_id: u64,
    pub machine: RwLock<Machine>,
    pub hub: Hub,
    pub disk: Arc<dyn Disk>,
    pub clock: Arc<dyn Clock>,
    pub inbox: Sender<Wake>,
    pub leadership: watch::Sender<Leadership>,
    /// (index, revision) applied here.
    pub applied: watch::Sender<(u64, Revision)>,
    /// The same index, readable without a lock.
    pub applied_index: AtomicU64,
    pub committed_index: AtomicU64,
    /// Expiry of the read lease (by `clock`, in nanoseconds), until which reads are served locally; 0 for none.
    pub lease_until: AtomicU64,
    /// The last compaction whose memory has been freed.
    pub swept: watch::Sender<Revision>,
    pub lessor: Mutex<Lessor>,
    /// A lease may now expire earlier than expected.
    pub lessor_changed: Notify,
    /// Why the replica stopped, once it has.
    pub failure: watch::Sender<Option<Failure>>,
    pub failed: AtomicBool,
    /// Commands of this process that wait for their outcome.
    pub pending: Mutex<PendingProposals>,
    /// Something in `pending` has to be sent (again).
    pub pending_changed: Notify,
    pub reads: Mutex<HashMap<u64, oneshot::Sender<u64>>>,
    /// The last number that was used in `reads`.
    pub read_numbers: AtomicU64,
    pub origin: u64,
    /// The last attempt to allocate log space failed because the disk is full.
    pub disk_full: AtomicBool,
    pub write_timer: super::write_timer::WriteTimer,
    /// Segment, snapshot and batch sizes.
    pub sizes: Sizes,
    /// Incoming and outgoing snapshot transfers.
    pub incoming: Mutex<SnapshotReceiver>,
    pub sending: SnapshotSender,
    pub counters: Counters,
    /// When the last Raft message came from each member, in milliseconds of `clock`.
    pub last_heard_ms: Mutex<HashMap<MemberId, u64>>,
}

#[derive(Default)]
pub struct Counters {
    pub proposals: AtomicU64,
    pub syncs: AtomicU64,
    pub entries: AtomicU64,
    pub elections: AtomicU64,
    pub snapshots_sent: AtomicU64,
    pub snapshots_broken: AtomicU64,
    pub snapshot_sent_bytes: AtomicU64,
    pub snapshot_resumed_bytes: AtomicU64,
    pub snapshot_received_bytes: AtomicU64,
}

impl Shared {
    /// Locks the state machine for reading.
    pub fn read_machine(&self) -> RwLockReadGuard<'_, Machine> {
        self.machine.read()
    }

    /// The error of a request to a replica that has failed.
    pub fn failure_error(&self) -> Error {
        Error::Failed(self.failure.borrow().as_ref().map(Failure::to_string).unwrap_or_default())
    }

    /// Stops the replica and fails all waiting requests. To its peers the member appears dead.
    pub fn fail(&self, reason: Failure) {
        tracing::error!(member = format_args!("{:x}", self.id), "the store's replica stopped: {reason}");
        self.failed.store(true, Ordering::Release);
        self.lease_until.store(0, Ordering::Release);
        self.failure.send_replace(Some(reason.clone()));
        let _ = self.inbox.send(Wake::Stop);
        self.pending.lock().fail_all(&Error::Failed(reason.to_string()));
        self.reads.lock().clear();
        self.hub.close();
    }

    /// Records whether the log's disk is full, and logs changes.
    pub fn set_disk_full(&self, is_full: bool) {
        let was_full = self.disk_full.swap(is_full, Ordering::AcqRel);
        if was_full == is_full {
            return;
        }

        let member = format_args!("{:x}", self.id);
        if is_full {
            tracing::error!(
                member,
                "the disk of the store's log is full: new values are rejected while this member leads, and other writes continue while the log has space. Free disk space; no other action is needed"
            );
        } else {
            tracing::info!(member, "the disk of the store's log has free space again");
        }
    }

    pub fn input(&self, input: Input) {
        let _ = self.inbox.send(Wake::Input(input));
    }

    /// Whether everything up to `index` is visible to reads.
    pub fn has_applied(&self, index: u64) -> bool {
        self.applied_index.load(Ordering::Acquire) >= index || bug!("read_index_before_apply")
    }

    /// The first read number for a process with this random value. The leader distinguishes members' ReadIndex requests
    /// only by number, so a collision would release an unconfirmed read.
    pub fn first_read(random: u64) -> u64 {
        if bug!("read_numbers_are_not_unique") { 0 } else { (random & !LEASE_READ) >> 1 }
    }

    /// The next number for a ReadIndex request.
    pub fn next_read(&self) -> u64 {
        self.read_numbers.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Whether this member currently holds a read lease.
    pub fn has_lease(&self) -> bool {
        match self.lease_until.load(Ordering::Acquire) {
            0 => false,
            FOREVER => true,
            until => self.clock.now_ns() < until,
        }
    }
}
