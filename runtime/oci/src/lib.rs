//! OCI images without a container runtime: names, manifests, archives, credentials and the client of registries.
//!
//! The crate compiles on Linux and macOS.
//!
//! # Invariants
//!
//! - No name from an archive becomes a file name. Names therefore cannot escape a directory, or collide on a file
//!   system that ignores case.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod archive;
pub mod auth;
pub mod blobs;
pub mod destination;
pub mod digest;
pub mod document;
mod error;
pub mod layer;
pub mod manifest;
mod name;
mod progress;
pub mod registry;
pub mod spec;

pub use auth::credentials::Credentials;
pub use digest::Digest;
pub use error::{Error, Result};
pub use layer::guard::TarGuard;
pub use name::ImageName;
pub use progress::{ProgressMeter, PullProgress};
