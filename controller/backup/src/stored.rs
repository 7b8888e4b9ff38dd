//! Backups in a folder or a bucket: their names, their order, and atomic creation of files.

use crate::disk::{drop_cache, start_writeback};
use crate::read_back::digest_of;
use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use skiff_base::atomic::{AtomicFile, Durability};
use skiff_routes::backup::Stored;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

const TIME: &str = "%Y%m%dT%H%M%SZ";
const EXTENSION: &str = ".tar.gz";
const ENCRYPTED: &str = ".age";

/// The backups that one server of one cluster takes for one reason. Retention never touches another series, so a new
/// or restored cluster cannot expire the backups of its predecessor.
pub struct Series {
    prefix: String,
}

impl Series {
    pub fn new(reason: &str, server: &str, cluster_id: u64) -> Series {
        Series { prefix: format!("{reason}-{}-", Series::owner(server, cluster_id)) }
    }

    /// Names a server of a cluster in files and folders.
    pub fn owner(server: &str, cluster_id: u64) -> String {
        let server = server.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '.', "_");
        format!("{server}-{:08x}", cluster_id as u32)
    }

    pub fn name(&self, created: Timestamp, is_encrypted: bool) -> String {
        format!("{}{}{EXTENSION}{}", self.prefix, created.strftime(TIME), if is_encrypted { ENCRYPTED } else { "" })
    }

    /// The series' backups among `listed` with the times in their names, newest first. Those from the future come last:
    /// they were taken before the clock was set back.
    pub fn select<'s>(&self, listed: &'s [Stored]) -> Vec<(Timestamp, &'s Stored)> {
        let created = |name: &str| {
            let time = name.strip_prefix(&self.prefix)?.trim_end_matches(ENCRYPTED).strip_suffix(EXTENSION)?;
            jiff::tz::Offset::UTC.to_timestamp(jiff::civil::DateTime::strptime(TIME, time).ok()?).ok()
        };
        let mut backups: Vec<_> = listed.iter().filter_map(|stored| Some((created(stored.name())?, stored))).collect();
        let now = Timestamp::now();
        backups.sort_by_key(|(created, _)| (*created > now, std::cmp::Reverse(*created)));
        backups
    }

    /// The series' backups in the order of retention. `latest` is first even if the clock was set back.
    pub fn newest_first<'s>(&self, listed: &'s [Stored], latest: &str) -> Vec<&'s Stored> {
        let mut backups: Vec<_> = self.select(listed).into_iter().map(|(_, stored)| stored).collect();
        backups.sort_by_key(|stored| stored.name() != latest);
        backups
    }
}

/// Lists the files of a folder, without hidden ones. A missing folder is empty.
pub fn list_folder(dir: &Path) -> anyhow::Result<Vec<Stored>> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.with_context(|| format!("listing {}", dir.display()))?,
    };
    let stored = |entry: std::fs::DirEntry| {
        let metadata = entry.metadata().ok().filter(std::fs::Metadata::is_file)?;
        let location = entry.path().display().to_string();
        let modified = metadata.modified().ok()?.try_into().ok()?;
        Some(Stored { location, server: None, bytes: metadata.len(), modified })
            .filter(|stored| !stored.name().starts_with('.'))
    };
    Ok(entries.flatten().filter_map(stored).collect())
}

/// A private file that gets its name only when it is complete and synced.
pub struct NewFile {
    file: File,
    unfinished: PathBuf,
}

impl NewFile {
    /// The best size of a write.
    pub const WRITE_BYTES: usize = 256 << 10;

    /// Creates a hidden file in `dir`. The next call with the same `owner` replaces what a crash has left.
    pub fn create(dir: &Path, owner: &str) -> anyhow::Result<NewFile> {
        let unfinished = dir.join(format!(".{owner}.unfinished"));
        let _ = std::fs::remove_file(&unfinished);
        let file = File::options().write(true).create_new(true).mode(0o600).open(&unfinished);
        Ok(NewFile { file: file.with_context(|| format!("creating a file in {}", dir.display()))?, unfinished })
    }

    pub fn is_on_disk_of(&self, dir: &Path) -> bool {
        matches!((self.file.metadata(), dir.metadata()), (Ok(file), Ok(dir)) if file.dev() == dir.dev())
    }

    /// Reads the file back from its disk, and gives it its name only if it has this digest.
    pub fn finish_verified(self, path: &Path, sha256: &str) -> anyhow::Result<()> {
        self.file.sync_all().with_context(|| format!("writing {}", path.display()))?;

        let read = || -> io::Result<String> {
            let file = File::open(&self.unfinished)?;
            drop_cache(&file)?;
            let digest = digest_of(&file)?;
            drop_cache(&file).map(|()| digest)
        };
        let actual_sha256 = read().with_context(|| format!("reading {} back", path.display()))?;
        ensure!(
            actual_sha256 == sha256,
            "{} differs from what was written; check its disk, or use another",
            path.display()
        );

        self.finish(path)
    }

    pub fn finish(self, path: &Path) -> anyhow::Result<()> {
        let replacement = AtomicFile::new(path, Durability::Durable).via(self.unfinished.clone());
        replacement.commit(&self.file).with_context(|| format!("writing {}", path.display()))
    }
}

/// Writes the data back as it comes, because one large sync would stall the store's on the same disk.
impl Write for &NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = (&self.file).write(&bytes[..bytes.len().min(NewFile::WRITE_BYTES)])?;
        start_writeback(&self.file);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl AsFd for NewFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.unfinished);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_reads_back_differently_gets_no_name() {
        let dir = skiff_test_support::temp_dir("new-file");
        let sha256 = digest_of(&b"backup"[..]).unwrap();

        for (stored, is_good) in [("backuq", false), ("back", false), ("backup", true)] {
            let file = NewFile::create(dir.path(), "s1").unwrap();
            (&file).write_all(stored.as_bytes()).unwrap();

            assert_eq!(file.finish_verified(&dir.path().join("new"), &sha256).is_ok(), is_good);
            assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), usize::from(is_good));
        }
    }

    #[test]
    fn retention_keeps_the_newest_and_ignores_other_files() {
        let series = Series::new("scheduled", "s1", 7);
        let name = |series: &Series, second| series.name(Timestamp::from_second(second).unwrap(), second == 2);
        let others =
            [Series::new("manual", "s1", 7), Series::new("scheduled", "s2", 7), Series::new("scheduled", "s1", 8)];
        let mut names: Vec<_> = [3, 1, 4, 2].map(|second| name(&series, second)).into();

        names.extend(others.iter().map(|other| name(other, 0)));
        names.extend(["notes.txt".into(), name(&series, 0) + ".keep"]);
        let stored = |name| Stored { location: format!("/b/{name}"), server: None, bytes: 1, modified: Timestamp::MIN };
        let backups: Vec<_> = names.iter().map(stored).collect();

        let expired = |latest| {
            series.newest_first(&backups, &name(&series, latest)).iter().skip(2).map(|backup| backup.name()).collect()
        };
        let check =
            |expired: Vec<&str>, expected: [i64; 2]| assert_eq!(expired, expected.map(|second| name(&series, second)));

        check(expired(4), [2, 1]);
        check(expired(1), [3, 2]);
    }
}
