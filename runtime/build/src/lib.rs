//! Images from Dockerfiles, on one machine, with Skiff's own runtime: no daemon, no cluster, no other program.
//!
//! ```text
//!   dockerfile ─► plan          which stages, and in which order              functions of values
//!                 state         what an instruction makes of an image
//!                 tree, cache   which files it means, and whether it is known
//!   build ─────► copy, run      files come in, programs run                   what touches the machine
//!                 layer         what they wrote becomes a layer
//! ```
//!
//! Deliberately absent: emulation of other platforms, and advice on style.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod archive;
mod arguments;
mod attributes;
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
mod fetch;
mod ignore;
mod layer;
mod mounts;
mod pattern;
mod place;
mod plan;
mod prepare;
mod progress;
mod rights;
mod run;
mod state;
mod tree;

pub use build::{ImageSource, Options, build};
pub use builder::Builder;
pub use error::{Error, Place, Result, shown};
pub use progress::{Event, Progress};
