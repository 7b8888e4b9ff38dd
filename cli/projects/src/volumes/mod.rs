//! Fills volumes, and decides about the data in them.

pub mod claims;
pub mod earlier;
pub mod fill;
pub mod removal;
pub mod writers;
