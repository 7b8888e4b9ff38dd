//! The client alone, for a Linux workstation. It is the same program as `skiff` on macOS.

fn main() -> std::process::ExitCode {
    skiff_cluster::workstation::main(env!("SKIFF_VERSION"))
}
