//! Custom resources: builds [`Kind`](crate::Kind)s from a CustomResourceDefinition (CRD).
//!
//! ```text
//!   CRD ─► accepted names (names.rs) and approval for protected groups (approval.rs)
//!       └► one kind per served version (kind.rs): schema, columns (columns.rs), scale, selectable fields
//!       └► the storage version and the schemas of all versions (versions.rs)
//!       └► the conversion webhook (conversion.rs)
//! ```
//!
//! Custom and built-in kinds have the same type, so the serving code treats them alike. CRD validation is in
//! `validate/definition`.
//!
//! Source: Kubernetes documentation, "Extend the Kubernetes API with CustomResourceDefinitions".

pub(crate) mod approval;
mod columns;
mod conversion;
mod definition;
mod kind;
mod names;
pub(crate) mod published;
mod versions;

pub use conversion::{Conversion, failed as conversion_failed};
pub use definition::{
    CONDITION_ESTABLISHED, CONDITION_NAMES_ACCEPTED, CONDITION_TERMINATING, Definition, Names, Scope,
};
pub use kind::kinds;
pub use names::{TakenNames, desired_status, is_settled, terminating_status};
pub use skiff_types::jsonpath::JsonPath;

/// The finalizer that blocks deletion of a CRD until its custom resources are deleted.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";
