//! The storage layer: keys, stored encoding, encryption at rest, watch-backed indexes and continue tokens.

pub mod claim_times;
pub mod continue_token;
pub mod encode;
pub mod errors;
pub mod feed;
pub mod forms;
pub mod keys;
pub mod kinds;
pub mod objects;
pub mod peek;
pub mod raw;
pub mod read;
pub mod selector;
pub mod watch_cache;
