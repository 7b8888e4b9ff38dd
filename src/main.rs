//! The `skiff` binary. Every command is in `skiff_cli`.

#[cfg(target_arch = "x86_64")]
mod empty_memcmp;

fn main() -> std::process::ExitCode {
    skiff_cli::main(env!("SKIFF_VERSION"))
}
