//! What the tests of all crates share: waiting for a state, checks that nothing spins, prerequisites, comparisons with
//! recordings, seeded random numbers, ports and temporary directories.
//!
//! This crate depends on no other crate of the workspace, so every layer can use it as a dev-dependency.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod clock;
mod differences;
mod polls;
mod ports;
mod prerequisites;
mod random;
mod rest;
mod wait;

pub use clock::with_stopped_clock;
pub use differences::Comparison;
pub use polls::{Polled, assert_rests, count_polls};
pub use ports::reserve_port;
pub use prerequisites::{require_dir, require_program, require_root, require_variable};
pub use random::Random;
pub use rest::wait_until_quiet;
pub use tempfile::TempDir;
pub use wait::{Outcome, TIMEOUT, Wait, soon, until, until_blocking};

/// Creates a directory that is removed, with its content, when the result is dropped.
///
/// Removal descends into mounts. A test that mounts something inside must unmount it first.
pub fn temp_dir(purpose: &str) -> TempDir {
    TempDir::with_prefix(format!("skiff-{purpose}-")).expect("creating a temporary directory")
}
