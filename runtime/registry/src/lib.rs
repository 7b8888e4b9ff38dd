//! Image registry: the server side of the OCI distribution specification 1.1, on top of a blob store and a name table.
//!
//! ```text
//!   request    route and required permission   decided from the path, before the body is read
//!   push       blob uploads                    a blob is held for its repository until a manifest references it
//!   manifests  names for stored content        only complete images get a name
//!   pull       blobs, in full or by range
//!   lists      tags, repositories, referrers
//! ```
//!
//! Authentication and name storage ([`NameStore`]) are external.
//!
//! # Invariants
//!
//! - A name resolves only to a complete image, so that a pull never fails on a blob that was not pushed.
//! - A digest alone grants no access, because all repositories share one blob store. A repository contains only what
//!   its names reference and what was recently uploaded to it ([`PendingBlobs`]).

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod dispatch;
mod error;
mod held;
mod import;
mod lists;
mod manifests;
mod names;
mod pages;
mod pull;
mod push;
mod ranges;
mod registry;
mod request;
mod uploads;

pub use error::{Body, ErrorCode, RegistryError};
pub use held::PendingBlobs;
pub use names::{NameEntry, NameStore};
pub use registry::Registry;
pub use request::{LOCAL_REGISTRY, Permission, Reference, Repository, Route};
