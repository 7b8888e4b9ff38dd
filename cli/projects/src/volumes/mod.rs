//! Fills volumes, and decides about the data in them.

pub mod claims;
pub mod edits;
pub mod fill;
pub mod growth;
pub mod helper;
pub mod lookup;
pub mod migration;
pub mod only_copies;
pub mod owner;
pub mod provision;
pub mod removal;
mod shipped;
pub mod staging;
pub mod writers;
