//! Finds the running containers that no longer have the folder that is at its path on the node.
//!
//! A mount stays with the directory that it was made from. After that is moved or deleted, or a disk is mounted over
//! it, a backup of the path would hold data that no pod uses.

use super::backup_pause;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use skiff_pods::{Key, PodDirectory, PodSnapshot};
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fmt, io};

/// A path of the node that leads elsewhere than a container's mount of it.
pub struct Replaced {
    pub path: String,
    service: String,
}

impl fmt::Display for Replaced {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Replaced { path, service } = self;
        write!(
            formatter,
            "{path} was replaced on the node, or a disk was mounted or unmounted there, and the service {service} still \
             uses the former one; put that back, or run `skiff compose restart {service}` to use what is there now"
        )
    }
}

/// Checks the mounts of a folder and of the paths inside it. `folder` is its namespace and its path.
pub fn replaced(pods: &PodDirectory, folder: &Key) -> Vec<Replaced> {
    let mut found = Vec::new();
    for ((_, name), pod) in backup_pause::writers(pods, folder) {
        let mounts = skiff_compose_proto::folders::container_mounts(&pod.object);
        let inside = mounts.into_iter().filter(|mount| Path::new(&mount.path).starts_with(&folder.1));

        for mount in inside.filter(|mount| mount.is_written() && !mount.is_excluded) {
            let source = Path::new(&mount.path).join(mount.mount.sub_path.as_deref().unwrap_or_default());
            if is_replaced(source.components().as_path(), &mount.mount.mount_path, &pids(&pod, mount.container)) {
                let service = skiff_compose_proto::folders::service_of(&pod.object).unwrap_or(&name).into();
                found.push(Replaced { path: mount.path, service });
            }
        }
    }
    found
}

fn pids(pod: &PodSnapshot, container: &str) -> Vec<i32> {
    let id = pod.containers.iter().find(|(name, _)| name == container).and_then(|(_, state)| state.running.as_ref());
    id.zip(pod.sandbox.as_ref()).map(|(id, sandbox)| sandbox.cgroup().child(id).pids()).unwrap_or_default()
}

/// One process with the node's file suffices, because another may have changed its root.
fn is_replaced(source: &Path, target: &str, pids: &[i32]) -> bool {
    let on_node = source.metadata().map(|found| (found.dev(), found.ino()));
    let inspect = |pid: &i32| {
        device_and_inode(*pid, target)
            .inspect_err(|error| tracing::debug!(pid, "cannot inspect {target}: {error}"))
            .ok()
    };

    let mut in_container = pids.iter().filter_map(inspect).peekable();
    in_container.peek().is_some() && in_container.all(|file| on_node.as_ref().ok() != Some(&file))
}

/// The device and the inode that a process has at a path.
fn device_and_inode(pid: i32, target: &str) -> io::Result<(u64, u64)> {
    let root = File::open(format!("/proc/{pid}/root"))?;
    let resolve = ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS;
    let open_how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(resolve);

    let found = File::from(openat2(&root, target, open_how)?).metadata()?;
    Ok((found.dev(), found.ino()))
}
