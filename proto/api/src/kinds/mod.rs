//! API kinds: their names, verbs, schemas and per-kind rules.
//!
//! A [`Kind`] holds everything that varies by kind, including its [`Rules`], so generic code needs no special cases. A
//! [`Registry`] is the immutable set of kinds that a server serves. Custom kinds have the same type as built-in ones
//! and are added by building a new registry.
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
mod kind;
mod metrics;
mod networking;
mod node;
mod policy;
mod prelude;
mod rbac;
mod registry;
mod resource;
mod rules;
mod scheduling;
mod storage;
#[cfg(test)]
mod tests;
mod version;

pub use builtin::{builtin, by_kind, by_resource, stored};
pub use kind::{Kind, Schema, Subresource};
pub use registry::Registry;
pub use rules::{Deletion, Generation, KindFacts, NameRule, NoRules, Rules, Scale, Usage};
pub use version::{api_version, split_api_version, storage_version_hash};
