//! Replaces parts of a data directory without deleting anything: what exists moves to a numbered folder.

use skiff_runtime::durable::mount_point;
use std::collections::BTreeSet;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// The files in `agent/` that tie a node to one cluster.
const NODE_IDENTITY: [&str; 8] = [
    "node.crt",
    "node.key",
    "ca.crt",
    "ca.former",
    "servers.json",
    "welcome.pb",
    "reached",
    skiff_node::membership::cluster_pin::FILE,
];

/// What takes the place of a path in the data directory, and that path.
pub type Move = (Option<PathBuf>, PathBuf);

/// The moves after which the agent joins as a new machine.
pub fn node_identity() -> impl Iterator<Item = Move> {
    NODE_IDENTITY.iter().map(|name| (None, Path::new("agent").join(name)))
}

/// Returns the volume directory if it is on another mount, to which nothing can be renamed from the data directory.
pub fn volume_disk(data_dir: &Path) -> std::io::Result<Option<PathBuf>> {
    let dir = data_dir.join("agent/volumes");
    Ok((dir.exists() && mount_point(&dir)? != mount_point(data_dir)?).then_some(dir))
}

/// Makes the moves, or none of them. Returns the folders `LABEL-N` that received existing data.
pub fn replace(data_dir: &Path, label: &str, moves: &[Move]) -> anyhow::Result<BTreeSet<PathBuf>> {
    let volume_disk = volume_disk(data_dir)?;
    let mut folders = BTreeSet::new();
    let mut renames = Vec::new();

    for (new, path) in moves {
        let target = data_dir.join(path);
        if target.symlink_metadata().is_ok() {
            let folder = match volume_disk.as_ref().filter(|disk| target.starts_with(disk)) {
                Some(disk) => unused_folder(disk, &format!(".{label}")),
                None => unused_folder(data_dir, label),
            };
            renames.push((target.clone(), folder.join(path)));
            folders.insert(folder);
        }
        renames.extend(new.clone().map(|new| (new, target)));
    }
    if renames.is_empty() {
        return Ok(folders);
    }

    let sync = || {
        let mut disks = volume_disk.as_deref().into_iter().chain([data_dir]);
        disks.try_for_each(|dir| anyhow::Ok(nix::unistd::syncfs(std::fs::File::open(dir)?)?))
    };
    sync()?;
    rename_all(&renames)?;
    sync()?;
    Ok(folders)
}

fn unused_folder(parent: &Path, label: &str) -> PathBuf {
    (1..).map(|number| parent.join(format!("{label}-{number}"))).find(|dir| !dir.exists()).unwrap_or_default()
}

fn rename_all(renames: &[(PathBuf, PathBuf)]) -> anyhow::Result<()> {
    for (done, (from, to)) in renames.iter().enumerate() {
        let created = std::fs::DirBuilder::new().mode(0o700).recursive(true).create(to.parent().unwrap_or(to));
        if let Err(error) = created.and_then(|()| std::fs::rename(from, to)) {
            renames[..done].iter().rev().try_for_each(|(from, to)| std::fs::rename(to, from))?;
            anyhow::bail!(
                "moving {} to {}: {error}; nothing was changed. Apart from agent/volumes, the data directory must be \
                 one file system",
                from.display(),
                to.display()
            );
        }
    }
    Ok(())
}
