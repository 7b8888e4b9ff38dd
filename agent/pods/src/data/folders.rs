//! The node's records of the folders in which Compose services keep data, and the restore of such a folder.
//!
//! A backup reads only a recorded folder, and only where it was when a pod mounted it, so a link that a tenant has
//! planted since leads nowhere. As in Docker, a folder that a user deletes is created again. But one that has existed
//! in the cluster and never on this machine is awaited, because the machine replaces a lost one. So is one
//! whose disk is not mounted.

use super::folder_disks::{Disks, MountTable, PLACEHOLDERS, STAGING, is_filled_since};
use super::local_volumes::awaited_data;
use crate::life::observed::AwaitedData;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use skiff_compose_proto::folders::{COPIES, Folder, State, is_id};
use skiff_runtime::{durable, private};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, chown};
use std::path::{Path, PathBuf};

/// A single file that a service mounts counts as a folder. Its copy is a tree with only this entry.
pub const SINGLE_FILE: &str = ".skiff-file";
static RECORDING: Mutex<()> = Mutex::new(());

#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    #[error(
        "the folder {} had data, which is missing from this machine; copy it there, or run `skiff backup restore FILE \
         --volume {folder}`. To go on without the data, run `skiff start-empty volume {}` on the node",
        folder.path, folder.id()
    )]
    Awaited { folder: Folder },
    #[error(
        "the folder {} had data on a disk that is not mounted at {mount_point}; mount it. If the disk is lost, run \
         `skiff backup restore FILE --volume {folder}`. To go on with what is there now, run `skiff start-empty volume \
         {}` on the node",
        folder.path, folder.id()
    )]
    DiskMissing { folder: Box<Folder>, mount_point: PathBuf },
    #[error("{0} is missing from the node; mount its disk, or restore it")]
    Missing(String),
    #[error("{path} leads to {real_path}, where no pod has mounted it; replace the link with a folder or a bind mount")]
    Redirected { path: String, real_path: PathBuf },
    #[error(
        "{0} is a mount point and has data, which a restore cannot move aside; stop its services, move its content \
         elsewhere, and repeat the restore"
    )]
    MountPoint(String),
    #[error(
        "a disk is mounted inside {path}, at {mount_point}, and would move aside with the present data; stop its \
         services, unmount the disk, and repeat the restore. Then move the files restored there onto the disk, and \
         mount it again"
    )]
    MountInside { path: String, mount_point: PathBuf },
    #[error("{0}")]
    Unsupported(&'static str),
    #[error("no pod on this machine has mounted it")]
    NotRecorded,
    #[error("cannot access the folder or its record: {0}")]
    Io(#[from] io::Error),
}

impl FolderError {
    /// The folder whose data must return before a pod can start.
    pub(crate) fn awaited(&self) -> Option<AwaitedData> {
        match self {
            FolderError::Awaited { folder } => Some(AwaitedData::Folder(folder.id())),
            FolderError::DiskMissing { folder, .. } => Some(AwaitedData::Folder(folder.id())),
            _ => None,
        }
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    folder: Folder,
    is_awaited: bool,
    #[serde(flatten)]
    disks: Disks,
}

/// All methods block.
#[derive(Clone, Debug)]
pub struct LocalFolders {
    records: PathBuf,
}

impl LocalFolders {
    /// `volumes_dir` is `agent/volumes` in the data directory.
    pub fn new(volumes_dir: &Path) -> LocalFolders {
        LocalFolders { records: volumes_dir.with_file_name("folder-records") }
    }

    /// A private directory on the agent's disk, which exists once a folder is recorded.
    pub fn scratch(&self) -> &Path {
        &self.records
    }

    /// Fails if a pod must wait for the data of a folder that it mounts, or of one above or below that. `used` are the
    /// folders that have existed in the cluster.
    pub(crate) fn check_present(&self, mounted: &Folder, used: &[Folder]) -> Result<(), FolderError> {
        let records = self.all()?;
        let is_related = |folder: &Folder| folder.contains(mounted) || mounted.contains(folder);
        let is_known = |folder: &Folder| records.iter().any(|record| record.folder.contains(folder));

        for record in records.iter().filter(|record| is_related(&record.folder)) {
            self.check_disks(record)?;
        }

        // The outermost first, because its restore brings the others back, also those that are empty.
        let mut unknown: Vec<_> = used.iter().filter(|folder| is_related(folder) && !is_known(folder)).collect();
        unknown.sort_by_key(|folder| folder.path.len());
        for folder in unknown {
            if !has_data(&folder.path)? {
                self.write(folder.clone(), true)?;
                return Err(FolderError::Awaited { folder: folder.clone() });
            }
        }

        // Creating a folder inside an awaited one would pass for the return of its data.
        for record in records.into_iter().filter(|record| record.is_awaited && is_related(&record.folder)) {
            if !has_data(&record.folder.path)? {
                return Err(FolderError::Awaited { folder: record.folder });
            }
        }
        Ok(())
    }

    /// Reports the missing disks for which a pod in `pods_dir` waits. It touches no other folder, whose disk may hang.
    pub fn faults(&self, pods_dir: &Path) -> Vec<FolderError> {
        let records = match self.all() {
            Ok(records) => records,
            Err(error) => return vec![error.into()],
        };
        if records.is_empty() {
            return Vec::new();
        }

        let awaited: Vec<_> = awaited_data(pods_dir).collect();
        let is_awaited = |record: &&Record| awaited.contains(&AwaitedData::Folder(record.folder.id()));
        records.iter().filter(is_awaited).filter_map(|record| self.check_disks(record).err()).collect()
    }

    fn check_disks(&self, record: &Record) -> Result<(), FolderError> {
        let missing = |mount_point| FolderError::DiskMissing { folder: record.folder.clone().into(), mount_point };
        self.missing_disk(record)?.map(missing).map_or(Ok(()), Err)
    }

    /// The mount point of a disk that had data of the folder, unless it is mounted or a user has moved the data.
    fn missing_disk(&self, record: &Record) -> io::Result<Option<PathBuf>> {
        let Record { folder, disks, .. } = record;
        let path = Path::new(&folder.path);
        let real_path = Path::new(&folder.real_path);
        let file = self.records.join(folder.id());

        // This comes first, because it triggers an automount.
        let has_data = has_data(&folder.path)?;
        if has_data && resolve(path)? != real_path {
            return Ok(None);
        }

        let table = MountTable::read()?;
        if let Some(point) = disks.absent(real_path, &table) {
            return Ok((!is_filled_since(path, &file)?).then(|| point.into()));
        }
        for point in disks.absent_inside(&table) {
            if point.try_exists()? && !is_filled_since(point, &file)? {
                return Ok(Some(point.into()));
            }
        }
        Ok(None)
    }

    /// Records a folder that a pod is about to write to, after [`check_present`](Self::check_present).
    pub(crate) fn record(&self, folder: &Folder) -> io::Result<()> {
        for record in self.all()?.iter().filter(|record| record.is_awaited && record.folder.contains(folder)) {
            self.accept(&record.folder)?;
        }

        // A full system disk must not keep a pod from a folder that is present.
        if let Err(error) = self.accept(folder) {
            tracing::warn!(%folder, "cannot record that the folder exists: {error}");
        }
        Ok(())
    }

    /// Takes whatever is at the path as the folder, also nothing.
    pub fn accept(&self, folder: &Folder) -> io::Result<()> {
        let real_path = resolve(Path::new(&folder.path))?.display().to_string();
        self.write(Folder { real_path, ..folder.clone() }, false)
    }

    /// Makes pods wait for a folder, unless it has data or is this machine's own. Returns whether they need not.
    pub fn await_data(&self, folder: &Folder) -> io::Result<bool> {
        let is_present = has_data(&folder.path)? || self.is_own(folder)?;
        if !is_present {
            self.write(folder.clone(), true)?;
        }
        Ok(is_present)
    }

    /// Whether pods of this machine have used the folder that is there, which may always have been empty.
    fn is_own(&self, folder: &Folder) -> io::Result<bool> {
        let Some(record) = self.read(&folder.id())? else { return Ok(false) };
        Ok(!self.is_missing(&record)? && Path::new(&folder.path).is_dir())
    }

    fn is_missing(&self, record: &Record) -> io::Result<bool> {
        Ok(record.is_awaited || self.missing_disk(record)?.is_some())
    }

    /// The folder with this ID, if its pods wait for it.
    pub fn awaited(&self, id: &str) -> io::Result<Option<Folder>> {
        let Some(record) = self.read(id)? else { return Ok(None) };
        Ok(self.is_missing(&record)?.then_some(record.folder))
    }

    /// `is_mounted` is whether a running pod writes to it. COMPAT(0.3): those agents started it without a record.
    pub fn state(&self, folder: &Folder, is_mounted: bool) -> io::Result<State> {
        if is_mounted && self.read(&folder.id())?.is_none() {
            self.accept(folder)?;
        }
        let Some(record) = self.read(&folder.id())? else { return Ok(State::Unknown) };
        if self.is_missing(&record)? {
            return Ok(State::Unknown);
        }

        let real_path = Path::new(&record.folder.real_path);
        let found = match real_path.metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(State::Deleted),
            found => found?,
        };
        Ok(match self.check_outside_data_dir(real_path) {
            _ if !found.is_dir() && !found.is_file() => State::NoData,
            Err(error) => State::Unsupported(error.to_string()),
            Ok(()) => State::Present(record.folder.real_path),
        })
    }

    /// The recorded folder with this ID, if a backup may read its `real_path`.
    pub fn readable(&self, id: &str) -> Result<Folder, FolderError> {
        let record = self.read(id)?.ok_or(FolderError::NotRecorded)?;
        // What an unmounted disk uncovers must not count as a newer copy.
        self.check_disks(&record)?;

        let Record { folder, is_awaited, .. } = record;
        if is_awaited {
            return Err(FolderError::Missing(folder.path));
        }

        let real_path = resolve(Path::new(&folder.path))?;
        if real_path != Path::new(&folder.real_path) {
            return Err(FolderError::Redirected { path: folder.path, real_path });
        }

        if !real_path.exists() {
            return Err(FolderError::Missing(folder.path));
        }
        self.check_outside_data_dir(&real_path).map(|()| folder)
    }

    /// Notes the disks that a [`readable`](Self::readable) folder is on now, which may be newer than its pods.
    pub fn note_disks(&self, folder: &Folder) {
        if let Err(error) = self.write(folder.clone(), false) {
            tracing::warn!(%folder, "cannot record the folder's disks: {error}");
        }
    }

    /// Returns where a restore would write, or why it cannot.
    pub fn check_restorable(&self, folder: &Folder) -> Result<PathBuf, FolderError> {
        let target = self.target(folder)?;
        let table = MountTable::read()?;

        if let Some(point) = table.inside(&target) {
            return Err(FolderError::MountInside { path: folder.path.clone(), mount_point: point.into() });
        }
        if table.covering(&target) == target && has_data(&folder.path)? {
            return Err(FolderError::MountPoint(folder.path.clone()));
        }
        Ok(target)
    }

    /// The folders of other namespaces that a restore of this one replaces too.
    pub fn others_inside(&self, folder: &Folder) -> io::Result<Vec<Folder>> {
        let real_path = resolve(Path::new(&folder.path))?;
        let is_inside = |other: &Folder| {
            let path = Path::new(&other.real_path);
            other.namespace != folder.namespace && path.starts_with(&real_path) && path.exists()
        };
        Ok(self.all()?.into_iter().map(|record| record.folder).filter(is_inside).collect())
    }

    /// Returns the new path at which a copy is built for [`install`](Self::install), on the folder's file system.
    pub fn stage(&self, folder: &Folder) -> Result<PathBuf, FolderError> {
        let target = self.check_restorable(folder)?;
        let staging = match is_mount_point(&target)? {
            true => target.join(STAGING),
            // A running pod would keep a folder that is replaced.
            false if self.is_own(folder)? && !has_data(&folder.path)? => target.join(STAGING),
            false => sibling(&target, STAGING),
        };

        // The folders above the original may have been all that kept other users from its data.
        if target.starts_with(COPIES) {
            private::dir(Path::new(COPIES))?;
        }

        DirBuilder::new().recursive(true).mode(0o755).create(staging.parent().unwrap_or(&staging))?;
        if staging.symlink_metadata().is_ok() {
            skiff_tree::remove_dir_all(&staging)?;
        }
        Ok(staging)
    }

    /// Puts a staged copy in place. Returns where the data that was there has moved.
    pub fn install(&self, folder: &Folder, staging: &Path) -> Result<Option<PathBuf>, FolderError> {
        let target = self.target(folder)?;
        // After a crash between the renames, pods wait.
        self.write(folder.clone(), true)?;

        let mut aside = None;
        if is_single_file(staging)? {
            let file = sibling(&target, SINGLE_FILE);
            fs::rename(staging.join(SINGLE_FILE), &file)?;
            fs::remove_dir(staging)?;
            aside = replace(&target, &file)?;
        } else if staging.parent() == Some(&target) {
            fill_in_place(staging, &target)?;
        } else {
            aside = replace(&target, staging)?;
        }

        nix::unistd::syncfs(File::open(&target)?).map_err(io::Error::from)?;
        for inner in self.all()?.iter().filter(|record| folder.contains(&record.folder)) {
            if self.missing_disk(inner)?.is_some() {
                self.accept(&inner.folder)?;
            }
        }
        self.accept(folder)?;
        Ok(aside)
    }

    /// Where a restore writes: at the folder's path, through no links but those that its pods followed.
    fn target(&self, folder: &Folder) -> Result<PathBuf, FolderError> {
        let real_path = resolve(Path::new(&folder.path))?;
        let recorded = self.read(&folder.id())?.map(|record| record.folder.real_path);
        let mut known = [&folder.path, &folder.real_path].into_iter().chain(&recorded);
        if !real_path.is_absolute() || !known.any(|path| real_path == Path::new(path)) {
            return Err(FolderError::Redirected { path: folder.path.clone(), real_path });
        }
        self.check_outside_data_dir(&real_path).map(|()| real_path)
    }

    fn check_outside_data_dir(&self, real_path: &Path) -> Result<(), FolderError> {
        let data_dir = resolve(self.records.ancestors().nth(2).unwrap_or(&self.records))?;
        if data_dir.starts_with(real_path) || real_path.starts_with(&data_dir) {
            return Err(FolderError::Unsupported("it overlaps Skiff's data directory; mount another folder"));
        }
        Ok(())
    }

    fn read(&self, id: &str) -> io::Result<Option<Record>> {
        let text = if is_id(id) { durable::read(&self.records.join(id))? } else { None };
        let damaged = |error| io::Error::other(format!("{id} in {} is damaged ({error})", self.records.display()));
        text.map(|text| skiff_json::from_str(&text).map_err(damaged)).transpose()
    }

    fn all(&self) -> io::Result<Vec<Record>> {
        if !self.records.try_exists()? {
            return Ok(Vec::new());
        }

        let mut records = Vec::new();
        for entry in fs::read_dir(&self.records)? {
            records.extend(self.read(&entry?.file_name().to_string_lossy())?);
        }
        Ok(records)
    }

    fn write(&self, folder: Folder, is_awaited: bool) -> io::Result<()> {
        let _turn = RECORDING.lock();
        let id = folder.id();
        let real_path = Path::new(&folder.real_path);
        // The agent's own mounts come and go.
        let has_disks = !is_awaited && self.check_outside_data_dir(real_path).is_ok();
        let disks = if has_disks { Disks::of(real_path, &MountTable::read()?) } else { Disks::default() };

        let record = Record { folder, is_awaited, disks };
        if self.read(&id)?.as_ref() == Some(&record) {
            return Ok(());
        }

        private::dir(&self.records)?;
        durable::write(&self.records.join(id), &skiff_json::to_vec(&record)?)
    }
}

/// Whether a path is a file, or a folder with more than placeholders.
pub fn has_data(path: &str) -> io::Result<bool> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Ok(Path::new(path).exists()),
        entries => entries?,
    };

    for entry in entries {
        if !PLACEHOLDERS.contains(&&*entry?.file_name().to_string_lossy()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Resolves the links in the part of a path that exists. A link that leads nowhere is an error.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    let existing = path.ancestors().find(|above| above.symlink_metadata().is_ok()).unwrap_or(&path);
    let below = path.strip_prefix(existing).map_err(io::Error::other)?;
    Ok(existing.canonicalize()?.components().chain(below.components()).collect())
}

fn is_mount_point(path: &Path) -> io::Result<bool> {
    Ok(path.try_exists()? && durable::mount_point(path)? == path)
}

fn sibling(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// A link with that name is an ordinary entry, or pods would follow it.
fn is_single_file(copy: &Path) -> io::Result<bool> {
    let is_file = copy.join(SINGLE_FILE).symlink_metadata().is_ok_and(|found| found.is_file());
    Ok(is_file && fs::read_dir(copy)?.count() == 1)
}

/// Returns where the former data has moved.
fn replace(target: &Path, new: &Path) -> io::Result<Option<PathBuf>> {
    if target.read_dir().is_ok_and(|mut entries| entries.next().is_none()) {
        fs::remove_dir(target)?;
    }

    let mut names = (1..).map(|number| sibling(target, &format!(".before-restore-{number}")));
    let aside = if target.try_exists()? { names.find(|name| name.symlink_metadata().is_err()) } else { None };
    aside.iter().try_for_each(|aside| fs::rename(target, aside))?;
    fs::rename(new, target).map(|()| aside)
}

/// Gives a folder the entries, owner and mode of the copy inside it.
fn fill_in_place(staging: &Path, target: &Path) -> io::Result<()> {
    let root = staging.symlink_metadata()?;
    for entry in fs::read_dir(staging)?.collect::<io::Result<Vec<_>>>()? {
        fs::rename(entry.path(), target.join(entry.file_name()))?;
    }

    fs::remove_dir(staging)?;
    chown(target, Some(root.uid()), Some(root.gid()))?;
    fs::set_permissions(target, root.permissions())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(root: &Path) -> (LocalFolders, impl Fn(&str) -> Folder) {
        let root = root.canonicalize().unwrap();
        let folders = LocalFolders::new(&root.join("skiff/agent/volumes"));
        (folders, move |name: &str| Folder::new("app", "n1", root.join(name).to_str().unwrap()))
    }

    fn create(folder: &Folder, file: &str) {
        fs::create_dir_all(&folder.path).unwrap();
        fs::write(Path::new(&folder.path).join(file), "").unwrap();
    }

    #[test]
    fn pods_wait_only_for_data_that_this_machine_never_had() {
        let temp = skiff_test_support::temp_dir("folders");
        let (folders, folder) = machine(temp.path());
        let waits = |name, was_used: bool| {
            let used = Vec::from_iter(was_used.then(|| folder(name)));
            let checked = folders.check_present(&folder(name), &used);
            let started = checked.map(|()| folders.record(&folder(name)).unwrap());
            matches!(started, Err(FolderError::Awaited { .. }))
        };

        assert!(!waits("reset", false));
        assert!(!waits("reset", true), "a user may delete a folder to start again");

        create(&folder("lost"), ".gitkeep");
        assert!(waits("lost", true));
        assert!(waits("lost", false), "the wait outlives `compose down`");
        assert!(waits("lost/inner", false));
        assert_eq!(folders.state(&folder("lost"), false).unwrap(), State::Unknown);

        create(&folder("lost"), "rows");
        assert!(!waits("lost", true));
        assert!(!waits("lost/inner", true), "it came back with the folder above it");
    }

    #[test]
    fn a_mount_above_or_inside_a_lost_folder_waits_for_it() {
        for (mounted, waits) in [
            ("app/data", true),
            ("app/data/empty", true),
            ("app/data/other", true),
            ("app", true),
            ("app/database", false),
        ] {
            let temp = skiff_test_support::temp_dir("folders");
            let (folders, folder) = machine(temp.path());
            let data = folder("app/data");
            let used = [folder("app/data/empty"), data.clone()];
            create(&folder("app"), "compose.yaml");

            assert_eq!(folders.check_present(&folder(mounted), &used).is_err(), waits, "{mounted}");
            assert_eq!(folders.awaited(&data.id()).unwrap().is_some(), waits, "{mounted}");
            assert_eq!(folders.check_present(&folder(mounted), &[]).is_err(), waits, "{mounted}");

            create(&data, "rows");
            folders.check_present(&folder(mounted), &used).unwrap();
        }
    }

    #[test]
    fn a_folder_whose_disk_is_not_mounted_is_missing_until_it_is_filled_or_accepted() {
        let temp = skiff_test_support::temp_dir("folders");
        let (folders, folder) = machine(temp.path());
        let data = folder("disk/db");
        let record_on_disk = |seconds_ago: i64| {
            let known = Folder { real_path: data.path.clone(), ..data.clone() };
            let record = skiff_json::json!({"folder": known, "isAwaited": false, "mountPoint": folder("disk").path});
            let file = folders.records.join(data.id());
            private::dir(&folders.records).unwrap();
            fs::write(&file, record.to_string()).unwrap();

            let seconds = file.metadata().unwrap().mtime() - seconds_ago;
            let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds.unsigned_abs());
            File::open(file).unwrap().set_modified(time).unwrap();
        };
        let waits = |name| matches!(folders.check_present(&folder(name), &[]), Err(FolderError::DiskMissing { .. }));

        record_on_disk(60);
        assert!(waits("disk/db") && waits("disk") && waits("disk/db/inner") && !waits("other"));
        assert!(matches!(folders.readable(&data.id()), Err(FolderError::DiskMissing { .. })));
        assert_eq!(folders.state(&data, false).unwrap(), State::Unknown);

        create(&folder("disk/db/empty"), ".keep");
        assert!(waits("disk/db"));
        create(&data, "rows");
        assert!(!waits("disk/db"), "the data was moved here");

        record_on_disk(-60);
        assert!(waits("disk/db"), "the disk covered this copy");
        folders.accept(&folders.awaited(&data.id()).unwrap().unwrap()).unwrap();
        assert!(!waits("disk/db"));
    }

    #[test]
    fn neither_a_backup_nor_a_restore_follows_a_new_link() {
        let temp = skiff_test_support::temp_dir("folders");
        let (folders, folder) = machine(temp.path());
        let data = folder("shared/data");
        create(&data, "rows");
        create(&folder("secret/data"), "key");

        assert!(matches!(folders.readable(&data.id()), Err(FolderError::NotRecorded)));
        folders.record(&data).unwrap();
        assert_eq!(folders.readable(&data.id()).unwrap().real_path, data.path);

        fs::rename(folder("shared").path, folder("moved").path).unwrap();
        std::os::unix::fs::symlink("secret", folder("shared").path).unwrap();
        assert!(matches!(folders.readable(&data.id()), Err(FolderError::Redirected { .. })));
        assert!(matches!(folders.stage(&data), Err(FolderError::Redirected { .. })));
        assert!(matches!(folders.stage(&folder("skiff/server")), Err(FolderError::Unsupported(_))));
    }

    #[test]
    fn a_restore_names_the_folders_of_other_projects_that_it_replaces() {
        let temp = skiff_test_support::temp_dir("folders");
        let (folders, folder) = machine(temp.path());
        let of_blog = |name| Folder { namespace: "blog".into(), ..folder(name) };
        for known in [folder("all"), folder("all/own"), of_blog("all/blog"), of_blog("allotment")] {
            create(&known, "rows");
            folders.record(&known).unwrap();
        }

        let others = folders.others_inside(&folder("all")).unwrap();
        assert_eq!(Vec::from_iter(others.iter().map(Folder::id)), [of_blog("all/blog").id()]);
    }

    #[test]
    fn a_restore_moves_existing_data_aside() {
        let temp = skiff_test_support::temp_dir("folders");
        let (folders, folder) = machine(temp.path());
        let data = folder("new/project/data");
        let restore = |file: &str| {
            let staging = folders.stage(&data).unwrap();
            fs::create_dir(&staging).unwrap();
            fs::write(staging.join(file), "").unwrap();
            folders.install(&data, &staging).unwrap()
        };

        assert!(!folders.await_data(&data).unwrap());
        assert_eq!(restore("first"), None);
        assert_eq!(folders.awaited(&data.id()).unwrap(), None);
        assert!(restore("second").unwrap().join("first").exists());
        fs::remove_file(Path::new(&data.path).join("second")).unwrap();

        let inode = || fs::metadata(&data.path).unwrap().ino();
        let emptied = inode();
        assert!(folders.await_data(&data).unwrap(), "this machine's own folder may be empty");
        assert_eq!((restore("third"), inode()), (None, emptied));

        assert!(restore(SINGLE_FILE).unwrap().join("third").exists());
        assert!(Path::new(&data.path).is_file());
    }
}
