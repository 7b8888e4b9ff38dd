//! Exclusive lock on a data directory. Two writers would destroy the log, and verifying files during writes would
//! report false corruption.
//!
//! It is a file lock, which the kernel releases however the process exits, so it cannot become stale.

use anyhow::{Context as _, bail};
use std::fs::{File, OpenOptions, TryLockError};
use std::path::Path;
use std::time::Duration;

const NAME: &str = "lock";
/// How long startup waits for an exiting process to release the lock.
const WAIT_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Held for as long as the directory is used.
#[derive(Debug)]
pub struct DirLock {
    _file: File,
}

impl DirLock {
    /// Locks an existing directory to run a member on it, waiting briefly for one that is stopping.
    pub async fn acquire(dir: &Path) -> anyhow::Result<DirLock> {
        let deadline = tokio::time::Instant::now() + WAIT_MAX;
        let path = dir.join(NAME);
        let file = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
        let file = file.with_context(|| format!("opening {}", path.display()))?;

        while !lock(&file, dir)? {
            if tokio::time::Instant::now() >= deadline {
                bail!(in_use_message(dir));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(DirLock { _file: file })
    }

    /// Locks a directory for an offline command, without writing. `None` if no member ever ran there.
    pub fn try_acquire(dir: &Path) -> anyhow::Result<Option<DirLock>> {
        let path = dir.join(NAME);
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("opening {}", path.display())),
        };
        if !lock(&file, dir)? {
            bail!(in_use_message(dir));
        }

        Ok(Some(DirLock { _file: file }))
    }
}

fn lock(file: &File, dir: &Path) -> anyhow::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => {
            Err(error).with_context(|| format!("locking the data directory {}", dir.display()))
        }
    }
}

fn in_use_message(dir: &Path) -> String {
    format!("a member is running on the data directory {}; stop it first, or specify another directory", dir.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn directory_lock_is_exclusive() {
        let temporary = skiff_test_support::temp_dir("claim");
        let dir = temporary.path().to_owned();
        assert!(DirLock::try_acquire(&dir).unwrap().is_none());

        let first = DirLock::acquire(&dir).await.unwrap();
        let error = DirLock::acquire(&dir).await.unwrap_err().to_string();
        assert!(error.contains("a member is running on the data directory"), "{error}");
        assert!(DirLock::try_acquire(&dir).is_err());

        drop(first);
        let second = DirLock::try_acquire(&dir).unwrap();
        assert!(second.is_some() && DirLock::try_acquire(&dir).is_err());

        drop(second);
        DirLock::acquire(&dir).await.unwrap();
    }
}
