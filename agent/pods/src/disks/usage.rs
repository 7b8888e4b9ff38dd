//! Lists everything that takes up the node's memory and disks, for `skiff usage`.

use super::reserve::Reserve;
use super::survey::{self, device_of};
use crate::context::Context;
use crate::data::kept_layers;
use crate::pressure::signals::Memory;
use crate::storage::disk_usage::disk_usage;
use crate::streams::directory::PodDirectory;
use skiff_health::disk::Space;
use skiff_health::usage::{Content, Item, NodeUsage, Pool};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Below the data directory. See `docs/reference/files.md`.
const DIRECTORIES: [(Content, &str); 9] = [
    (Content::Images, "agent/images"),
    (Content::BuildCache, "agent/builds"),
    (Content::BuildCache, "build"),
    (Content::KeptLogs, "agent/kept-logs"),
    (Content::Trash, "agent/volumes/.trash"),
    (Content::ReplicatedStorage, "agent/storage"),
    (Content::Registry, "server/images"),
    (Content::Store, "server/store"),
    (Content::Backups, "backups"),
];

#[derive(Clone)]
pub struct UsageMeter {
    pub(crate) ctx: Arc<Context>,
    pub(crate) directory: PodDirectory,
}

impl UsageMeter {
    /// Walks the node's files, and blocks. `own_memory_bytes` is that of Skiff's processes.
    pub fn measure(&self, data_dir: &Path, own_memory_bytes: u64) -> io::Result<NodeUsage> {
        let memory = self.memory(own_memory_bytes)?;
        let disks = survey::disk_dirs(&self.ctx).into_iter().map(|dir| self.disk(data_dir, dir));

        Ok(NodeUsage { node: self.ctx.config.node_name.clone(), memory, disks: disks.collect::<io::Result<_>>()? })
    }

    fn memory(&self, own_bytes: u64) -> io::Result<Pool> {
        let machine = Memory::read(&std::fs::read_to_string("/proc/meminfo")?);
        let mut items = vec![Item::of_node(Content::Skiff, own_bytes)];
        for ((namespace, name), pod) in self.directory.all() {
            let bytes = pod.sandbox.map_or(0, |sandbox| sandbox.cgroup().held_memory().unreclaimable);
            items.push(Item { content: Content::Pod, namespace, name, bytes });
        }

        let used_bytes = machine.capacity_bytes.saturating_sub(machine.available_bytes);
        Ok(Pool::new(None, used_bytes, machine.available_bytes, items))
    }

    fn disk(&self, data_dir: &Path, dir: PathBuf) -> io::Result<Pool> {
        let device = device_of(&dir).ok_or(io::ErrorKind::NotFound)?;
        let size = |path: &Path| if device_of(path) == Some(device) { disk_usage(path).bytes } else { 0 };

        let mut items: Vec<_> =
            survey::measure(&self.ctx, &self.directory, device).into_iter().map(|entry| entry.item).collect();
        items.push(Item::of_node(Content::Reserve, Reserve::of(&dir).bytes()));

        let mut sums = BTreeMap::<(Content, String), u64>::new();
        let own = DIRECTORIES.map(|(content, path)| (content, data_dir.join(path)));
        let set_aside = set_aside(data_dir).chain(set_aside(&self.ctx.config.volumes_dir));
        for (content, path) in own.into_iter().chain(set_aside.map(|path| (Content::SetAside, path))) {
            *sums.entry((content, String::new())).or_default() += size(&path);
        }
        for (namespace, path) in kept_layers::without_sandbox(&self.ctx)? {
            *sums.entry((Content::KeptFiles, namespace)).or_default() += size(&path);
        }
        for ((content, namespace), bytes) in sums {
            items.push(Item { namespace, ..Item::of_node(content, bytes) });
        }

        let space = Space::of(&dir)?;
        Ok(Pool::new(Some(dir), space.used_bytes, space.free_bytes, items))
    }
}

/// The directories into which a restore or `skiff start-empty` has moved data.
fn set_aside(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let moved =
        entries.filter(|entry| entry.file_name().to_string_lossy().trim_start_matches('.').starts_with("before-"));
    moved.map(|entry| entry.path())
}
