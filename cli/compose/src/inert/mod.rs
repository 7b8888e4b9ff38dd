//! Keeps a restored copy of a namespace away from everything that its original has outside that namespace.
//!
//! [`make_inert`] is the one decision. A restore applies it to each object of the backup, whether or not Compose has
//! created it, and `up`, `run` and `rollback` apply it to each object that they deploy in the copy.

mod claims;
mod decide;
mod edit;
mod lineage;
mod note;
mod pods;
mod project;
mod references;
#[cfg(test)]
mod tests;

pub use claims::{Claim, Claims};
pub use decide::{Verdict, make_inert};
pub use lineage::{Lineage, Occasion, Restraint};
pub use note::Note;
pub use pods::written_folders;
pub use project::{claims_in, is_project_state, rename_project};
pub use references::references;
