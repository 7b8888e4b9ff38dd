//! The formats in which a directory tree travels and is backed up. The crate touches no file, so a workstation on any
//! system can turn a backup into the stream that a node unpacks.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod archive;
pub mod entry;
pub mod limits;
pub mod mode;
pub mod packer;
pub mod stream;
