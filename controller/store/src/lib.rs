//! The replicated key-value store: etcd v3's data model over Raft, with watch.
//!
//! ```text
//!   Store (handle)  -- commands -->  replica (Raft, a function)  -- committed entries -->  machine (kv, members)
//!     pending                          |  ^                                                  |
//!                                  transport, log, snapshot                                 hub (watches), lessor
//! ```
//!
//! The rooms:
//!
//! | | |
//! |---|---|
//! | `kv`, `machine`, `command` | the state: what an entry of the log changes, without clock or chance |
//! | `raft` | the replica, which decides what is agreed on, and the threads that write and apply it |
//! | `disk` | the data directory: the log, records, faults |
//! | `snapshots` | the whole state as a file, and on its way to another member |
//! | `peers` | what members say to each other, and who may speak as one |
//! | `group` | changes of members, and what a leader does by itself |
//! | `serving` | what the rest of the process asks: the handle, watches, leases |
//! | `start`, `config`, `offline` | a member that begins, and the data of one that does not run |
//!
//! What decides is synchronous and takes the time as an argument if at all: `kv` and `machine` apply, `raft::replica` replicates, `raft::pending` says
//! what to send again, `serving::lessor` which leases are due. What acts is thin: threads (`raft::driver`, `writer`, `apply`), gRPC (`peers`), tasks
//! (`group`). The store knows nothing of Kubernetes or HTTP.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

#[macro_use]
mod bugs;

mod clock;
mod command;
mod config;
mod disk;
mod error;
mod group;
mod kv;
mod lock;
mod machine;
mod offline;
mod peers;
mod raft;
mod serving;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod simulation;
mod sizes;
mod snapshots;
mod start;
mod types;

pub use config::{Config, Limits, Peer, has_data, lock_out_old_releases};
pub use error::{Error, MemberCode, UnknownKey, WatchError};
pub use group::membership::MemberChange;
pub use offline::{Recovery, Report, RestoreOptions, SnapshotStatus, recover, restore, snapshot_status, verify};
pub use peers::tls::{PeerPem, PeerTls};
pub use serving::hub::{CatchUp, Feed, FeedBatch, Published, Token, Watcher};
pub use serving::memo::Memo;
pub use serving::store::Store;
pub use types::*;

/// An id for a new member.
pub fn new_id() -> MemberId {
    rand::random_range(1..MemberId::MAX)
}
