//! Notes the mounts that a Compose folder's data is on, and recognises when one is absent.
//!
//! A disk is known only by its mount point, because device numbers change, and another disk may take its place.

use serde::{Deserialize, Serialize};
use skiff_base::mountinfo::{self, Mount};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// A folder with only these has no data: they come with a new file system, or with a checkout of the project.
pub const PLACEHOLDERS: [&str; 5] = ["lost+found", ".gitkeep", ".gitignore", ".keep", STAGING];
/// The name, or its end, of a copy that is not yet in place.
pub const STAGING: &str = ".skiff-restoring";
/// File systems that programs mount and remove as they run, perhaps the folder's own service.
const TRANSIENT: [&str; 7] = ["fuse", "overlay", "nsfs", "squashfs", "proc", "sysfs", "devtmpfs"];

/// Each mount point, and whether it is a lasting one.
pub struct MountTable(Vec<(PathBuf, bool)>);

impl MountTable {
    pub fn read() -> io::Result<MountTable> {
        Ok(MountTable::new(mountinfo::read()?))
    }

    fn new(mounts: Vec<Mount>) -> MountTable {
        let entries = mounts.into_iter().map(|mount| {
            let kind = mount.file_system.split('.').next().unwrap_or_default();
            (mount.point, !TRANSIENT.contains(&kind))
        });
        MountTable(entries.collect())
    }

    /// The innermost mount point at or above a path without links.
    pub fn covering(&self, path: &Path) -> &Path {
        self.points().filter(|point| path.starts_with(point)).max().unwrap_or(Path::new("/"))
    }

    pub fn inside(&self, path: &Path) -> Option<&Path> {
        self.points().find(|point| *point != path && point.starts_with(path))
    }

    fn points(&self) -> impl Iterator<Item = &Path> {
        self.0.iter().map(|(point, _)| point.as_path())
    }
}

/// Where the file systems with a folder's data were mounted.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Disks {
    mount_point: PathBuf,
    inner_mount_points: Vec<PathBuf>,
}

impl Disks {
    pub fn of(real_path: &Path, table: &MountTable) -> Disks {
        let lasting = table.0.iter().filter(|(point, is_lasting)| *is_lasting && point.to_str().is_some());
        let inside =
            lasting.map(|(point, _)| point).filter(|point| *point != real_path && point.starts_with(real_path));
        Disks { mount_point: table.covering(real_path).into(), inner_mount_points: inside.cloned().collect() }
    }

    /// The mount point of the folder's own disk, if that is not mounted.
    pub fn absent(&self, real_path: &Path, table: &MountTable) -> Option<&Path> {
        let is_mounted = table.covering(real_path).starts_with(&self.mount_point);
        (!is_mounted).then_some(self.mount_point.as_path())
    }

    /// The mount points inside the folder at which nothing is mounted.
    pub fn absent_inside(&self, table: &MountTable) -> Vec<&Path> {
        self.inner_mount_points.iter().map(PathBuf::as_path).filter(|point| table.covering(point) != *point).collect()
    }
}

/// Whether someone has put data at a path since `record` was written. What a disk has covered all that time is older.
pub fn is_filled_since(path: &Path, record: &Path) -> io::Result<bool> {
    if !path.try_exists()? {
        return Ok(false);
    }

    let found = path.metadata()?;
    let recorded = record.metadata()?;
    Ok((found.ctime(), found.ctime_nsec()) > (recorded.mtime(), recorded.mtime_nsec()) && has_files(path)?)
}

/// Empty directories do not count, because any pod's mount creates them.
fn has_files(path: &Path) -> io::Result<bool> {
    if !path.is_dir() {
        return Ok(true);
    }

    let mut dirs = vec![path.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if PLACEHOLDERS.contains(&&*entry.file_name().to_string_lossy()) {
                continue;
            }
            if !entry.file_type()?.is_dir() {
                return Ok(true);
            }
            dirs.push(entry.path());
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is `POINT` or `POINT=TYPE`.
    fn table(mounts: &str) -> MountTable {
        let line = |mount: &str| {
            let (point, kind) = mount.split_once('=').unwrap_or((mount, "ext4"));
            format!("2 1 8:{} / {point} rw shared:1 - {kind} /dev/x rw\n", mounts.len())
        };
        MountTable::new(mountinfo::parse(mounts.split(' ').map(line).collect::<String>().as_bytes()))
    }

    #[test]
    fn a_disk_is_absent_if_nothing_is_mounted_in_its_place() {
        let folder = Path::new("/mnt/a/db");
        for (case, before, now, expected) in [
            ("the system disk", "/", "/", None),
            ("another device number", "/ /mnt/a", "/ /boot /mnt/a", None),
            ("its own disk", "/ /mnt/a/db", "/", Some("/mnt/a/db")),
            ("below a mount", "/ /mnt /mnt/a", "/ /mnt /mnt/ab", Some("/mnt/a")),
            ("moved to its own disk", "/ /mnt/a", "/ /mnt/a/db", None),
            ("a disk inside", "/ /mnt/a/db/wal", "/", Some("/mnt/a/db/wal")),
            ("a program's mount inside", "/ /mnt/a/db/cloud=fuse.rclone", "/", None),
        ] {
            let disks = Disks::of(folder, &table(before));
            let absent = disks.absent(folder, &table(now)).or(disks.absent_inside(&table(now)).pop());
            assert_eq!(absent, expected.map(Path::new), "{case}");
        }
    }
}
