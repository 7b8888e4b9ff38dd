//! The replicated key-value store: etcd v3's data model over Raft, with watch.
//!
//! ```text
//!   Store (handle)  -- commands -->  replica (Raft, a function)  -- committed entries -->  machine (kv, members)
//!     pending                          |  ^                                                  |
//!                                  transport, log, snapshot                                 hub (watches), lessor
//! ```
//!
//! The modules are layers, and each imports only those below it:
//!
//! | Module | Contents |
//! |---|---|
//! | `start` | member startup |
//! | `group` | membership changes and the leader's background tasks |
//! | `serving` | the in-process handle, and the gRPC service for the other members |
//! | `config`, `offline` | a member's identity, and tools for the data of a stopped member |
//! | `peers` | the transport to the other members |
//! | `raft` | the replica, which runs consensus, and the threads that persist and apply its log |
//! | `trust` | mutual TLS, and which key belongs to which member |
//! | `snapshots` | snapshot files and their transfer between members |
//! | `disk` | the data directory: files, records and the write-ahead log |
//! | `machine`, `kv` | the deterministic state machine, and the watches and lease timers that follow it |
//! | `command`, `types`, `error` | log entries, requests and responses |
//!
//! The core logic (state machine, replica, retries, lease expiry) is synchronous and takes the time as an argument, if
//! at all. I/O is in thin layers: threads (`raft`), gRPC (`peers`) and tasks (`group`). The store is independent of
//! Kubernetes and HTTP.
//!
//! # Invariants
//!
//! - An acknowledged write is on the disks of a majority, so it survives the loss of any minority.
//! - A retried command is applied once. Otherwise a retry after a leader change would fail its own compare-and-swap.
//! - The state machine has no clock and no randomness, so that all members compute the same state. A lease therefore
//!   expires only through a log entry. Renewals are not logged, so a new leader restarts every lease's time.
//! - A member serves reads locally only while no other member can be the leader: as the only voter, or for 350 ms after
//!   it sent heartbeats that a majority acknowledged. A deposed leader would otherwise serve stale data.
//! - Members exchange addresses under their keys, without a quorum, because the log cannot advance once a majority has
//!   moved.
//! - A follower responds to heartbeats during a sync, so that a slow disk does not cost the leader its lease. Votes and
//!   acknowledgements of entries wait for the disk, because a crash must not undo them.
//! - A full disk pauses the member, because members store the same data and often fill up together. Any other disk
//!   error stops it, because the state of the disk is then unknown.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

#[cfg(simulation)]
mod sim_control;
mod trust;
#[macro_use]
mod bugs;

mod clock;
mod command;
mod config;
mod disk;
mod error;
mod group;
mod injected;
mod kv;
mod machine;
mod offline;
mod peers;
mod raft;
mod serving;
#[cfg(simulation)]
#[doc(hidden)]
pub mod simulation;
mod sizes;
mod snapshots;
mod start;
mod types;

pub use config::{Config, Limits, Peer, has_data, lock_out_old_releases};
pub use error::{Error, Failure, MemberCode, UnknownKey, WatchError};
pub use group::membership::MemberChange;
pub use group::purge::PurgeError;
pub use machine::hub::{CatchUp, Feed, FeedBatch, PublishedEvents, RangeToken, Watcher};
pub use offline::{
    Recovery, Reservation, RestoreOptions, SnapshotStatus, VerifyReport, recover, recover_at, reserve, restore,
    restore_alone, snapshot_status, verify,
};
pub use raft::write_timer::WriteLatency;
pub use serving::store::Store;
pub use trust::tls::{PeerPem, PeerTls};
pub use types::memo::Memo;
pub use types::*;

/// An id for a new member.
pub fn new_id() -> MemberId {
    rand::random_range(1..MemberId::MAX)
}
