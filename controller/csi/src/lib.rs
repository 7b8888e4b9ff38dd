//! What the control plane does for the volumes of CSI drivers: the work of Kubernetes' controller of attachments, and that of the sidecars which drivers bring elsewhere.
//!
//! ```text
//!   view ─► jobs: provision, attach, grow, snapshots, reclaim ─► run ─► call ─► a node's agent ─► the driver's socket
//!    ▲                                                             │
//!    └──────────────────── writes through the API ◄────────────────┘
//! ```
//!
//! These are no controllers of `skiff-reconcile`, because what is written depends on a driver's answer, which may take minutes. They decide in functions all the same.
//!
//! Source of names and rules: the CSI specification; the Kubernetes CSI developer documentation.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod attach;
mod call;
mod grow;
mod job;
mod parameters;
mod provision;
mod reclaim;
mod run;
mod snapshots;
#[cfg(test)]
mod tests;
mod topology;
mod world;

pub use call::Dial;
pub use run::run;
