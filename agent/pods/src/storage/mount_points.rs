//! Places inside a volume whose files Skiff writes, on which the same container mounts other volumes.
//!
//! The container has such a volume read-only, so whoever mounts below it finds no place and cannot make one: they are made with the files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Pod, VolumeMount};
use skiff_runtime::{Make, clean, make_in_root};

use crate::spec::resources::containers;

/// A place below a volume, and what is mounted there.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct MountPoint {
    /// Relative to the volume.
    pub path: PathBuf,
    /// The volume that is mounted there.
    pub volume: String,
    /// The part of that volume, which may be a file.
    pub part: Option<String>,
}

/// By volume, everything that the pod's containers mount directly below it.
pub fn by_volume(pod: &Pod) -> BTreeMap<&str, BTreeSet<MountPoint>> {
    let mut points = BTreeMap::<_, BTreeSet<_>>::new();
    for container in containers(pod) {
        // Cleaned as the runtime does, so `..` leads nowhere else.
        let mounts = container.volume_mounts.iter().flatten().map(|mount| (clean(Path::new(&mount.mount_path)), mount));
        let mounts: BTreeMap<_, _> = mounts.collect();
        // In this order a mount comes after the mounts around it.
        let mut around: Vec<(&PathBuf, &VolumeMount)> = Vec::new();
        for (path, mount) in &mounts {
            while around.pop_if(|(outer, _)| !path.starts_with(outer)).is_some() {}
            let nearest = around.last().filter(|(_, outer)| outer.sub_path.is_none() && outer.sub_path_expr.is_none());
            if let Some((outer_path, outer)) = nearest {
                let path = path.strip_prefix(outer_path).unwrap_or(path).to_owned();
                let point = MountPoint { path, volume: mount.name.clone(), part: mount.sub_path.clone() };
                points.entry(outer.name.as_str()).or_default().insert(point);
            }
            around.push((path, mount));
        }
    }
    points
}

/// Makes one, unless something is there. What lies among the volume's own files is left to them: they are exchanged as a whole, and it would go with them.
pub fn make(volume: &Path, path: &Path, what: Make) -> io::Result<()> {
    let first = path.components().next().map(|part| volume.join(part));
    if first.is_some_and(|first| first.is_symlink()) {
        return Ok(());
    }
    let volume = File::open(volume)?;
    make_in_root(volume.as_raw_fd(), path, what).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::fs;

    #[test]
    fn what_is_mounted_below_a_volume() {
        let check = |mounts: &[(&str, &str)], expect: &[(&str, &str)]| {
            let mounts: Vec<_> = mounts.iter().map(|(name, at)| json!({"name": name, "mountPath": at})).collect();
            let pod = json!({"spec": {"containers": [{"name": "c", "volumeMounts": mounts}]}});
            let found = by_volume(&serde_json::from_value(pod).unwrap()).remove("v").unwrap_or_default();
            let found: Vec<_> =
                found.iter().map(|point| (point.path.to_str().unwrap(), point.volume.as_str())).collect();
            assert_eq!(found, expect, "{mounts:?}");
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
    fn made_in_the_volume_and_nowhere_else() {
        let dir = std::env::temp_dir().join(format!("skiff-mount-points-{}", std::process::id()));
        let volume = dir.join("volume");
        fs::create_dir_all(volume.join("..data/own")).unwrap();
        std::os::unix::fs::symlink("..data/own", volume.join("own")).unwrap();
        std::os::unix::fs::symlink("../..", volume.join("..data/out")).unwrap();
        let check = |path: &str, what: Make, expect: Option<&str>| {
            make(&volume, Path::new(path), what).unwrap();
            assert!(expect.is_none_or(|made| volume.join(made).exists()), "{path}");
        };
        check("a/b", Make::Dir, Some("a/b"));
        check("a/file", Make::File, Some("a/file"));
        // Again, also where it is to be something else now: whoever mounts there says so.
        check("a/file", Make::Dir, Some("a/file"));
        check("own/b", Make::Dir, None);
        check("../../escaped", Make::Dir, Some("escaped"));
        check("..data/out/escaped", Make::File, Some("escaped"));
        assert!(!volume.join("own/b").exists());
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "nothing beside the volume");
        fs::remove_dir_all(dir).unwrap();
    }
}
