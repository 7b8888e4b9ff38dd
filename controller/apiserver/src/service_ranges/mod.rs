//! The ranges that Services get their addresses from: the server's own, and those that ServiceCIDRs add. What is given out of them: [`crate::allocation`].

mod cache;
mod keep;
mod plan;

pub use keep::{ensure, keep};

pub use cache::ServiceRanges;
use cache::{GROUP, OWN, READY, is_ready, ranges};
