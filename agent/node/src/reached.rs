//! How far this node had been told when its pods' isolation last changed; kept over a restart of the agent.
//!
//! A server that is cut off goes on with what it knew. An agent that has just begun knows nothing by itself, and would believe it, and open what was closed since.

use anyhow::Context as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

fn file(dir: &Path) -> PathBuf {
    dir.join("reached")
}

/// A revision of the store; 0 where none was kept. Servers that all know less (a backup was restored) are believed in the end.
pub fn read(dir: &Path) -> u64 {
    std::fs::read_to_string(file(dir)).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

/// Keeps a revision in place of the last.
pub fn keep(dir: &Path, revision: u64) -> anyhow::Result<()> {
    let file = file(dir);
    // In place and always as long, which is whole as well: every new pod waits for this, and a rename would wait for the disk.
    let write = || {
        let kept = std::fs::OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&file)?;
        kept.write_all_at(format!("{revision:20}\n").as_bytes(), 0)
    };
    write().with_context(|| format!("writing how far this node was told into {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_is_kept_and_what_is_no_number_is_none() {
        let dir = std::env::temp_dir().join(format!("skiff-reached-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        assert_eq!(read(&dir), 0);
        keep(&dir, 7).unwrap();
        keep(&dir, u64::MAX).unwrap();
        assert_eq!(read(&dir), u64::MAX);
        std::fs::write(file(&dir), "x").unwrap();
        assert_eq!(read(&dir), 0);
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
