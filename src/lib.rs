//! The parts of Skiff, tied together: a file for each command, and the two long-running processes.
//!
//! | module | is |
//! |---|---|
//! | [`cli`] | the commands and their options |
//! | [`server`] | `skiff server`: store, API, controllers, scheduler, fleet in one process |
//! | [`agent`] | `skiff agent`: pods, network, DNS of one node |
//! | [`workload`] | what the demo's pods run |
//! | [`commands`] | what people type: `up`, `demo`, `apply`, `get`, ... |

#![allow(clippy::result_large_err, reason = "a Status is the API's answer; it is made on failures only")]

pub mod agent;
pub mod cli;
pub mod client;
pub mod commands;
mod data_dir;
mod memory;
pub mod network_args;
mod process;
pub mod registries;
mod secrets;
pub mod server;
mod transfer;
pub mod workload;

use anyhow::Context as _;

/// Runs the command line; the exit code says how it went.
pub fn run() -> std::process::ExitCode {
    skiff_identity::install_crypto();
    let restart = |code| process::restart_if_requested().context("restarting").map(|()| code);
    match cli::run().and_then(restart) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("skiff: {error:#}");
            std::process::ExitCode::FAILURE
        }
    }
}
