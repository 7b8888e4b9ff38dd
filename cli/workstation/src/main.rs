//! The client alone, for a Linux workstation. It is the same program as `skiff` on macOS.

/// `skiff upgrade` and `skiff cluster` recognize the client by this section, and never install it on a machine.
#[cfg(target_os = "linux")]
#[used]
#[unsafe(link_section = ".skiff_client")]
static CLIENT_MARKER: u8 = 1;

fn main() -> std::process::ExitCode {
    skiff_cluster::workstation::main(env!("SKIFF_VERSION"))
}
