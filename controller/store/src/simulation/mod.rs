//! Hooks for deterministic simulation of Raft groups (dev builds only): store internals, seeded randomness,
//! scheduling of background work, and injected bugs.
//!
//! A simulation runs on one thread, so all state here is thread-local.

pub use crate::clock::Clock;
pub use crate::command::{Command, CommandKind, Proposal, decode_batch};
pub use crate::config::{InitialCluster, read_identity, write_identity};
pub use crate::disk::files::{Disk, MemoryDisk};
pub use crate::disk::log::Log;
pub use crate::disk::record::{ReadResult, next as next_record};
pub use crate::kv::Kv;
pub use crate::kv::sweep::Hasher;
pub use crate::machine::Machine;
pub use crate::machine::hub::Hub;
pub use crate::machine::lessor::Lessor;
pub use crate::raft::applied::{AppliedEntry, take_applied};
pub use crate::raft::apply::{Applier, ApplyTask};
pub use crate::raft::driver::{LEASE, Queues, RaftThread, Round, assemble};
pub use crate::raft::pending::PendingProposals;
pub use crate::raft::raftlog::RaftLog;
pub use crate::raft::replica::{
    Commands, Committed, Input, Persist, ReadAuthority, Replica, Timing, conf_change, is_snapshot,
};
pub use crate::raft::shared::{Counters, Outbox, Shared, Wake};
pub use crate::sizes::Sizes;
pub use crate::snapshots::incoming::{
    ReceiveError, SnapshotId, SnapshotOffer, SnapshotReceiver, TransferStart, check_part,
};
pub use crate::snapshots::outgoing::{SnapshotSender, read_chunk};
pub mod snapshots {
    //! Snapshot files, as members write and read them.
    pub use crate::snapshots::file::*;
    pub use crate::snapshots::incoming::sweep_unfinished;
    pub use crate::snapshots::outgoing::remove_outdated;
}
pub use crate::raft::writer::{DISK_FULL_POLL_INTERVAL, DiskTask, DiskWriter};
pub use crate::sim_control::{SeededTimeouts, is_planted, is_running, plant, take_postponed};
pub use crate::types::*;

/// Starts a simulation on this thread with the given seed.
pub fn begin(seed: u64) {
    crate::sim_control::begin(seed);
    take_applied();
}
