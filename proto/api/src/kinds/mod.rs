//! The built-in kinds, with the rules of each.
//!
//! Each built-in kind is defined in one file, `GROUP/KIND.rs`. See `docs/internals/adding-a-kind.md` for a complete
//! example.

mod admissionregistration;
mod apiextensions;
mod apiregistration;
mod apps;
mod authentication;
mod authorization;
mod autoscaling;
mod batch;
mod builder;
mod builtin;
mod certificates;
mod coordination;
mod core;
mod discovery;
mod events;
mod flowcontrol;
mod metrics;
mod networking;
mod node;
mod policy;
mod prelude;
mod rbac;
mod resource;
mod scheduling;
mod storage;
#[cfg(test)]
mod tests;

pub use builtin::{builtin, by_kind, by_resource, stored};
