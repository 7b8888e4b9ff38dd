//! Moves of volumes between nodes and classes, and the routes of `skiff volume`.
//!
//! ```text
//!   Copying -> Stopping -> Switched -> (no annotation)
//!      \----------\-----> RollingBack -> RolledBack -> Failed
//! ```

mod api;
mod mover;
pub(crate) mod node;
mod stored;
mod task;

pub(crate) use api::{check_servers, routes};
pub(crate) use task::run;
