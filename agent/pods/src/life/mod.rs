//! Pod lifecycle logic as pure functions: observed state, next actions and status.

pub mod addresses;
pub mod allocation;
pub mod backoff;
pub mod exclusion;
pub mod fit;
pub mod from_status;
pub mod lease;
pub mod listening;
pub mod observed;
pub mod plan;
pub mod record;
pub mod resize;
pub mod restart;
pub mod status;
