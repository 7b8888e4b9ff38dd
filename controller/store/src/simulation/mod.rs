//! What a simulator of whole groups needs of the store's inside (feature `simulation`): its parts, a say in what is random, the turns of
//! background work, and the planted bugs.
//!
//! A simulation runs on one thread, and so does everything here: each thread has its own.

mod applied;
mod turns;

pub use crate::clock::Clock;
pub use crate::command::{Command, Kind, Proposal, decode_batch};
pub use crate::config::{Group, read_identity, write_identity};
pub use crate::disk::files::{Disk, MemoryDisk};
pub use crate::disk::log::Log;
pub use crate::disk::record::{Next, next as next_record};
pub use crate::kv::Kv;
pub use crate::kv::sweep::Hasher;
pub use crate::lock::lock;
pub use crate::machine::Machine;
pub use crate::raft::apply::{Applier, ToApply};
pub use crate::raft::driver::{LEASE, Queues, RaftThread, Round, assemble};
pub use crate::raft::pending::Pending;
pub use crate::raft::raftlog::RaftLog;
pub use crate::raft::replica::{
    Authority, Commands, Committed, Input, Persist, Replica, Timing, change_of, is_snapshot,
};
pub use crate::raft::shared::{Counters, Outbox, Shared, Wake};
pub use crate::serving::hub::Hub;
pub use crate::serving::lessor::Lessor;
pub use crate::sizes::Sizes;
pub use crate::snapshots::incoming::{Begun, Identity, Incoming, Offer, Refused, check_part};
pub use crate::snapshots::outgoing::{Sending, read_chunk};
pub(crate) use applied::note_applied;
pub use applied::{Applied, take_applied};
pub mod snapshots {
    //! Snapshot files, as members write and read them.
    pub use crate::snapshots::file::*;
    pub use crate::snapshots::incoming::sweep_unfinished;
    pub use crate::snapshots::outgoing::tidy;
}
pub use crate::raft::writer::{DiskWriter, LOOK_EVERY, ToDisk};
pub use crate::types::*;
pub(crate) use turns::postpone;
pub use turns::{Lots, is_planted, is_running, plant, take_postponed};

/// This thread runs a simulation from now on, with this seed.
pub fn begin(seed: u64) {
    turns::begin(seed);
    take_applied();
}
