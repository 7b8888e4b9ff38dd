//! A registry of images: the server's side of the OCI distribution specification (version 1.1), as functions over a store of blobs and a table of names.
//!
//! ```text
//!   request   which place, which right        refused by its path alone, before a byte of a body is read
//!   push      uploads: begun, continued, ended    a blob is held for its repository until a manifest names it
//!   manifests a name for what is here          nothing is named that is not whole
//!   pull      blobs, whole and in ranges
//!   lists     tags, repositories, referrers
//! ```
//!
//! Who asks is known elsewhere, and so is where names are kept ([`Names`]). What belongs to a repository is what its names lead to, and what was
//! sent there a while ago ([`Held`]): a digest alone opens nothing.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod answer;
mod held;
mod lists;
mod manifests;
mod names;
mod pages;
mod pull;
mod push;
mod ranges;
mod refusal;
mod registry;
mod request;
mod uploads;

pub use held::Held;
pub use names::{Entry, Names};
pub use refusal::{Body, Code, Refusal};
pub use registry::Registry;
pub use request::{Asked, HOME, Reference, Repository, Right};
