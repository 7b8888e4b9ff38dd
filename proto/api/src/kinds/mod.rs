//! Kinds: what is served, under which names, and by which rules.
//!
//! A [`Kind`] is one value that carries all that differs by kind: its names, the verbs of its paths, its schema, and its [`Rules`]. Everything
//! generic asks the kind and knows no other. The kinds that a server serves are a [`Registry`], a value as well: a kind that a user defines at
//! run time is the same type as a built-in one, and joins by making a new registry.
//!
//! A built-in kind is one file, `GROUP/KIND.rs`, from which every rule of it can be seen; `docs/adding-a-kind.md` shows one from nothing.

mod admissionregistration;
mod apiextensions;
mod apiregistration;
mod apps;
mod authentication;
mod authorization;
mod autoscaling;
mod batch;
mod builtin;
mod certificates;
mod coordination;
mod core;
mod discovery;
mod events;
mod flowcontrol;
mod kind;
mod metrics;
mod names;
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
pub use rules::{Deletion, Facts, Generation, NameRule, NoRules, Rules, Scale, Usage};
pub use version::{api_version, split_api_version, storage_version_hash};
