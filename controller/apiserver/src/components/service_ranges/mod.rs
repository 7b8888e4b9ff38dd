//! The cluster IP ranges: the configured ones, plus those that ServiceCIDRs add.

mod cache;

pub use cache::{DEFAULT_NAME, GROUP, READY, ServiceRanges, is_ready, ranges};
