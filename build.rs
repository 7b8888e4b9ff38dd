//! Sets `SKIFF_VERSION`, the version and the commit, and the options of dev builds.

use std::process::Command;

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    if std::env::var("PROFILE").as_deref() == Ok("debug") {
        println!("cargo:rustc-cfg=simulation");
        // Relocating the unoptimized binary is most of the cost of starting it, and tests start it thousands of times.
        println!("cargo:rustc-link-arg-bins=-no-pie");
    }

    let commit = commit().unwrap_or_else(|| "unknown".into());
    println!("cargo:rustc-env=SKIFF_VERSION={}+{commit}", env!("CARGO_PKG_VERSION"));
}

/// The abbreviated commit, or `None` for a source archive.
fn commit() -> Option<String> {
    // An archive may be unpacked inside another project's repository.
    std::fs::metadata(".git").ok()?;
    // The reflog grows whenever HEAD moves. Cargo would rebuild every time for a path that does not exist.
    if let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|log| std::fs::metadata(log).is_ok()) {
        println!("cargo:rerun-if-changed={log}");
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
