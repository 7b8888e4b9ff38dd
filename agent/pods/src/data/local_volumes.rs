//! The node's `local-path` directories, and its records of which of them exist.
//!
//! A volume's directory is created once. If it is absent later, its disk is unmounted or lost, and a database must not
//! start on an empty replacement. The records are beside the volume directory, so they remain when its disk does not.
//! They also note mount points, because an unmounted disk may uncover an outdated copy.

use crate::life::observed::{AwaitedData, Sandbox};
use crate::life::record::PodRecord;
use crate::volumes::set_group_and_mode;
use parking_lot::Mutex;
use skiff_runtime::{durable, private};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The record of the volume directory itself. No volume's name starts with a dot.
const DISK: &str = ".disk";
/// The record of a directory that is on another mount than its parent. Other records hold an inode number.
const MOUNT: &str = "mount";
/// Pods start concurrently, and may share a volume, which a restore or a move may just be putting in place.
static RECORDING: Mutex<()> = Mutex::new(());

/// Why a volume cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LocalVolumeError {
    #[error(
        "the disk with this node's volumes is missing from {0}; mount it. If it is lost, or the volumes were moved on \
         purpose, run `skiff start-empty volume-disk` on the node"
    )]
    DiskMissing(PathBuf),
    #[error(
        "the data of the volume is missing from {path}; mount its disk, or run `skiff backup restore FILE \
         --volume NAMESPACE/CLAIM`, or on the node `skiff backup restore FILE --volumes-only --volume {name}`. To go \
         on without the data, run `skiff start-empty volume {name}` there"
    )]
    Missing { name: String, path: PathBuf },
    #[error("cannot access the node's volumes or their records: {0}")]
    Io(#[from] io::Error),
}

/// The `local-path` volumes of one node. All methods block.
#[derive(Clone, Debug)]
pub struct LocalVolumes {
    dir: PathBuf,
    records: PathBuf,
}

impl LocalVolumes {
    /// `dir` has one directory for each volume.
    pub fn new(dir: &Path) -> LocalVolumes {
        LocalVolumes { dir: dir.to_owned(), records: dir.with_file_name("volume-records") }
    }

    /// Records the volumes that are present, which a restore may have created. COMPAT(0.2): those agents recorded none.
    pub(crate) fn record_existing(&self) -> Result<(), LocalVolumeError> {
        let _turn = RECORDING.lock();
        self.check_disk()?;

        for name in names(&self.dir)? {
            if !self.is_missing(&name)? {
                self.record(&name, &self.dir.join(&name))?;
            }
        }
        Ok(self.record(DISK, &self.dir)?)
    }

    /// Creates the directory of a new volume, or checks that of a used one. `was_used` is the cluster's knowledge,
    /// which outlives this machine.
    pub(crate) fn prepare(&self, name: &str, was_used: bool, group: Option<u32>) -> Result<(), LocalVolumeError> {
        let _turn = RECORDING.lock();
        let path = self.dir.join(name);
        if was_used && !path.try_exists()? && self.recorded(name)?.is_none() {
            self.write_record(name, "")?;
        }

        self.check(name)?;
        self.create(name, group)?;

        // A full system disk must not keep a pod from a volume that is present.
        if let Err(error) = self.record(name, &path).and_then(|()| self.record(DISK, &self.dir)) {
            tracing::warn!(volume = name, "cannot record that the volume exists: {error}");
        }
        Ok(())
    }

    /// Fails if a volume has existed and is missing now.
    pub fn check(&self, name: &str) -> Result<(), LocalVolumeError> {
        if !self.is_disk_unmounted()? && self.is_missing(name)? {
            return Err(LocalVolumeError::Missing { name: name.to_owned(), path: self.dir.join(name) });
        }
        self.check_disk()
    }

    /// Fails if the volume directory is not the one that held the volumes. The returning disk would hide a volume that
    /// was created there meanwhile.
    pub fn check_disk(&self) -> Result<(), LocalVolumeError> {
        let volumes = names(&self.records)?;
        let lacks_all = !volumes.is_empty() && !volumes.iter().any(|name| self.dir.join(name).exists());

        if is_stand_in(self.recorded(DISK)?.as_deref(), observe(&self.dir)?.as_deref(), lacks_all) {
            return Err(LocalVolumeError::DiskMissing(self.dir.clone()));
        }
        Ok(())
    }

    /// Reports a missing disk, or else the missing volumes for which a pod in `pods_dir` waits. The data of a retained
    /// volume that an operator has removed is no fault.
    pub fn faults(&self, pods_dir: &Path) -> Vec<LocalVolumeError> {
        let missing = match self.check_disk().and_then(|()| Ok(self.missing()?)) {
            Ok(missing) => missing,
            Err(error) => return vec![error],
        };

        let is_awaited =
            |name: &&String| awaited_data(pods_dir).any(|data| data == AwaitedData::Volume((*name).clone()));
        missing.iter().filter(is_awaited).filter_map(|name| self.check(name).err()).collect()
    }

    /// Lists the recorded volumes that are missing.
    pub fn missing(&self) -> io::Result<Vec<String>> {
        let mut missing = Vec::new();
        for name in names(&self.records)? {
            if self.is_missing(&name)? {
                missing.push(name);
            }
        }
        Ok(missing)
    }

    /// Accepts whatever is at a volume's path as the volume, and creates an empty directory if nothing is.
    pub fn accept_volume(&self, name: &str) -> io::Result<()> {
        let _turn = RECORDING.lock();
        self.create(name, None)?;
        self.record(name, &self.dir.join(name))
    }

    /// Accepts the present volume directory in place of the missing disk. Volumes that it lacks stay missing.
    pub fn accept_disk(&self) -> io::Result<()> {
        let _turn = RECORDING.lock();
        private::dir(&self.dir)?;
        self.record(DISK, &self.dir)
    }

    /// Forgets a volume after `remove` has taken its directory away. It waits for an unmounted disk, on which the data
    /// would otherwise stay forever.
    pub(crate) fn delete(&self, name: &str, remove: impl FnOnce() -> io::Result<()>) -> Result<(), LocalVolumeError> {
        if self.is_disk_unmounted()? {
            return Err(LocalVolumeError::DiskMissing(self.dir.clone()));
        }

        remove()?;
        Ok(durable::remove(&self.records.join(name))?)
    }

    fn is_disk_unmounted(&self) -> io::Result<bool> {
        Ok(is_stand_in(self.recorded(DISK)?.as_deref(), observe(&self.dir)?.as_deref(), false))
    }

    fn is_missing(&self, name: &str) -> io::Result<bool> {
        let path = self.dir.join(name);
        let found = observe(&path)?;
        let is_empty = fs::read_dir(&path).is_ok_and(|mut entries| entries.next().is_none());

        // A copy of the whole directory gives a new inode also to a volume that was always empty.
        let lacks_content = found.is_none() || (is_empty && self.recorded(DISK)? == observe(&self.dir)?);
        Ok(is_stand_in(self.recorded(name)?.as_deref(), found.as_deref(), lacks_content))
    }

    /// An existing directory retains the owner and mode that its pods set.
    fn create(&self, name: &str, group: Option<u32>) -> io::Result<()> {
        let path = self.dir.join(name);
        if path.try_exists()? {
            return Ok(());
        }

        private::dir(&self.dir)?;
        fs::create_dir(&path)?;
        set_group_and_mode(&path, group, 0o777)?;

        // A power cut must not leave a record without its directory.
        path.ancestors().take(3).try_for_each(|dir| File::open(dir)?.sync_all())
    }

    fn recorded(&self, name: &str) -> io::Result<Option<String>> {
        durable::read(&self.records.join(name))
    }

    fn record(&self, name: &str, path: &Path) -> io::Result<()> {
        match observe(path)? {
            Some(found) if self.recorded(name)?.as_ref() != Some(&found) => self.write_record(name, &found),
            _ => Ok(()),
        }
    }

    fn write_record(&self, name: &str, text: &str) -> io::Result<()> {
        private::dir(&self.records)?;
        durable::write(&self.records.join(name), text.as_bytes())
    }
}

/// The data for which the pods in `pods_dir` wait.
pub(crate) fn awaited_data(pods_dir: &Path) -> impl Iterator<Item = AwaitedData> {
    let pods = fs::read_dir(pods_dir).into_iter().flatten().flatten();
    pods.filter_map(|pod| match PodRecord::load(&pod.path())?.observed.sandbox {
        Sandbox::Failed { awaited, .. } => awaited,
        _ => None,
    })
}

/// Whether what was `found` at a path only stands in for the `recorded` directory. Another inode alone proves nothing,
/// because an operator may have copied the data.
fn is_stand_in(recorded: Option<&str>, found: Option<&str>, lacks_content: bool) -> bool {
    match (recorded, found) {
        (None, _) | (_, Some(MOUNT)) => false,
        (Some(MOUNT), _) => true,
        _ => lacks_content && recorded != found,
    }
}

/// Describes a directory as in its record, or returns `None` if it is absent.
fn observe(path: &Path) -> io::Result<Option<String>> {
    if !path.try_exists()? {
        return Ok(None);
    }

    let is_mount = durable::mount_point(path)? != durable::mount_point(path.parent().unwrap_or(path))?;
    Ok(Some(if is_mount { MOUNT.to_owned() } else { path.metadata()?.ino().to_string() }))
}

/// The entries of a directory that can be volumes.
fn names(dir: &Path) -> io::Result<Vec<String>> {
    if !dir.try_exists()? {
        return Ok(Vec::new());
    }

    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.retain(|name| !name.starts_with('.') && name != "lost+found");
    names.sort();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognises_a_stand_in_for_missing_data() {
        for (case, recorded, found, lacks_content, expect) in [
            ("first use", None, None, true, false),
            ("deleted", Some("7"), None, true, true),
            ("replaced by an empty directory", Some("7"), Some("8"), true, true),
            ("copied", Some("7"), Some("8"), false, false),
            ("emptied in place", Some("7"), Some("7"), true, false),
            ("moved to its own disk", Some("7"), Some(MOUNT), false, false),
            ("unmounted, which uncovers an old copy", Some(MOUNT), Some("7"), false, true),
            ("a new disk", Some(MOUNT), Some(MOUNT), true, false),
        ] {
            assert_eq!(is_stand_in(recorded, found, lacks_content), expect, "{case}");
        }
    }

    #[test]
    fn a_missing_volume_is_recreated_only_on_request() {
        let temp = skiff_test_support::temp_dir("local-volumes");
        let base = temp.path().join("base");
        let volumes = LocalVolumes::new(&base.join("volumes"));
        fs::create_dir_all(base.join("volumes/older")).unwrap();
        volumes.record_existing().unwrap();
        volumes.prepare("first", false, None).unwrap();
        assert!(matches!(volumes.prepare("elsewhere", true, None), Err(LocalVolumeError::Missing { .. })));

        fs::rename(base.join("volumes"), base.join("unplugged")).unwrap();
        assert!(matches!(volumes.prepare("first", false, None), Err(LocalVolumeError::Missing { .. })));
        assert!(matches!(volumes.prepare("new", false, None), Err(LocalVolumeError::DiskMissing(_))));
        assert!(!base.join("volumes").exists());

        volumes.accept_disk().unwrap();
        volumes.prepare("new", false, None).unwrap();
        volumes.accept_volume("first").unwrap();
        volumes.prepare("first", true, None).unwrap();
        volumes.delete("elsewhere", || Ok(())).unwrap();
        assert_eq!(volumes.missing().unwrap(), ["older"]);

        fs::rename(base.join("volumes/new"), base.join("moved")).unwrap();
        fs::create_dir(base.join("volumes/new")).unwrap();
        assert_eq!(volumes.missing().unwrap(), ["new", "older"]);
    }

    #[test]
    fn a_volume_is_accepted_while_its_pod_starts() {
        let temp = skiff_test_support::temp_dir("local-volumes");
        let volumes = LocalVolumes::new(&temp.path().join("volumes"));

        for name in (0..30).map(|number| format!("restored-{number}")) {
            fs::create_dir_all(volumes.dir.join(&name).join("data")).unwrap();
            std::thread::scope(|scope| {
                scope.spawn(|| volumes.prepare(&name, true, None).unwrap());
                scope.spawn(|| volumes.accept_volume(&name).unwrap());
            });
            assert_eq!(volumes.recorded(&name).unwrap(), observe(&volumes.dir.join(&name)).unwrap());
        }
    }

    #[test]
    fn a_missing_volume_is_a_fault_only_while_a_pod_waits_for_it() {
        let agent = skiff_test_support::temp_dir("volume-faults");
        let pods_dir = agent.path().join("pods");
        let volumes = LocalVolumes::new(&agent.path().join("volumes"));
        volumes.prepare("present", false, None).unwrap();
        volumes.prepare("data", true, None).unwrap_err();

        for (awaited, faults) in [
            (Some(AwaitedData::Volume("data".into())), 1),
            (Some(AwaitedData::Volume("data-2".into())), 0),
            (Some(AwaitedData::Folder("data".into())), 0),
            (None, 0),
        ] {
            let mut record =
                PodRecord { pod: Default::default(), observed: Default::default(), status: Default::default() };
            record.observed.sandbox = Sandbox::Failed { message: "data".into(), retry_ms: 0, awaited: awaited.clone() };
            record.save(&pods_dir.join("uid")).unwrap();

            assert_eq!(volumes.faults(&pods_dir).len(), faults, "{awaited:?}");
        }
    }
}
