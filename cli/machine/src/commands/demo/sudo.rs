//! Runs the demo again under sudo, so that `cargo run -- demo` builds as the user and runs as root.

use anyhow::{Context as _, bail};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// The variables that the demo reads, which sudo would remove.
const VARIABLES: [&str; 10] = [
    "SKIFF_LOG",
    "SKIFF_DEMO_LOGS",
    "SKIFF_BINARY_CACHE",
    "TMPDIR",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "no_proxy",
];

/// Returns at once for root. Otherwise sudo replaces this process, and the function returns only if it cannot start.
pub fn become_root() -> anyhow::Result<()> {
    if nix::unistd::geteuid().is_root() {
        return Ok(());
    }

    let program = std::env::current_exe().context("finding this program")?;
    let variables: Vec<_> = VARIABLES.into_iter().filter(|name| std::env::var_os(name).is_some()).collect();
    let mut sudo = Command::new("sudo");
    if !variables.is_empty() {
        sudo.arg(format!("--preserve-env={}", variables.join(",")));
    }

    eprintln!("The demo creates namespaces and network devices, which needs root: running it with sudo.");
    let error = sudo.arg("--").arg(program).args(std::env::args_os().skip(1)).exec();
    bail!("sudo did not start ({error}): install it, or run the demo as root")
}
