//! Custom resources: builds [`Kind`](crate::Kind)s from a CustomResourceDefinition (CRD).
//!
//! ```text
//!   CRD ─► accepted names (names.rs)
//!       └► one kind per served version (kind.rs): schema, columns (columns.rs), scale, selectable fields
//!       └► the storage version and the schemas of all versions (versions.rs)
//! ```
//!
//! Custom and built-in kinds have the same type, so the serving code treats them alike. CRD validation is in
//! `validate/crd`.
//!
//! Source: Kubernetes documentation, "Extend the Kubernetes API with CustomResourceDefinitions".

mod columns;
mod kind;
mod names;
mod versions;

pub use kind::kinds;
pub use names::{TakenNames, desired_status, is_settled, terminating_status};
