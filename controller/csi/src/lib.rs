//! CSI control plane: the work of Kubernetes' attach/detach controller and of the external CSI sidecars.
//!
//! ```text
//!   view ─► jobs: provision, attach, expand, snapshots, reclaim ─► run ─► call ─► agent ─► CSI driver
//!    ▲                                                               │
//!    └───────────────────── writes through the API ◄─────────────────┘
//! ```
//!
//! These are not `skiff-reconcile` controllers, because their writes depend on driver calls that may take minutes.
//! Their decisions are still pure functions.
//!
//! Source of names and rules: the CSI specification; the Kubernetes CSI developer documentation.
//!
//! # Invariants
//!
//! - A volume stays attached to a node that reports it in use, unless the node is fenced or an operator declares it
//!   gone. A silent node may still be writing, so a timeout alone could give the volume two writers.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod attach;
mod call;
mod expand;
mod job;
mod node_status;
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
