//! The logs of several pods and of their earlier runs, as one stream in the order of time.
//!
//! ```text
//! client -- GET /skiff/logs/NAMESPACE?Query --> server -- POST /podLogs (NodeQuery) --> every node
//!        <------------ Records ---------------- merge  <----------- Records -----------
//! ```
//!
//! The API has no object for a deleted pod, so the server queries every node. Nodes select pods and merge their files.
//! The server merges the nodes, and drops the pods whose `pods/log` the requester may not get.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod merge;
mod query;
mod record;
mod tail;

pub use merge::merge;
pub use query::{Follow, Incarnation, NodeQuery, Query};
pub use record::{Event, LINE_BYTES_MAX, Line, Record, Source};
pub use tail::Tail;
