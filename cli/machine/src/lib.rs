//! The commands that act on this machine, and the entry point of the full binary, which has all commands.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]
#![allow(clippy::result_large_err, reason = "Status is the API error type and is created only on failure")]

#[macro_use]
extern crate skiff_console;

mod allocator;
mod cli;
mod cluster_images;
pub mod commands;
mod containers;
mod data_dir;
pub mod demo_image;
pub mod families;
mod flags;
mod installation;
mod local_build;
pub mod local_cluster;
mod machine_name;
mod missing_data;
mod preflight;
mod restore;
mod secrets;
mod service;
mod set_aside;
mod status;
#[cfg(test)]
mod tests;
mod this_machine;

use anyhow::Context as _;
use skiff_daemon::process;

/// The entry point of the binary, which is also the pod helper and the data plane process.
pub fn main(version: &'static str) -> std::process::ExitCode {
    skiff_base::version::set_version(version);
    allocator::init();

    // These must run while the process has one thread. None returns if the process has that role.
    skiff_runtime::maybe_run_helper();
    skiff_node::dataplane::maybe_run();
    skiff_daemon::upgrade::maybe_run_watchdog();
    allocator::save_idle_memory();

    skiff_identity::install_crypto();
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    use_built_in_name_services();
    skiff_build::worker::maybe_run();

    let restart = |code| process::restart_if_requested().context("restarting").map(|()| code);
    skiff_cluster::cli::report(cli::run().and_then(restart))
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
