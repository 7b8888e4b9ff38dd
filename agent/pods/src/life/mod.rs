//! What becomes of a pod: what was seen of it, what is next, and what its status says. Functions of values.

pub mod addresses;
pub mod allocation;
pub mod backoff;
pub mod fit;
pub mod lease;
pub mod observed;
pub mod plan;
pub mod recall;
pub mod record;
pub mod resize;
pub mod restart;
pub mod status;
