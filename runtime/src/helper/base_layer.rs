//! A shared bottom layer with the mount points that nearly every container needs.
//!
//! Without it, each container creates those that its image lacks in its writable layer: up to twelve inodes on disk.
//! The image hides the layer's entries, and a mount point that is still missing is created as usual.

use crate::spec::Mount;
use std::fs::{self, File};
use std::io;
use std::path::Path;

const KERNEL_DIRS: [&str; 3] = ["proc", "sys", "dev"];
/// A layer has only those that its containers mount on, so there is one layer for each combination in use.
const OPTIONAL: [(&str, IsKind); 4] = [
    ("etc/hosts", Path::is_file),
    ("etc/hostname", Path::is_file),
    ("etc/resolv.conf", Path::is_file),
    ("var/run/secrets/kubernetes.io/serviceaccount/", Path::is_dir),
];

type IsKind = fn(&Path) -> bool;

/// Opens the layer for a container with these mounts, creating it in `layers` if needed. The umask must be 022.
pub fn open(layers: &Path, mounts: &[Mount]) -> io::Result<File> {
    let is_used = OPTIONAL.map(|(path, is_kind)| {
        let is_target = |mount: &&Mount| Path::new(&mount.target).strip_prefix("/") == Ok(Path::new(path));
        mounts.iter().find(is_target).is_some_and(|mount| mount.sub_path.is_empty() && is_kind(&mount.source))
    });
    let layer = layers.join(is_used.map(|is_used| if is_used { "1" } else { "0" }).concat());

    // This directory is created last. Containers that start together all complete the layer before they mount it.
    if !layer.join(KERNEL_DIRS[2]).exists() {
        for ((path, _), _) in OPTIONAL.iter().zip(is_used).filter(|(_, is_used)| *is_used) {
            let (dir, file) = path.rsplit_once('/').unwrap_or_default();
            fs::create_dir_all(layer.join(dir))?;
            if !file.is_empty() {
                File::options().append(true).create(true).open(layer.join(path))?;
            }
        }
        KERNEL_DIRS.iter().try_for_each(|dir| fs::create_dir_all(layer.join(dir)))?;
    }

    File::open(layer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fd_path;

    #[test]
    fn has_only_the_mount_points_in_use() {
        let temp = skiff_test_support::temp_dir("base-layer");
        let layers = temp.path().join("layers");
        let mount =
            |source: &str, target: &str| Mount { source: source.into(), target: target.into(), ..Mount::default() };
        let token = "/var/run/secrets/kubernetes.io/serviceaccount";

        let check = |mounts: &[Mount], expected: [bool; 3]| {
            let layer = open(&layers, mounts).unwrap();
            let in_layer = |path: &str| std::path::PathBuf::from(fd_path(&layer) + path);
            assert_eq!(
                [in_layer("/etc").exists(), in_layer("/etc/hosts").is_file(), in_layer(token).is_dir()],
                expected
            );
            assert!(in_layer("/proc").is_dir());
        };

        check(&[mount("/proc/version", "/etc/hosts"), mount("/proc", token)], [true; 3]);
        check(&[mount("/proc/version", "/etc/hostname")], [true, false, false]);
        check(&[mount("/proc", "/etc/hosts"), mount("/proc/version", token)], [false; 3]);
    }
}
