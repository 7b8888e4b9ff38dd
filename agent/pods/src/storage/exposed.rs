//! Bind mounts of a pod's emptyDirs and node-local volumes under the kubelet's `pods/UID/volumes`, where backup tools
//! read them. CSI and NFS volumes are mounted there anyway. Containers do not use these mounts.

use crate::volumes::{ResolvedVolume, VolumeContent, VolumeRoots, claim};
use k8s_openapi::api::core::v1::Pod;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use skiff_volumes::KubeletDir;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt, symlink};
use std::path::{Path, PathBuf};

/// A directory in the pod's own with a link to each mount point, which outlives the agent and the volume objects.
const RECORDS: &str = "exposed";
/// The record of `pods/UID` itself. No volume has this name.
const POD_RECORD: &str = ".pod";

/// Creates `pods/UID`. Velero's node-agent exits unless every running pod has one. `dir` is the pod's directory.
pub fn add_pod(kubelet: &KubeletDir, uid: &str, dir: &Path) -> io::Result<()> {
    let target = kubelet.0.join("pods").join(uid);
    record(dir, POD_RECORD, &target)?;
    fs::DirBuilder::new().recursive(true).mode(0o750).create(target)
}

fn record(dir: &Path, name: &str, target: &Path) -> io::Result<()> {
    fs::create_dir_all(dir.join(RECORDS))?;
    let record = dir.join(RECORDS).join(name);
    if record.is_symlink() { Ok(()) } else { symlink(target, record) }
}

/// The kubelet's path for a volume, below `pods/UID/volumes`.
fn path(pod: &Pod, resolved: &ResolvedVolume, roots: VolumeRoots<'_>) -> Option<String> {
    let bound_volume_name = || {
        let volume = pod.spec.as_ref()?.volumes.as_ref()?.iter().find(|volume| volume.name == resolved.name)?;
        roots.volumes.get(&claim(pod, volume)?.0)?.metadata.name.clone()
    };
    match resolved.content {
        VolumeContent::Empty if resolved.tmpfs.is_none() => Some(format!("kubernetes.io~empty-dir/{}", resolved.name)),
        VolumeContent::Local(_) => Some(format!("kubernetes.io~local-volume/{}", bound_volume_name()?)),
        // The PersistentVolumes of `local-path` have a CSI source.
        VolumeContent::Persistent => Some(format!("kubernetes.io~csi/{}/mount", bound_volume_name()?)),
        _ => None,
    }
}

/// Mounts a volume, unless it is mounted. `dir` is the pod's directory.
pub fn add(pod: &Pod, dir: &Path, volume: &ResolvedVolume, roots: VolumeRoots<'_>) -> io::Result<()> {
    let (Some(path), Some(uid)) = (path(pod, volume, roots), &pod.metadata.uid) else { return Ok(()) };
    let target = roots.kubelet.0.join("pods").join(uid).join("volumes").join(path);
    let inode = |path: &Path| fs::metadata(path).map(|metadata| (metadata.dev(), metadata.ino()));
    if Some(inode(&volume.path)?) == inode(&target).ok() {
        return Ok(());
    }

    // Sharing the directory later would cover this mount with a copy.
    roots.kubelet.share().map_err(io::Error::other)?;
    record(dir, &volume.name, &target)?;
    fs::create_dir_all(&target)?;

    let no_value = None::<&str>;
    mount(Some(&volume.path), &target, no_value, MsFlags::MS_BIND, no_value)?;
    // As a peer of its source, it would receive the mounts that containers make in the volume.
    Ok(mount(no_value, &target, no_value, MsFlags::MS_PRIVATE, no_value)?)
}

/// Unmounts all of a pod's volumes. Only empty directories are deleted, so no data can be lost.
pub fn remove(kubelet: &KubeletDir, dir: &Path) {
    for record in fs::read_dir(dir.join(RECORDS)).into_iter().flatten().flatten() {
        let Ok(target) = record.path().read_link() else { continue };
        while umount2(&target, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW).is_ok() {}
        let pods = kubelet.0.join("pods");
        for parent in target.ancestors().take_while(|dir| dir.starts_with(&pods) && *dir != pods) {
            let _ = fs::remove_dir(parent);
        }
        let _ = fs::remove_file(record.path());
    }
}

/// The mount point of a pod's volume, if it has one.
pub fn find(dir: &Path, volume: &str) -> Option<PathBuf> {
    dir.join(RECORDS).join(volume).read_link().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_without_volumes_has_a_directory_until_it_is_removed() {
        let temp = skiff_test_support::temp_dir("exposed");
        let kubelet = KubeletDir(temp.path().join("kubelet"));
        let own = temp.path().join("pod");

        for _ in 0..2 {
            add_pod(&kubelet, "uid", &own).unwrap();
            assert!(kubelet.0.join("pods/uid").is_dir());
        }
        remove(&kubelet, &own);
        assert_eq!(fs::read_dir(kubelet.0.join("pods")).unwrap().count(), 0);
    }
}
