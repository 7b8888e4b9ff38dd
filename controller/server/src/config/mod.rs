//! What a server starts from: its options, the flags that all servers share, and its data directory.

pub mod files;
pub mod flags;
pub mod options;
pub mod ranges;
