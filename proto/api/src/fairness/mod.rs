//! API Priority and Fairness (APF): admits, queues or rejects requests so that one busy client cannot starve others.
//!
//! ```text
//!   request ─► order   the first matching FlowSchema selects a priority level and a flow
//!           ─► seats   each level has a concurrency limit and lends unused seats
//!           ─► queues  flows are shuffle-sharded over queues, which are served fairly by execution time
//! ```
//!
//! The module does no I/O: arrivals, completions and durations are passed in.
//!
//! Source: Kubernetes documentation, "API Priority and Fairness". Queues use start-time fair queuing (Goyal, Vin and
//! Cheng, 1996).

mod bootstrap;
mod classifier;
mod flow_schema;
mod level;
mod queues;
mod seats;
#[cfg(test)]
mod simulation;

pub use bootstrap::{AUTO_UPDATE, GROUP, is_mandatory, levels, schemas};
pub use classifier::{Classification, Classifier, dangling_conditions};
pub use flow_schema::{FlowRequest, FlowSchema};
pub use level::{Limits, PriorityLevel};
pub use seats::{Dispatched, QueuePosition, Seat, Seats};
