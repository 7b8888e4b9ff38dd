//! Sets `SKIFF_VERSION` (the version and the commit) and links the binary at a fixed address
//! (`docs/decisions/0033-node-host-integration.md`).
//!
//! Every pod's helper is this binary. At a random address each would relocate its pointer tables at start and keep a
//! private copy of those megabytes.

use std::process::Command;

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let commit = commit().unwrap_or_else(|| "unknown".into());
    println!("cargo:rustc-env=SKIFF_VERSION={}+{commit}", env!("CARGO_PKG_VERSION"));
    // A static link has its own start-up code, with or without PIE.
    if !std::env::var("CARGO_CFG_TARGET_FEATURE").is_ok_and(|features| features.contains("crt-static")) {
        println!("cargo:rustc-link-arg-bins=-no-pie");
    }
    // See src/empty_memcmp.rs.
    if std::env::var("CARGO_CFG_TARGET_ARCH").is_ok_and(|arch| arch == "x86_64") {
        println!("cargo:rustc-link-arg-bins=-Wl,--wrap=memcmp,--wrap=bcmp");
    }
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
