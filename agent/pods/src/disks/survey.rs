//! Measures what the pods have written to one disk. It walks their files, and blocks.

use crate::context::Context;
use crate::objects::Key;
use crate::storage::disk_usage::{deleted_but_open, disk_usage};
use crate::streams::directory::{PodDirectory, PodSnapshot};
use crate::volumes::claim;
use skiff_health::usage::{Content, Item};
use skiff_storage::local_volumes::{LocalVolume, is_directory_name};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// A pod by its name and UID.
pub type Writer = (Key, String);

#[derive(Clone, Debug, Default)]
pub struct Entry {
    /// Identifies it from one survey to the next.
    pub path: PathBuf,
    pub created: Option<SystemTime>,
    pub item: Item,
    /// The running pods that can write to a volume or a folder.
    pub writers: Vec<Writer>,
}

pub fn device_of(path: &Path) -> Option<u64> {
    path.metadata().ok().map(|metadata| metadata.dev())
}

/// The directories of the agent and of the volumes, if those are on two disks.
pub fn disk_dirs(ctx: &Context) -> Vec<PathBuf> {
    let agent_dir = ctx.config.root_dir.parent().unwrap_or(&ctx.config.root_dir);
    let volumes_dir = &ctx.config.volumes_dir;

    let mut dirs = vec![agent_dir.to_owned()];
    if device_of(volumes_dir).is_some_and(|device| Some(device) != device_of(agent_dir)) {
        dirs.push(volumes_dir.clone());
    }
    dirs
}

pub fn measure(ctx: &Context, directory: &PodDirectory, device: u64) -> Vec<Entry> {
    let mut pods = directory.all();
    pods.retain(|(_, pod)| pod.sandbox.is_some());

    let mut entries: Vec<_> = volumes(ctx, &pods).into_iter().chain(folders(&pods)).collect();
    entries.retain(|entry| device_of(&entry.path) == Some(device));
    for entry in &mut entries {
        let file_bytes = entry.path.metadata().map_or(0, |file| file.blocks() * 512);
        entry.item.bytes = file_bytes + disk_usage(&entry.path).bytes;
    }

    if device_of(&ctx.config.root_dir) == Some(device) {
        entries.extend(pods.iter().filter_map(|(key, pod)| own_files(key, pod)).flatten());
    }
    entries
}

fn entry(path: PathBuf, content: Content, (namespace, name): Key, bytes: u64) -> Entry {
    let created = path.metadata().and_then(|metadata| metadata.created()).ok();
    Entry { path, created, item: Item { content, namespace, name, bytes }, writers: Vec::new() }
}

fn own_files(key: &Key, pod: &PodSnapshot) -> Option<[Entry; 2]> {
    let usage = pod.disk_usage()?;
    let deleted = deleted_but_open(&pod.sandbox.as_ref()?.cgroup().pids(), &pod.paths.dir);
    let log_bytes = usage.logs.values().map(|log| log.bytes).sum();
    let file_bytes = (usage.total().bytes + deleted.bytes).saturating_sub(log_bytes);

    Some([
        entry(pod.paths.dir.clone(), Content::Pod, key.clone(), file_bytes),
        entry(pod.paths.logs.clone(), Content::Logs, key.clone(), log_bytes),
    ])
}

fn volumes(ctx: &Context, pods: &[(Key, PodSnapshot)]) -> Vec<Entry> {
    let desired = ctx.now();
    let bound = desired.volumes.keys().zip(desired.volumes.values());
    let claims: BTreeMap<_, _> =
        bound.filter_map(|(claim, volume)| Some((LocalVolume::of(volume)?.directory, claim))).collect();

    let mut entries = Vec::new();
    for dir in std::fs::read_dir(&ctx.config.volumes_dir).into_iter().flatten().flatten() {
        let name = dir.file_name().to_string_lossy().into_owned();
        if !is_directory_name(&name) {
            continue;
        }

        let key = claims.get(name.as_str()).map_or((String::new(), name.clone()), |claim| (*claim).clone());
        let writers = pods.iter().filter(|(_, pod)| writes_to_claim(pod, &key));
        let writers = writers.map(|(name, pod)| (name.clone(), pod.uid.clone())).collect();
        entries.push(Entry { writers, ..entry(dir.path(), Content::Volume, key, 0) });
    }
    entries
}

fn writes_to_claim(pod: &PodSnapshot, key: &Key) -> bool {
    let Some(spec) = &pod.object.spec else { return false };
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let mounts = containers.flat_map(|container| container.volume_mounts.iter().flatten());
    let writable: Vec<_> = mounts.filter(|mount| mount.read_only != Some(true)).map(|mount| &mount.name).collect();

    let mut volumes = spec.volumes.iter().flatten().filter(|volume| writable.contains(&&volume.name));
    volumes.any(|volume| claim(&pod.object, volume).is_some_and(|(claim, is_read_only)| claim == *key && !is_read_only))
}

/// A folder that contains another pod's folder is left out, because its pods may have written none of that.
fn folders(pods: &[(Key, PodSnapshot)]) -> Vec<Entry> {
    let mut by_path = BTreeMap::<String, Entry>::new();
    for (key, pod) in pods {
        let mounts = skiff_compose_proto::folders::written_by(&pod.object);
        for mount in &mounts {
            if mounts.iter().any(|other| is_inside(&mount.path, &other.path)) {
                continue;
            }

            let create = || entry(mount.path.clone().into(), Content::Folder, (key.0.clone(), mount.path.clone()), 0);
            by_path.entry(mount.path.clone()).or_insert_with(create).writers.push((key.clone(), pod.uid.clone()));
        }
    }

    let paths: Vec<_> = by_path.keys().cloned().collect();
    by_path.retain(|path, _| !paths.iter().any(|other| is_inside(other, path)));
    by_path.into_values().collect()
}

fn is_inside(path: &str, folder: &str) -> bool {
    path != folder && Path::new(path).starts_with(folder)
}
