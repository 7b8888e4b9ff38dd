//! `skiff bench`: runs the separate benchmark program against this binary.

use anyhow::Context as _;

/// Replaces this process with `skiff-bench`, found beside this binary or on the `PATH`.
pub fn run(arguments: &[std::ffi::OsString]) -> anyhow::Result<()> {
    use std::os::unix::process::CommandExt as _;
    let skiff = std::env::current_exe().context("finding this binary")?;
    let bench = Some(skiff.with_file_name("skiff-bench")).filter(|path| path.exists());
    let error = std::process::Command::new(bench.unwrap_or("skiff-bench".into()))
        .arg("--skiff")
        .arg(skiff)
        .args(arguments)
        .exec();
    Err(error).context("benchmarks are a separate program; build it with `cargo build --release -p skiff-bench` and put it beside skiff")
}
