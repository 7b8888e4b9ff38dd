//! Opens a server's, agent's or image store's data directory: checks the on-disk format version before any change, then
//! records it.

use anyhow::{Context as _, ensure};
use skiff_runtime::{data_format, private};
use std::path::Path;

/// The subdirectories that `skiff build` and `skiff container` clean of leftover files.
const IMAGE_SUBDIRS: [&str; 6] = ["images", "run", "cache", "mounts", "digests", "containers"];

/// Opens the `--data-dir` of a server and checks the subdirectory of its embedded agent.
pub fn open_server(data_dir: &Path, with_agent: bool) -> anyhow::Result<()> {
    if with_agent {
        data_format::check(&data_dir.join("agent"))?;
    }
    skiff_server::ServerFiles::new(data_dir.to_owned())?.upgrade()
}

/// Opens the `--data-dir` of an agent.
pub fn open_agent(data_dir: &Path) -> anyhow::Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "an agent creates namespaces, mounts and cgroups: run it as root");
    open(&data_dir.join("agent"))
}

/// Opens the directory that `skiff build` and `skiff container` share. Rejects one in which they would delete other
/// files.
pub fn open_images(dir: &Path) -> anyhow::Result<()> {
    let is_image_store = data_format::check(dir)? || dir.join("images/blobs/sha256").is_dir();
    let has_entries = |name: &&str| std::fs::read_dir(dir.join(name)).is_ok_and(|mut entries| entries.next().is_some());
    if let Some(name) = IMAGE_SUBDIRS.into_iter().find(has_entries).filter(|_| !is_image_store) {
        anyhow::bail!("{} has files that Skiff did not create; use another --data-dir", dir.join(name).display());
    }
    open(dir)
}

/// Opens a directory, creating it for its owner only if it does not exist.
pub fn open(dir: &Path) -> anyhow::Result<()> {
    if !dir.exists() {
        private::dir(dir).with_context(|| format!("creating the data directory {}", dir.display()))?;
    }
    Ok(data_format::mark(dir)?)
}
