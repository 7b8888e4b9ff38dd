//! Cluster-wide settings: the server flags whose values live in the store.
//!
//! A server starts with its local copy of them and with the flags that changed since its last start. Once its API is
//! ready, which shows that the new values work, it writes them to the store. The other servers report the difference
//! and apply it when they restart.

pub(crate) mod decide;
mod in_use;
pub(crate) mod local;
pub(crate) mod sync;

pub use crate::config::flags::{Flags, SETTINGS, Setting, Values};
