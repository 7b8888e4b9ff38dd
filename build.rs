//! Sets `SKIFF_VERSION`, the version and the commit, and the options of dev builds and cross builds.
//!
//! Both binaries use this script.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The first version of glibc that loads packed relocations.
const PACKED_RELOCATIONS: (u32, u32) = (2, 36);

fn main() -> std::io::Result<()> {
    println!("cargo:rerun-if-changed=Cargo.toml");
    let system = std::env::var("CARGO_CFG_TARGET_OS").unwrap_or_default();
    if system == "linux" && std::env::var("PROFILE").as_deref() == Ok("debug") {
        println!("cargo:rustc-cfg=simulation");
        // Relocating the unoptimized binary is most of the cost of starting it, and tests start it thousands of times.
        println!("cargo:rustc-link-arg-bins=-no-pie");
    }
    // Relocations are a tenth of the client unless they are packed.
    let is_client = env!("CARGO_PKG_NAME") == "skiff-workstation";
    if is_client && std::env::var("HOST") == std::env::var("TARGET") && glibc_version() >= Some(PACKED_RELOCATIONS) {
        println!("cargo:rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    }
    if system == "macos" && !cfg!(target_os = "macos") {
        provide_empty_framework()?;
    }

    let commit = commit().unwrap_or_else(|| "unknown".into());
    println!("cargo:rustc-env=SKIFF_VERSION={}+{commit}", env!("CARGO_PKG_VERSION"));
    Ok(())
}

/// `object_store` makes `chrono` link CoreFoundation for the local time zone, which nothing here reads. Apple's
/// frameworks exist only on a Mac, so a cross build gets one without symbols, and fails if any code uses it.
fn provide_empty_framework() -> std::io::Result<()> {
    const DESCRIPTION: &str = "--- !tapi-tbd\ntbd-version: 4\ntargets: [ x86_64-macos, arm64-macos ]\n\
        install-name: '/System/Library/Frameworks/CoreFoundation.framework/Versions/A/CoreFoundation'\n...\n";

    let dir = PathBuf::from(std::env::var_os("OUT_DIR").unwrap_or_default());
    let framework = dir.join("CoreFoundation.framework");
    std::fs::create_dir_all(&framework)?;
    println!("cargo:rustc-link-search=framework={}", dir.display());
    std::fs::write(framework.join("CoreFoundation.tbd"), DESCRIPTION)
}

/// The abbreviated commit, or `None` for a source archive.
fn commit() -> Option<String> {
    // An archive may be unpacked inside another project's repository.
    let workspace = [".", "../.."].map(Path::new).into_iter().find(|dir| dir.join("Cargo.lock").exists())?;
    workspace.join(".git").metadata().ok()?;
    // The reflog grows whenever HEAD moves. Cargo would rebuild every time for a path that does not exist.
    if let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|log| std::fs::metadata(log).is_ok()) {
        println!("cargo:rerun-if-changed={log}");
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

/// `None` on a machine with another C library.
fn glibc_version() -> Option<(u32, u32)> {
    let text = output("getconf", &["GNU_LIBC_VERSION"])?;
    let mut numbers = text.strip_prefix("glibc ")?.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

fn git(arguments: &[&str]) -> Option<String> {
    output("git", arguments)
}

fn output(program: &str, arguments: &[&str]) -> Option<String> {
    let output = Command::new(program).args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
