//! Builds images from Dockerfiles on one machine with Skiff's runtime. It needs no daemon, cluster or external program.
//!
//! ```text
//!   dockerfile ─► plan          stage selection and order                     pure functions
//!                 state         each instruction's effect on the image
//!                 tree, cache   input files and cache lookup
//!   build ─────► copy, run      copies files and runs commands                side effects
//!                 layer         turns the changes into a layer
//! ```
//!
//! Emulation of other platforms and Dockerfile linting are deliberately not supported.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod archive;
mod arguments;
mod build;
mod builder;
mod cache;
mod configuration;
mod context;
mod copy;
mod digests;
mod dockerfile;
mod error;
mod expand;
mod extract;
mod fetch;
mod ignore;
mod layer;
mod mounts;
mod pattern;
mod permissions;
mod place;
mod plan;
mod prepare;
mod progress;
mod prune;
mod run;
mod state;
mod tree;
mod xattrs;

pub use arguments::architecture_of;
pub use build::{BuildOptions, ImageSource, build};
pub use builder::Builder;
pub use error::{Error, Result, SourceLine, sanitize};
pub use extract::extract;
pub use progress::{BuildEvent, Progress};
pub use prune::{Keep, Pruned};
