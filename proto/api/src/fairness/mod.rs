//! Fairness: which requests are answered at once, which wait, and for whom, so that one busy client starves nobody.
//!
//! ```text
//!   request ─► order   the first FlowSchema that matches: a priority level, and a flow in it
//!           ─► seats   each level may have so many requests under way, and lends what it does not need
//!           ─► queues  what waits in a level: flows are dealt over queues, and queues take turns by the time that their requests took
//! ```
//!
//! All of it is a value: who asks, who leaves, and how long it took, are its arguments. Source: Kubernetes documentation, "API Priority and Fairness"; the queues
//! take turns as in start-time fair queuing (Goyal, Vin and Cheng, 1996).

mod flow_schema;
mod level;
mod objects;
mod order;
mod queues;
mod seats;
#[cfg(test)]
mod simulation;

pub use flow_schema::{Asked, FlowSchema};
pub use level::{Level, Limits};
pub use objects::{AUTO_UPDATE, GROUP, is_mandatory, levels, schemas};
pub use order::{Class, Order, dangling};
pub use seats::{Begun, Place, Seat, Seats};
