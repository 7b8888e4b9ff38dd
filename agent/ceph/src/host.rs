//! Checks whether this machine and a disk can hold a copy.

use anyhow::{Context as _, Result, ensure};
use skiff_storage::replicated::MONITOR_PORT;
use std::fs::File;
use std::io::{Seek as _, SeekFrom};
use std::net::{IpAddr, TcpListener};
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

pub fn available_memory_bytes() -> Result<u64> {
    let text = std::fs::read_to_string("/proc/meminfo")?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:")).context("reading /proc/meminfo")?;
    Ok(line.trim_end_matches("kB").trim().parse::<u64>()? << 10)
}

pub fn check_port(address: IpAddr) -> Result<()> {
    let bound = TcpListener::bind((address, MONITOR_PORT)).map(drop);
    bound.with_context(|| format!("Ceph's monitor needs port {MONITOR_PORT}; stop the program that has it"))
}

/// Loads the kernel's RBD client, and returns whether there is one.
pub async fn load_kernel_client() -> bool {
    let bus = Path::new("/sys/bus/rbd");
    if !bus.exists() {
        let loaded = tokio::process::Command::new("modprobe").arg("rbd").output().await;
        tracing::debug!(?loaded, "loading the rbd module");
    }
    bus.exists()
}

/// Returns the size of a disk that is unused and has no signature.
pub async fn check_disk(disk: &str) -> Result<u64> {
    let metadata = std::fs::metadata(disk).with_context(|| format!("there is no disk {disk}; see `lsblk`"))?;
    ensure!(metadata.file_type().is_block_device(), "{disk} is not a block device; omit --disk to use a file");

    let opened = File::options().read(true).custom_flags(nix::libc::O_EXCL).open(disk);
    let size = opened.with_context(|| format!("{disk} is in use; choose another disk"))?.seek(SeekFrom::End(0))?;

    let mut wipefs = tokio::process::Command::new("wipefs");
    let output = wipefs.args(["--no-act", "--noheadings", "--output", "TYPE", "--", disk]).output().await;
    let output = output.context("running wipefs to look for signatures; install util-linux")?;
    ensure!(output.status.success(), "cannot read {disk}: {}", String::from_utf8_lossy(&output.stderr).trim());

    match Signature::parse(&String::from_utf8_lossy(&output.stdout)) {
        Signature::Found(kind) => {
            anyhow::bail!("{disk} has a signature ({kind}), so it may hold data; choose an empty disk")
        }
        Signature::None => Ok(size),
    }
}

#[derive(Debug, PartialEq)]
enum Signature<'a> {
    None,
    /// The type of the first one, such as `ext4`.
    Found(&'a str),
}

impl Signature<'_> {
    /// Parses the output of `wipefs`, which has a line for each signature.
    fn parse(output: &str) -> Signature<'_> {
        output.lines().next().map_or(Signature::None, |kind| Signature::Found(kind.trim()))
    }
}

/// A name of the disk that stays the same across reboots, if udev provides one.
pub fn stable_name(disk: &str) -> Result<PathBuf> {
    let device = Path::new(disk).canonicalize()?;
    let links = ["/dev/disk/by-id", "/dev/disk/by-partuuid", "/dev/disk/by-path"].map(std::fs::read_dir);
    let mut links = links.into_iter().flatten().flatten().flatten().map(|entry| entry.path());

    Ok(links.find(|link| link.canonicalize().is_ok_and(|target| target == device)).unwrap_or(device))
}

/// Whether a disk has the BlueStore label of this OSD.
pub fn has_label(disk: &Path, uuid: &str) -> bool {
    let expected = format!("bluestore block device\n{uuid}\n").into_bytes();
    let mut found = vec![0; expected.len()];
    File::open(disk).and_then(|file| file.read_exact_at(&mut found, 0)).is_ok() && found == expected
}

/// Makes the disk of a removed OSD usable again. Any other disk is left alone.
pub fn erase_label(disk: &Path, uuid: &str) -> Result<()> {
    if !has_label(disk, uuid) {
        return Ok(());
    }

    let file = File::options().write(true).custom_flags(nix::libc::O_EXCL).open(disk)?;
    file.write_all_at(&[0; 8192], 0)?;
    Ok(file.sync_all()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_line_from_wipefs_is_a_signature() {
        for (output, expected) in [
            ("", Signature::None),
            ("ext4\n", Signature::Found("ext4")),
            ("gpt  \ngpt  \nPMBR\n", Signature::Found("gpt")),
            ("\n", Signature::Found("")),
        ] {
            assert_eq!(Signature::parse(output), expected, "{output:?}");
        }
    }
}
