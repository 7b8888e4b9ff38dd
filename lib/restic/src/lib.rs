//! Saves directory trees in repositories of restic's format, and reads them back. The `restic` program reads them too.
//!
//! `rustic_core` does the chunking, encryption, indexing and pruning. The files come from a [`skiff_tree::Pass`], and
//! the repository's own files go to a [`Storage`], which may be on another machine (see [`remote`]). A repository has
//! one writer at a time, and takes no locks. All functions block.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]
#![cfg_attr(not(feature = "write"), allow(dead_code, reason = "reading shares its modules with saving"))]

mod backend;
mod keys;
mod nodes;
mod read;
mod rebuilt;
#[cfg(feature = "write")]
pub mod remote;
mod repository;
#[cfg(feature = "write")]
mod save;
mod storage;

pub use keys::Password;
pub use repository::Repository;
#[cfg(feature = "write")]
pub use save::{INCONSISTENT, SaveOptions, Saved};
pub use storage::{CONFIG, INDEX, KEYS, PACKS, SNAPSHOTS, Storage, WHOLE_FILE, is_id};

#[cfg(feature = "write")]
#[cfg(test)]
mod tests;
