//! The store's disk abstraction: a directory of files that are appended to, synced, read and removed.
//!
//! It is injectable, so that a simulation can add torn writes, bit flips and stalls. [`RealDisk`] is the production
//! implementation, and [`MemoryDisk`] is for stores that need no durability.

use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek as _, Write};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Larger files are truncated in steps before removal.
const SHRINK_FROM_BYTES: u64 = 32 << 20;
const SHRINK_STEP_BYTES: u64 = 8 << 20;

/// A flat directory of files. Appended bytes are durable only after `sync`.
pub trait Disk: Send + Sync + 'static {
    fn list(&self) -> io::Result<Vec<String>>;
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;
    fn open_read(&self, name: &str) -> io::Result<Box<dyn Read + Send>>;
    /// Opens a file for reading at an offset.
    fn open_read_at(&self, name: &str, offset: u64) -> io::Result<Box<dyn Read + Send>> {
        let mut file = self.open_read(name)?;
        io::copy(&mut file.by_ref().take(offset), &mut io::sink())?;
        Ok(file)
    }
    /// Bytes in the file.
    fn size(&self, name: &str) -> io::Result<u64>;
    /// Appends, creating the file if needed (and then syncing the directory, so that the name is durable).
    fn append(&self, name: &str, data: &[u8]) -> io::Result<()>;
    /// Creates a durable, zero-filled file. Writes into it change no metadata, so syncing them does not wait for the
    /// journal.
    fn create_zeroed(&self, name: &str, len: usize) -> io::Result<()>;
    /// Overwrites at an offset, extending the file if needed.
    fn write_at(&self, name: &str, offset: u64, data: &[u8]) -> io::Result<()>;
    /// Makes the file's data durable. An error is fatal and never retried, because it is unknown what was written.
    fn sync(&self, name: &str) -> io::Result<()>;
    /// Writes dirty pages back without guaranteeing durability, so that a later sync is short and other files' syncs do
    /// not wait for a large write. An error is fatal, as with `sync`.
    fn write_out(&self, name: &str) -> io::Result<()> {
        self.sync(name)
    }
    fn truncate(&self, name: &str, len: u64) -> io::Result<()>;
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
}

/// Truncates a large file in steps before removal. With the `discard` mount option, removing it at once would stall the
/// log's syncs, by tens of milliseconds for a snapshot. Errors are left for the removal to report.
fn shrink(path: &Path) {
    let Ok(file) = OpenOptions::new().write(true).open(path) else { return };
    let mut remaining = file.metadata().map_or(0, |metadata| metadata.len());
    while remaining > SHRINK_FROM_BYTES {
        remaining -= SHRINK_STEP_BYTES;
        if file.set_len(remaining).and_then(|()| file.sync_all()).is_err() {
            return;
        }
    }
}

/// Adds the operation and path to an error, preserving its kind.
fn error_context(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{action} {}: {error}", path.display()))
}

/// Files in a directory.
pub struct RealDisk {
    dir: PathBuf,
    /// Handles opened for appending, and for overwriting.
    open: Mutex<HashMap<String, Arc<File>>>,
    writable: Mutex<HashMap<String, Arc<File>>>,
}

impl RealDisk {
    /// Uses `dir`, creating it if needed.
    pub fn new(dir: PathBuf) -> io::Result<Self> {
        std::fs::create_dir_all(&dir)?;
        Ok(RealDisk { dir, open: Mutex::default(), writable: Mutex::default() })
    }

    fn sync_dir(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }

    fn file(&self, name: &str) -> io::Result<Arc<File>> {
        let mut open = self.open.lock();
        if let Some(file) = open.get(name) {
            return Ok(file.clone());
        }

        let path = self.dir.join(name);
        let is_new = !path.exists();
        let file = OpenOptions::new().append(true).create(true).open(&path);
        let file = Arc::new(file.map_err(error_context("opening", &path))?);
        if is_new {
            self.sync_dir()?;
        }

        open.insert(name.to_owned(), file.clone());
        Ok(file)
    }

    fn fill_with_zeros(&self, name: &str, len: usize) -> io::Result<()> {
        let path = self.dir.join(name);
        let file = File::create(&path).map_err(error_context("making", &path))?;

        let zeros = vec![0; (1 << 20).min(len)];
        let mut remaining = len;
        while remaining > 0 {
            let part = remaining.min(zeros.len());
            (&file).write_all(&zeros[..part]).map_err(error_context("preallocating", &path))?;
            // Syncs in small steps, because a large sync would stall those of the log.
            file.sync_data().map_err(error_context("syncing", &path))?;
            remaining -= part;
        }

        file.sync_all().map_err(error_context("syncing", &path))?;
        self.sync_dir()
    }

    fn close_handles(&self, name: &str) {
        self.open.lock().remove(name);
        self.writable.lock().remove(name);
    }
}

impl Disk for RealDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.dir)? {
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }
    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        std::fs::read(self.dir.join(name))
    }
    fn open_read(&self, name: &str) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::BufReader::with_capacity(256 << 10, File::open(self.dir.join(name))?)))
    }
    fn open_read_at(&self, name: &str, offset: u64) -> io::Result<Box<dyn Read + Send>> {
        let mut file = File::open(self.dir.join(name))?;
        file.seek(io::SeekFrom::Start(offset))?;
        Ok(Box::new(io::BufReader::with_capacity(256 << 10, file)))
    }
    fn size(&self, name: &str) -> io::Result<u64> {
        Ok(std::fs::metadata(self.dir.join(name))?.len())
    }
    fn append(&self, name: &str, data: &[u8]) -> io::Result<()> {
        (&*self.file(name)?).write_all(data).map_err(error_context("appending to", &self.dir.join(name)))
    }
    fn create_zeroed(&self, name: &str, len: usize) -> io::Result<()> {
        self.remove(name)?;
        // On a full disk, a partial file would waste space that others need.
        self.fill_with_zeros(name, len).inspect_err(|_| drop(self.remove(name)))
    }
    fn write_at(&self, name: &str, offset: u64, data: &[u8]) -> io::Result<()> {
        let path = self.dir.join(name);
        let file = {
            let mut writable = self.writable.lock();
            match writable.get(name) {
                Some(file) => file.clone(),
                None => {
                    let file =
                        Arc::new(OpenOptions::new().write(true).open(&path).map_err(error_context("opening", &path))?);
                    writable.insert(name.to_owned(), file.clone());
                    file
                }
            }
        };
        file.write_all_at(data, offset).map_err(error_context("writing", &path))
    }
    fn sync(&self, name: &str) -> io::Result<()> {
        let writable = self.writable.lock().get(name).cloned();
        match writable {
            Some(file) => file.sync_data(),
            None => self.file(name)?.sync_data(),
        }
        .map_err(error_context("syncing", &self.dir.join(name)))
    }
    fn write_out(&self, name: &str) -> io::Result<()> {
        use std::os::fd::AsRawFd as _;
        let file = self.file(name)?;
        let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
        // SAFETY: sync_file_range(2) takes an open file and three numbers; 0 and 0 mean the whole file.
        match unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } {
            0 => Ok(()),
            _ => Err(error_context("writing out", &self.dir.join(name))(io::Error::last_os_error())),
        }
    }
    fn truncate(&self, name: &str, len: u64) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(self.dir.join(name))?;
        file.set_len(len)?;
        file.sync_all()
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.close_handles(from);
        self.close_handles(to);
        let from = self.dir.join(from);
        let to = self.dir.join(to);
        std::fs::rename(&from, &to).map_err(error_context("renaming", &from))?;
        self.sync_dir()
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.close_handles(name);
        shrink(&self.dir.join(name));
        match std::fs::remove_file(self.dir.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

/// In-memory files, lost when the process exits.
#[derive(Default, Clone)]
pub struct MemoryDisk {
    files: Arc<Mutex<BTreeMap<String, Vec<u8>>>>,
}

impl MemoryDisk {
    fn with_files<T>(&self, access: impl FnOnce(&mut BTreeMap<String, Vec<u8>>) -> T) -> T {
        access(&mut self.files.lock())
    }
}

impl Disk for MemoryDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.with_files(|files| files.keys().cloned().collect()))
    }
    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        self.with_files(|files| files.get(name).cloned()).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
    fn open_read(&self, name: &str) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::Cursor::new(self.read(name)?)))
    }
    fn size(&self, name: &str) -> io::Result<u64> {
        self.with_files(|files| files.get(name).map(|file| file.len() as u64))
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }
    fn append(&self, name: &str, data: &[u8]) -> io::Result<()> {
        self.with_files(|files| files.entry(name.to_owned()).or_default().extend_from_slice(data));
        Ok(())
    }
    fn create_zeroed(&self, name: &str, len: usize) -> io::Result<()> {
        self.with_files(|files| files.insert(name.to_owned(), vec![0; len]));
        Ok(())
    }
    fn write_at(&self, name: &str, offset: u64, data: &[u8]) -> io::Result<()> {
        self.with_files(|files| {
            let file = files.entry(name.to_owned()).or_default();
            let from = offset as usize;
            let to = from + data.len();
            if file.len() < to {
                file.resize(to, 0);
            }
            file[from..to].copy_from_slice(data);
        });
        Ok(())
    }
    fn sync(&self, _: &str) -> io::Result<()> {
        Ok(())
    }
    fn truncate(&self, name: &str, len: u64) -> io::Result<()> {
        self.with_files(|files| files.entry(name.to_owned()).or_default().truncate(len as usize));
        Ok(())
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.with_files(|files| {
            let data = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
            files.insert(to.to_owned(), data);
            Ok(())
        })
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.with_files(|files| files.remove(name));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_file_and_preserve_kind() {
        let temporary = skiff_test_support::temp_dir("disk");
        let dir = temporary.path().to_owned();
        let disk = RealDisk::new(dir.clone()).unwrap();
        let error = disk.write_at("log-1", 0, b"x").unwrap_err();

        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert!(error.to_string().contains(&dir.join("log-1").display().to_string()), "{error}");

        let full = error_context("writing", Path::new("/data/log-1"))(io::Error::from_raw_os_error(libc::ENOSPC));
        assert_eq!(full.kind(), io::ErrorKind::StorageFull);
        assert_eq!(full.to_string(), "writing /data/log-1: No space left on device (os error 28)");
    }
}
