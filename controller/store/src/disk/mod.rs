//! The data directory: files that tear and fill up, records in them, the log, and whose it is.

pub mod background;
pub mod claim;
pub mod files;
pub mod log;
pub mod record;
