//! Kinds that users define: from a CustomResourceDefinition to the [`Kind`](crate::Kind)s that it stands for.
//!
//! ```text
//!   definition ─► which of its names it may have (names.rs), and whether its group was asked (approval.rs)
//!              └► a kind for each served version (kind.rs): schema, columns (columns.rs, by json_path.rs), scale, selectable fields
//!              └► in which version objects are stored, and what is known of the others (versions.rs)
//!              └► who brings objects from one version to another (conversion.rs)
//! ```
//!
//! A kind made here is the same type as a built-in one, and nothing that serves kinds can tell them apart. Whether a definition is valid is the
//! business of `validate/definition`.
//!
//! Source: Kubernetes documentation, "Extend the Kubernetes API with CustomResourceDefinitions".

pub(crate) mod approval;
mod columns;
mod conversion;
mod definition;
mod kind;
mod names;
mod versions;

pub use conversion::{Conversion, failed as conversion_failed};
pub use definition::{
    CONDITION_ESTABLISHED, CONDITION_NAMES_ACCEPTED, CONDITION_TERMINATING, Definition, Names, Scope,
};
pub use kind::kinds;
pub use names::{Others, is_settled, judged, terminating};
pub use skiff_types::jsonpath::JsonPath;

/// What holds a definition until its objects are gone.
pub const CLEANUP: &str = "customresourcecleanup.apiextensions.k8s.io";
