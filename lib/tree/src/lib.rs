//! Walks, measures, deletes and copies directory trees that a pod or an image controls.
//!
//! [`Walk`], [`usage`] and [`remove_dir_all`] work at any depth. A copy goes to another machine, in passes.
//!
//! A [`Sender`] remembers a hash of every block that it has sent, so each later pass carries only the differences. A
//! pass that runs while nothing writes to the tree makes the copy equal to it: content, owners, modes, modification
//! times, extended attributes, hard links and special files. Blocks of zeros become holes. After each pass the
//! [`Receiver`] reads back what it wrote, and compares its own digest of the tree with the sender's.
//!
//! A backup reads the tree in two [`Pass`]es, the second while its writers are paused. A restore sends a whole tree
//! with [`pack`] and [`unpack`].
//!
//! Neither the tree nor the stream is trusted. Every path is resolved one name at a time, without following links.
//!
//! # Invariants
//!
//! - No walk of a pod's or an image's files recurses, because a tenant can nest directories deeply enough to overflow
//!   the stack. Code on a node uses [`remove_dir_all`] in place of the standard library's, which `tests/tidy` checks.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod apply;
pub mod archive;
mod content;
mod describe;
mod extents;
mod handle;
mod pass;
mod receiver;
mod remove;
mod scan;
mod sender;
mod spool;
mod unpack;
mod usage;
mod walk;

pub use content::{Check, FileReader, ReadEarlier};
pub use handle::Handle;
pub use pass::{Pass, Pause};
pub use receiver::Receiver;
pub use remove::remove_dir_all;
pub use sender::{Sender, WRITE_DURATION_MAX};
pub use skiff_tree_format::entry::{Entry, Extra, Stat, Time};
pub use skiff_tree_format::limits::DEPTH_MAX;
pub use skiff_tree_format::packer::{Packer, pack, piped};
pub use skiff_tree_format::stream::Xattr;
pub use unpack::unpack;
pub use usage::{Usage, usage};
pub use walk::{Step, Walk};

#[cfg(test)]
mod shape_tests;
#[cfg(test)]
mod tests;
