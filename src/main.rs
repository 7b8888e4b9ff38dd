//! The `skiff` binary: all commands on Linux, and the client elsewhere.

#[cfg(not(target_os = "linux"))]
use skiff_cluster::workstation as program;
#[cfg(target_os = "linux")]
use skiff_machine as program;

fn main() -> std::process::ExitCode {
    program::main(env!("SKIFF_VERSION"))
}
