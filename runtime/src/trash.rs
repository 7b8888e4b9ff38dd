//! Deletes the directories of pods and containers in the background.
//!
//! A pod leaves about twenty directories, and freeing one can wait for the disk, as on ext4 with `discard`. Renaming
//! takes a whole tree away at once. The backlog is bounded: when it is full, the caller deletes its tree itself.

use crate::{private, sys};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

/// The number of trees that may wait for deletion.
const BACKLOG_MAX: u32 = 64;

/// A directory of trees that are being deleted. Until [`Trash::start`], every deletion is synchronous.
pub struct Trash {
    dir: PathBuf,
    /// The next tree's name. It starts from the clock, so that it differs from those of an earlier process.
    next: AtomicU64,
    worker: OnceLock<Worker>,
}

struct Worker {
    executor: Handle,
    backlog: Arc<Semaphore>,
    /// Held during a deletion, so that a slow disk occupies only one blocking thread.
    busy: Arc<Mutex<()>>,
}

impl Trash {
    pub(crate) fn new(dir: PathBuf) -> Trash {
        Trash { dir, next: AtomicU64::new(sys::now_ms() * 1000), worker: OnceLock::new() }
    }

    /// Deletes in the background from now on, beginning with the leftovers of an earlier process. For a long-running
    /// owner, within a Tokio runtime.
    ///
    /// # Errors
    /// The directory cannot be created or listed.
    pub fn start(&self) -> io::Result<()> {
        private::dir(&self.dir)?;
        let leftovers = fs::read_dir(&self.dir)?.flatten().map(|entry| entry.path()).collect();
        let worker = self.worker.get_or_init(|| Worker {
            executor: Handle::current(),
            backlog: Arc::new(Semaphore::new(BACKLOG_MAX as usize)),
            busy: Arc::default(),
        });
        worker.delete(leftovers, worker.reserve());
        Ok(())
    }

    /// Removes a directory tree from its path, and deletes it soon or at once. A missing one is not an error. It may
    /// block.
    ///
    /// # Errors
    /// As for [`skiff_tree::remove_dir_all`].
    pub fn discard(&self, tree: &Path) -> io::Result<()> {
        if let Some(worker) = self.worker.get()
            && let Some(slot) = worker.reserve()
        {
            let moved = self.dir.join(self.next.fetch_add(1, Ordering::Relaxed).to_string());
            // This fails for a tree on another file system. The slash makes it fail for anything but a directory.
            if fs::rename(tree.join(""), &moved).is_ok() {
                worker.delete(vec![moved], Some(slot));
                return Ok(());
            }
        }
        remove(tree)
    }

    /// Waits until the trees that were discarded so far are deleted, and their space is free.
    pub async fn emptied(&self) {
        if let Some(worker) = self.worker.get() {
            drop(worker.backlog.acquire_many(BACKLOG_MAX).await);
        }
    }
}

impl Worker {
    fn reserve(&self) -> Option<OwnedSemaphorePermit> {
        self.backlog.clone().try_acquire_owned().ok()
    }

    fn delete(&self, trees: Vec<PathBuf>, slot: Option<OwnedSemaphorePermit>) {
        let busy = self.busy.clone();
        let delete_all = move || {
            for tree in trees {
                if let Err(error) = remove(&tree) {
                    tracing::error!(dir = %tree.display(), "failed to delete a removed pod's files: {error}");
                }
            }
            drop(slot);
        };

        self.executor.spawn(async move {
            let _busy = busy.lock().await;
            tokio::task::spawn_blocking(delete_all).await
        });
    }
}

fn remove(tree: &Path) -> io::Result<()> {
    match skiff_tree::remove_dir_all(tree) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The executor has one thread, so nothing is deleted in the background before the first `await`.
    #[tokio::test]
    async fn backlog_is_bounded_and_leftovers_are_deleted() {
        let temp = skiff_test_support::temp_dir("trash");
        let dir = temp.path().join("dir");
        let trash = Trash::new(dir.join("trash"));
        let tree = dir.join("tree");
        let waiting = || fs::read_dir(dir.join("trash")).unwrap().count();

        let discard = || {
            fs::create_dir_all(&tree).unwrap();
            trash.discard(&tree).unwrap();
            assert!(!tree.exists());
        };

        fs::create_dir_all(dir.join("trash/left/over")).unwrap();
        discard();
        assert_eq!(waiting(), 1, "not started");

        trash.start().unwrap();
        (0..BACKLOG_MAX + 2).for_each(|_| discard());
        assert_eq!(waiting(), BACKLOG_MAX as usize);

        trash.emptied().await;
        assert_eq!(waiting(), 0);

        trash.discard(&tree).unwrap();
        fs::write(&tree, "a file").unwrap();
        assert_eq!(trash.discard(&tree).unwrap_err().kind(), io::ErrorKind::NotADirectory);
    }
}
