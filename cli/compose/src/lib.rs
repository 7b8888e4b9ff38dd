//! Converts Compose files to Kubernetes manifests.
//!
//! ```text
//!   files -> load (variables, extends, include, merge) -> Project -> convert -> objects, builds and warnings
//! ```
//!
//! Each part takes the keys that it honours out of the document, and [`unsupported`] reports the rest, so no key is
//! dropped silently.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod container;
mod convert;
mod fields;
mod files;
mod load;
mod merge;
mod names;
mod network;
mod output;
mod ports;
mod security;
mod unsupported;
mod variables;
mod volumes;
mod workload;

pub use convert::convert;
pub use load::{Project, Source};
pub use names::{HASH_ANNOTATION, PROJECT_LABEL, SERVICE_LABEL, dns_label};
pub use output::{Build, Condition, Conversion, Service, Settings};
