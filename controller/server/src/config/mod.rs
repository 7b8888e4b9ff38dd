//! What a server starts from: its options, the flags that all servers share, and its data directory.

pub mod files;
pub mod flags;
mod migration;
pub mod options;
pub mod ranges;
