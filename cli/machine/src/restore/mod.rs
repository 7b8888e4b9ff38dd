//! Restores a backup into this machine's data directory.

pub mod data_dir;
pub mod folders;
pub mod selection;
pub mod unpack;
