//! A read-only, executable file that is on no disk. Only Linux has one, and only Linux can run a new binary.

use crate::binary::Binary;
use anyhow::Context as _;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

const VERSION_TIMEOUT: Duration = Duration::from_secs(30);

/// The version that a binary prints, if it runs on this machine.
pub async fn version(binary: &Binary) -> anyhow::Result<String> {
    let program = InMemory::new(&binary.content)?;
    let mut command = tokio::process::Command::new(program.path());
    command.arg0("skiff").arg("--version").kill_on_drop(true);

    let output = tokio::time::timeout(VERSION_TIMEOUT, command.output()).await??;
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.split_whitespace().nth(1).context("it prints no version")?.into())
}

pub struct InMemory(pub File);

impl InMemory {
    pub fn new(content: &[u8]) -> io::Result<InMemory> {
        let mut writable = InMemory(create()?);
        writable.0.write_all(content)?;
        File::open(writable.path()).map(InMemory)
    }

    pub fn path(&self) -> String {
        format!("/proc/self/fd/{}", self.0.as_raw_fd())
    }
}

#[cfg(target_os = "linux")]
fn create() -> io::Result<File> {
    use nix::sys::memfd::{MFdFlags, memfd_create};

    match memfd_create(c"skiff", MFdFlags::MFD_CLOEXEC | MFdFlags::from_bits_retain(nix::libc::MFD_EXEC)) {
        // Before Linux 6.3 the flag is unknown, and every memfd is executable.
        Err(nix::Error::EINVAL) => Ok(memfd_create(c"skiff", MFdFlags::MFD_CLOEXEC)?.into()),
        Err(nix::Error::EACCES) => Err(io::Error::other("the sysctl vm.memfd_noexec forbids programs in memory")),
        created => Ok(created?.into()),
    }
}

#[cfg(not(target_os = "linux"))]
fn create() -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}
