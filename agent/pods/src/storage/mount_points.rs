//! Mount points for volumes that are nested inside a projected volume.
//!
//! Projected volumes are read-only in the container, so the runtime cannot create mount points in them. They are
//! created together with the files.

use crate::spec::resources::containers;
use k8s_openapi::api::core::v1::{Pod, VolumeMount};
use skiff_runtime::{EntryKind, clean, create_in_root};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

/// A nested mount inside a volume.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct MountPoint {
    /// Relative to the volume.
    pub path: PathBuf,
    /// The volume that is mounted there.
    pub volume: String,
    /// The `subPath`, which may be a file.
    pub part: Option<String>,
}

/// The mounts nested directly inside each volume.
pub fn by_volume(pod: &Pod) -> BTreeMap<&str, BTreeSet<MountPoint>> {
    let mut points = BTreeMap::<_, BTreeSet<_>>::new();
    for container in containers(pod) {
        // Normalized as in the runtime, so `..` resolves identically.
        let mounts = container.volume_mounts.iter().flatten().map(|mount| (clean(Path::new(&mount.mount_path)), mount));
        let mounts: BTreeMap<_, _> = mounts.collect();

        // In this order, parents precede nested mounts.
        let mut enclosing: Vec<(&PathBuf, &VolumeMount)> = Vec::new();
        for (path, mount) in &mounts {
            while enclosing.pop_if(|(outer, _)| !path.starts_with(outer)).is_some() {}
            let nearest =
                enclosing.last().filter(|(_, outer)| outer.sub_path.is_none() && outer.sub_path_expr.is_none());
            if let Some((outer_path, outer)) = nearest {
                let path = path.strip_prefix(outer_path).unwrap_or(path).to_owned();
                let point = MountPoint { path, volume: mount.name.clone(), part: mount.sub_path.clone() };
                points.entry(outer.name.as_str()).or_default().insert(point);
            }
            enclosing.push((path, mount));
        }
    }
    points
}

/// Creates a mount point unless it exists. Paths below the volume's own files are skipped, because an atomic update
/// would remove them.
pub fn create(volume: &Path, path: &Path, kind: EntryKind) -> io::Result<()> {
    let first = path.components().next().map(|part| volume.join(part));
    if first.is_some_and(|first| first.is_symlink()) {
        return Ok(());
    }
    let volume = File::open(volume)?;
    create_in_root(volume.as_raw_fd(), path, kind).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;
    use std::fs;

    #[test]
    fn finds_nested_mounts() {
        let check = |mounts: &[(&str, &str)], expected: &[(&str, &str)]| {
            let mounts: Vec<_> =
                mounts.iter().map(|(name, mount_path)| json!({"name": name, "mountPath": mount_path})).collect();
            let pod = json!({"spec": {"containers": [{"name": "c", "volumeMounts": mounts}]}});
            let found = by_volume(&skiff_json::from_value(pod).unwrap()).remove("v").unwrap_or_default();
            let found: Vec<_> =
                found.iter().map(|point| (point.path.to_str().unwrap(), point.volume.as_str())).collect();

            assert_eq!(found, expected, "{mounts:?}");
        };

        check(&[("v", "/etc/app")], &[]);
        check(&[("v", "/etc/app"), ("w", "/etc/application")], &[]);
        check(&[("v", "/etc/app"), ("w", "/etc")], &[]);
        check(&[("w", "/etc/app/more"), ("v", "/etc/app/")], &[("more", "w")]);
        check(&[("v", "/a"), ("w", "/a/b/c"), ("x", "/a/b/c/d")], &[("b/c", "w")]);
        check(&[("v", "/a"), ("v", "/a/b")], &[("b", "v")]);

        // The runtime mounts these at /etc/nologin and /a/b.
        check(&[("v", "/a"), ("w", "/a/../../../etc/nologin")], &[]);
        check(&[("v", "/a"), ("w", "/x/../a/./b")], &[("b", "w")]);
    }

    #[test]
    fn creates_mount_points_only_inside_volume() {
        let temp = skiff_test_support::temp_dir("mount-points");
        let dir = temp.path().join("dir");
        let volume = dir.join("volume");

        fs::create_dir_all(volume.join("..data/own")).unwrap();
        std::os::unix::fs::symlink("..data/own", volume.join("own")).unwrap();
        std::os::unix::fs::symlink("../..", volume.join("..data/out")).unwrap();

        let check = |path: &str, kind: EntryKind, expected: Option<&str>| {
            create(&volume, Path::new(path), kind).unwrap();
            assert!(expected.is_none_or(|created| volume.join(created).exists()), "{path}");
        };

        check("a/b", EntryKind::Dir, Some("a/b"));
        check("a/file", EntryKind::File, Some("a/file"));

        // A repeated call succeeds even with a different type. The mount reports any mismatch.
        check("a/file", EntryKind::Dir, Some("a/file"));
        check("own/b", EntryKind::Dir, None);
        check("../../escaped", EntryKind::Dir, Some("escaped"));
        check("..data/out/escaped", EntryKind::File, Some("escaped"));
        assert!(!volume.join("own/b").exists());
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "nothing beside the volume");
    }
}
