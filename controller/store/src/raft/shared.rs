//! What the threads of a replica and the handles on it share.

use super::pending::Pending;
use super::replica::{Input, Progress};
use crate::clock::Clock;
use crate::command::Proposal;
use crate::disk::files::Disk;
use crate::error::Error;
use crate::lock::lock;
use crate::machine::Machine;
use crate::serving::hub::Hub;
use crate::serving::lessor::Lessor;
use crate::sizes::Sizes;
use crate::snapshots::incoming::Incoming;
use crate::snapshots::outgoing::Sending;
use crate::types::*;
use raft::eraftpb::Message;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard};
use tokio::sync::{Notify, oneshot, watch};

/// Numbers of reads that are the driver's own, for its lease.
pub const LEASE_READ: u64 = 1 << 63;
/// The lease of a member that has nobody to lose its office to.
pub const FOREVER: u64 = u64::MAX;

/// Where messages to other members go. Never blocks; a message that cannot go is dropped (Raft sends it again).
pub trait Outbox: Send + Sync + 'static {
    fn send(&self, message: Message);
}

/// What goes into the raft thread.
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
    /// The same index, to be looked at without a lock.
    pub applied_index: AtomicU64,
    pub committed_index: AtomicU64,
    /// Until when (by `clock`, in nanoseconds) reads may be answered from the state as it is; 0 = they may not.
    pub lease_until: AtomicU64,
    /// The last compaction that has given back its memory.
    pub swept: watch::Sender<Revision>,
    pub lessor: Mutex<Lessor>,
    /// Leases may have become due sooner than was thought.
    pub lessor_changed: Notify,
    /// Why the replica stopped, once it has.
    pub failure: watch::Sender<Option<String>>,
    pub failed: AtomicBool,
    /// Commands of this process that wait for their outcome.
    pub pending: Mutex<Pending>,
    /// Something in `pending` has to be sent (again).
    pub pending_changed: Notify,
    pub reads: Mutex<HashMap<u64, oneshot::Sender<u64>>>,
    /// The last number that was used in `reads`.
    pub read_numbers: AtomicU64,
    pub origin: u64,
    /// The disk had no room for the next piece of the log when that was last tried.
    pub disk_full: AtomicBool,
    /// How much is done at a time.
    pub sizes: Sizes,
    /// Snapshots that come from another member, and those that go to one.
    pub incoming: Mutex<Incoming>,
    pub sending: Sending,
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
    /// The state machine, to look at.
    pub fn look(&self) -> RwLockReadGuard<'_, Machine> {
        self.machine.read().unwrap_or_else(|e| e.into_inner())
    }

    /// Stops the replica: everyone who waits is told, and the member goes silent, as a dead one would.
    pub fn fail(&self, why: String) {
        tracing::error!(member = format_args!("{:x}", self.id), "the store's replica stopped: {why}");
        self.failed.store(true, Ordering::Release);
        self.lease_until.store(0, Ordering::Release);
        self.failure.send_replace(Some(why.clone()));
        let _ = self.inbox.send(Wake::Stop);
        lock(&self.pending).fail_all(&Error::Failed(why));
        lock(&self.reads).clear();
        self.hub.close();
    }

    /// Notes whether the disk has room for the log, and says so when that changes.
    pub fn note_room(&self, full: bool) {
        if self.disk_full.swap(full, Ordering::AcqRel) == full {
            return;
        }
        let member = format_args!("{:x}", self.id);
        match full {
            true => tracing::error!(
                member,
                "the disk of the store's log is full: new values are refused while this member leads, and what the log still has room for goes on. Make room: nothing else need be done"
            ),
            false => tracing::info!(member, "the disk of the store's log has room again"),
        }
    }

    pub fn input(&self, input: Input) {
        let _ = self.inbox.send(Wake::Input(input));
    }

    /// Whether everything up to `index` is in the state that reads look at.
    pub fn has_applied(&self, index: u64) -> bool {
        self.applied_index.load(Ordering::Acquire) >= index || bug!("read_index_before_apply")
    }

    /// What the numbers of a process that drew this begin at. Members send their questions to the leader, which tells them apart by
    /// nothing else: an answer to another's would release one that nobody has confirmed.
    pub fn first_read(drawn: u64) -> u64 {
        if bug!("read_numbers_are_not_unique") { 0 } else { (drawn & !LEASE_READ) >> 1 }
    }

    /// A number for a question to Raft.
    pub fn next_read(&self) -> u64 {
        self.read_numbers.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Whether this member may answer reads from its state as it is, now.
    pub fn has_lease(&self) -> bool {
        match self.lease_until.load(Ordering::Acquire) {
            0 => false,
            FOREVER => true,
            until => self.clock.now_ns() < until,
        }
    }
}
