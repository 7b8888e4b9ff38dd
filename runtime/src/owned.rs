//! Per-process temporary directories. A new process removes those of dead processes.
//!
//! An flock(2) on each directory shows that its owner is alive. The kernel releases it however the process exits, so it
//! cannot be stale.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// A directory owned by this process, removed on drop.
#[derive(Debug)]
pub struct ProcessDir {
    path: PathBuf,
    lock: File,
}

impl ProcessDir {
    /// Creates a directory in the existing `parent`, after passing abandoned siblings to `clear` for removal.
    ///
    /// # Errors
    /// Fails if `parent` cannot be listed or written. Siblings that `clear` cannot remove are left for the next
    /// process.
    pub fn create_in(parent: &Path, clear: impl Fn(&Path) -> io::Result<()>) -> io::Result<ProcessDir> {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let _parent_lock = lock_dir(parent)?;
        for entry in fs::read_dir(parent)?.flatten() {
            if let Some(_abandoned) = lock_if_unowned(&entry.path())? {
                let cleared = clear(&entry.path());
                if let Err(error) = cleared {
                    tracing::warn!(path = %entry.path().display(), "cannot remove the leftovers of a dead process: {error}");
                }
            }
        }

        loop {
            // A process in another PID namespace may have the same PID.
            let path = parent.join(format!("{}-{}", std::process::id(), NUMBER.fetch_add(1, Ordering::Relaxed)));
            match DirBuilder::new().mode(0o700).create(&path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
                created => created?,
            }
            let lock = File::open(&path)?;
            lock.lock()?;
            return Ok(ProcessDir { path, lock });
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Stops counting as an owner. Another process may then remove the directory.
    pub fn abandon(&self) -> io::Result<()> {
        self.lock.unlock()
    }

    /// Returns a lock that blocks new owners, or `None` if another owner exists.
    pub fn try_exclusive(&self) -> io::Result<Option<File>> {
        let Some(parent) = self.path.parent() else { return Ok(None) };
        let parent_lock = lock_dir(parent)?;
        for entry in fs::read_dir(parent)?.flatten().filter(|entry| entry.path() != self.path) {
            if lock_if_unowned(&entry.path())?.is_none() {
                return Ok(None);
            }
        }
        Ok(Some(parent_lock))
    }
}

impl Drop for ProcessDir {
    fn drop(&mut self) {
        // The next process removes any leftovers.
        let _ = skiff_tree::remove_dir_all(&self.path);
    }
}

/// Takes an exclusive lock on a directory, which is held until the result is dropped.
///
/// # Errors
/// Fails if the directory cannot be opened.
pub fn lock_dir(dir: &Path) -> io::Result<File> {
    let file = File::open(dir)?;
    file.lock()?;
    Ok(file)
}

/// Locks a directory whose owner has exited. Returns `None` if the owner is alive or the directory is gone.
fn lock_if_unowned(path: &Path) -> io::Result<Option<File>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_abandoned_directories() {
        let temp = skiff_test_support::temp_dir("owned");
        let parent = temp.path().join("parent");
        fs::create_dir_all(parent.join("abandoned/deep")).unwrap();
        fs::write(parent.join("file"), "of an older version").unwrap();
        let clear = |path: &Path| if path.is_dir() { skiff_tree::remove_dir_all(path) } else { fs::remove_file(path) };
        let names = || {
            let mut names: Vec<_> = fs::read_dir(&parent).unwrap().map(|entry| entry.unwrap().path()).collect();
            names.sort();
            names
        };

        let first = ProcessDir::create_in(&parent, clear).unwrap();
        assert_eq!(names(), [first.path()]);
        assert!(first.try_exclusive().unwrap().is_some());

        let second = ProcessDir::create_in(&parent, clear).unwrap();
        assert_eq!(names().len(), 2);
        assert!(first.try_exclusive().unwrap().is_none() && second.try_exclusive().unwrap().is_none());

        drop(first);
        assert_eq!(names(), [second.path()]);
        assert!(second.try_exclusive().unwrap().is_some());
        drop(second);
    }
}
