//! The engine behind `skiff compose`: deploys what `skiff_compose` has converted, and operates the running project.
//!
//! ```text
//!   project::source -> project::survey -> images -> plan -> releases -> deployment
//!   files, cluster     the live state     digests   checks  history     applies and waits
//! ```
//!
//! [`actions`] has the entry points that change a project, and [`cluster`] sends their requests under its lock.
//!
//! Objects are read as types. They stay JSON where they are built, compared, stored in a release or applied, because a
//! type would drop and reorder fields, and an unchanged project must produce the same bytes as before.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

#[macro_use]
extern crate skiff_console;

pub mod actions;
pub mod cluster;
pub mod containers;
pub mod deployment;
pub mod images;
pub mod lineage;
pub mod listings;
mod machine;
pub mod network;
pub mod plan;
pub mod project;
pub mod releases;
pub mod services;
pub mod volumes;
