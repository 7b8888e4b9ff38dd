//! The `skiff` command line: parses arguments, and starts a server, an agent or a client command.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]
#![allow(clippy::result_large_err, reason = "Status is the API error type and is created only on failure")]

#[macro_use]
pub mod macros;

mod allocator;
mod cli;
mod cluster_flags;
pub mod commands;
mod config_file;
mod confirm;
mod data_dir;
mod help;
mod kubectl_habits;
mod machine_name;
mod missing_data;
mod polling;
mod progress;
mod secrets;
mod set_aside;
mod table;
mod units;
pub mod workload;

use anyhow::Context as _;
use skiff_daemon::process;

/// The entry point of the binary, which is also the pod helper and the data plane process.
pub fn main(version: &'static str) -> std::process::ExitCode {
    process::set_version(version);
    allocator::init();

    // These must run while the process has one thread. None returns if the process has that role.
    skiff_runtime::maybe_run_helper();
    skiff_node::dataplane::maybe_run();
    skiff_daemon::upgrade::maybe_run_watchdog();

    skiff_identity::install_crypto();
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    use_built_in_name_services();

    let restart = |code| process::restart_if_requested().context("restarting").map(|()| code);
    match cli::run().and_then(restart) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("skiff: {error:#}");
            std::process::ExitCode::FAILURE
        }
    }
}

/// A static binary cannot safely load the host's NSS modules, which belong to another C library.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
fn use_built_in_name_services() {
    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const libc::c_char, services: *const libc::c_char) -> libc::c_int;
    }
    for (database, services) in [(c"hosts", c"files dns"), (c"passwd", c"files"), (c"group", c"files")] {
        // SAFETY: both strings end with NUL, and no other thread is running.
        unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
    }
}
