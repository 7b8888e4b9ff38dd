//! The fleet service: the control plane's gRPC endpoint for agents. Each node receives its desired state and reports
//! its status over one stream.
//!
//! ```text
//!   view -> publisher (one Interest: what each node needs) -> session -> agent
//!   agent -> session -> NodeApi (the API)       agent -> heartbeats -> liveness, acknowledgements
//!   API server -> calls -> the agent opens a stream back (logs, exec, port-forward)
//! ```
//!
//! Agents send heartbeats to every server and accept calls from all of them, so a new leader already has their history.
//! The state stream goes to one server.
//!
//! # Invariants
//!
//! - Heartbeats are never written to the Raft log, so failure detection never waits for a disk.
//! - A server uses only the protocol capabilities that an agent listed when it registered, so versions can be mixed
//!   during an upgrade.
//! - A session starts only when the server has the node's revision and the objects of every CRD, because a node
//!   deletes whatever its first snapshot lacks.
//! - A node learns of a pod's deletion only after every live node has removed the pod's endpoint, or after 30 s.
//!   Otherwise requests would reach a pod that is already stopping. A pod without a grace period does not wait.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod calls;
mod health;
pub mod heartbeats;
mod indirect_probes;
mod interest;
mod node_api;
pub mod peers;
mod publisher;
mod renewals;
mod report_order;
mod service;
mod session;
pub mod traffic;
mod usage;

pub use calls::{CallError, CallStream, Calls};
pub use health::HealthReports;
pub use heartbeats::{FailureDetector, HeartbeatStatus, Heartbeats};
pub use indirect_probes::IndirectProbes;
pub use interest::{Interest, ObjectLoader, UpdateContext};
pub use node_api::{NodeApi, NodeApiError, Welcome};
pub use publisher::Publisher;
pub use renewals::Renewals;
pub use service::{FleetService, NodeName, RenewLease, Trusted};
pub use session::{Sessions, removed};
pub use usage::UsageReports;
