//! The data directory: file access, checksummed records, the write-ahead log and the directory lock.

pub mod background;
pub mod dir_lock;
pub mod files;
pub mod log;
pub mod record;
