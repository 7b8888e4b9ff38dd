//! Persists the store revision at which this node's NetworkPolicy rules last changed, across agent restarts.
//!
//! A partitioned server serves stale state. Without this revision, a restarted agent would accept that state and reopen
//! traffic that has since been denied. The rules do not wait for the write, so the stored revision lags while the disk
//! is stalled or full.

use anyhow::Context as _;
use skiff_daemon::tasks::TaskResult;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use tokio::sync::watch;

fn file(dir: &Path) -> PathBuf {
    dir.join("reached")
}

/// Returns the stored revision, or 0. If all servers are behind it (after a restore), they are eventually accepted.
pub fn read(dir: &Path) -> u64 {
    std::fs::read_to_string(file(dir)).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

/// Stores each new revision.
pub async fn store(dir: &'static Path, mut revisions: watch::Receiver<Option<u64>>) -> TaskResult {
    loop {
        let revision = *revisions.borrow_and_update();
        if let Some(revision) = revision
            && let Err(error) = tokio::task::spawn_blocking(move || save(dir, revision)).await?
        {
            tracing::warn!("{error:#}");
        }
        revisions.changed().await?;
    }
}

/// Overwrites the stored revision.
fn save(dir: &Path, revision: u64) -> anyhow::Result<()> {
    let path = file(dir);
    // A fixed-length write in place is atomic too, and a rename would flush the file for every new pod.
    let write = || {
        let file = std::fs::OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path)?;
        file.write_all_at(format!("{revision:20}\n").as_bytes(), 0)
    };
    write().with_context(|| format!("writing the policy revision to {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stores_last_revision_and_ignores_garbage() {
        let temp = skiff_test_support::temp_dir("reached");
        let dir = temp.path().to_owned();
        assert_eq!(read(&dir), 0);

        save(&dir, 7).unwrap();
        save(&dir, u64::MAX).unwrap();
        assert_eq!(read(&dir), u64::MAX);

        std::fs::write(file(&dir), "x").unwrap();
        assert_eq!(read(&dir), 0);
    }
}
