//! The generic verb handlers. Kind-specific behavior is in each kind's rules and subresources.

pub mod allocation;
mod claim_status;
pub mod commit;
pub mod create;
pub mod delete;
pub mod ip_families;
pub mod patch;
pub mod read;
pub mod update;
mod validation;
