//! The plan and the steps of a drain, a rebalance and an upgrade, without I/O or a clock.
//!
//! The leader runs them as stored operations. COMPAT(0.4): a client runs an upgrade from or to those releases in
//! memory.
//!
//! # Invariants
//!
//! - An effect may be lost or repeated, because a leader can fail between storing a step and acting on it. So a step
//!   ends only when the view or a response shows its result.

mod drain;
mod procedure;
mod rebalance;
pub mod recovery;
mod round;
mod switch;
mod upgrade;
mod volumes;

pub use drain::NodeDrain;
pub(crate) use drain::evicted_pods;
pub use procedure::{Procedure, Proposal};
pub use rebalance::Rebalancing;
pub use round::{CallError, Effect, Failure, Refusal, Response, Results, Round, has_lasted};
pub use switch::unreadiness;
pub use upgrade::{Rollout, upgrade_order};
pub use volumes::is_transient;
pub(crate) use volumes::lasting_on;
