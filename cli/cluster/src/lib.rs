//! The commands that talk to a cluster. On their own they are the client, which runs on Linux and macOS without root.
//!
//! # Invariants
//!
//! - The crate depends on no code that runs a server, a node or a container, so that it stays small and portable.
//! - A command reaches the machine on which it runs only through [`machine::Machine`], so that it has the same flags in
//!   the client and in the full binary.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

#[macro_use]
extern crate skiff_console;

pub mod cli;
mod commands;
pub mod dashboard;
pub mod docker_habits;
mod forwarding;
pub mod help;
pub mod kubectl_habits;
pub mod machine;
pub mod workstation;
