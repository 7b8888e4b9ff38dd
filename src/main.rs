//! The `skiff` binary. Every command is in `skiff_cli`.

fn main() -> std::process::ExitCode {
    skiff_cli::main(env!("SKIFF_VERSION"))
}
