//! The cluster IP ranges: the configured ones, plus those that ServiceCIDRs add. [`crate::allocation`] allocates from
//! them.

mod cache;
mod plan;
mod reconcile;

pub use reconcile::{ensure, run};

pub use cache::ServiceRanges;
use cache::{DEFAULT_NAME, GROUP, READY, is_ready, ranges};
