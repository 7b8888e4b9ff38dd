//! The generic verb handlers. Kind-specific behavior is in each kind's rules and subresources.

mod claim_status;
pub mod commit;
pub mod create;
pub mod delete;
pub mod delete_options;
pub mod options;
pub mod patch;
pub mod read;
pub mod selection;
pub mod update;
mod validation;
pub mod versions;
pub mod watch;
