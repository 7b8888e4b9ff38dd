//! Reads a backup back from where it is kept, and compares it with what was written.
//!
//! A server lacks the key of its encrypted files and the passwords of other nodes' repositories, so it compares
//! digests of the stored bytes. That of a backup file is taken while it is written. A repository's files are named by
//! theirs.

use crate::Census;
use bytes::Bytes;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use skiff_restic::{CONFIG, INDEX, KEYS, PACKS, Password, Repository, SNAPSHOTS, Storage, WHOLE_FILE};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The backups of this period together read every pack of a repository.
const ROTATION: Duration = Duration::from_secs(7 * 86_400);
/// A smaller repository is read in full each time.
const SHARE_BYTES_MIN: u64 = 32 << 20;
/// The directory of a repository that keeps damaged files, whose other blobs may still be of use.
const DAMAGED: &str = "damaged";

/// Passes its input on, and takes its SHA-256.
pub struct Digesting<W> {
    output: W,
    hash: Sha256,
}

impl<W: Write> Digesting<W> {
    pub fn new(output: W) -> Self {
        Digesting { output, hash: Sha256::new() }
    }

    /// Flushes the output, and returns the digest in hexadecimal.
    pub fn finish(mut self) -> io::Result<String> {
        self.output.flush()?;
        Ok(hex::encode(self.hash.finalize()))
    }
}

impl<W: Write> Write for Digesting<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.output.write(bytes)?;
        self.hash.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// The SHA-256 of a stream, in hexadecimal.
pub fn digest_of(input: impl Read) -> io::Result<String> {
    let mut digesting = Digesting::new(io::sink());
    io::copy(&mut io::BufReader::with_capacity(256 << 10, input), &mut digesting)?;
    digesting.finish()
}

/// A repository's storage that remembers what one backup writes, to check it afterwards.
pub struct CheckedStorage {
    storage: Arc<dyn Storage>,
    /// The size of each file, by its path.
    written: Mutex<BTreeMap<String, u64>>,
    /// The same for all files: those at the start, with the changes that were made through this.
    expected: Mutex<BTreeMap<String, u64>>,
    /// The paths of the packs that the backup has read.
    packs_read: Mutex<BTreeSet<String>>,
}

/// The result of [`CheckedStorage::read_back`].
#[derive(Debug, Default, PartialEq)]
pub struct ReadBack {
    /// The paths of the files that are missing or damaged. The next backup stores their content again.
    pub faulty: Vec<String>,
    /// The pack after which the next share begins.
    pub cursor: String,
}

impl CheckedStorage {
    pub fn open(storage: Arc<dyn Storage>) -> io::Result<Arc<CheckedStorage>> {
        let mut files = list_files(&*storage)?;
        files.extend(storage.read(CONFIG, WHOLE_FILE)?.map(|config| (CONFIG.into(), config.len() as u64)));

        let expected = Mutex::new(files);
        Ok(Arc::new(CheckedStorage { storage, written: Mutex::default(), expected, packs_read: Mutex::default() }))
    }

    /// Describes the files that the repository has, unless someone else has changed it since it was opened.
    pub fn census(&self) -> Census {
        Census::of(&self.expected.lock())
    }

    /// Checks the size of every new file. Reads the new files other than packs, and the share of all packs that follows
    /// `cursor` and is due after `interval`. `proceed` is called before each read.
    pub fn read_back(
        &self,
        cursor: &str,
        interval: Duration,
        proceed: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<ReadBack> {
        let stored = list_files(&*self.storage)?;
        let written = std::mem::take(&mut *self.written.lock());
        let is_due = |(path, bytes): &(&String, &u64)| !path.starts_with(PACKS) || stored.get(*path) != Some(*bytes);
        let new = written.iter().filter(|(path, _)| path.contains('/')).filter(is_due).map(|(path, _)| path);
        let share = share(&stored, cursor, interval);

        let cursor = share.last().map_or(cursor, |last| last).into();
        let faulty = self.check_each(BTreeSet::from_iter(new.chain(share)), proceed)?;
        Ok(ReadBack { faulty, cursor })
    }

    /// Finds out whether a backup failed because of a damaged pack, which would fail the next one too. If so, it checks
    /// every pack, since a backup stops at the first damage. Returns the faulty ones.
    pub fn check_after_failure(&self, proceed: &dyn Fn() -> io::Result<()>) -> io::Result<Vec<String>> {
        let packs_read = std::mem::take(&mut *self.packs_read.lock());
        let stored = list_files(&*self.storage)?;
        let packs = stored.keys().filter(|path| path.starts_with(PACKS));
        let (suspects, others): (Vec<_>, Vec<_>) = packs.partition(|path| packs_read.contains(*path));

        let mut faulty = self.check_each(suspects, proceed)?;
        if !faulty.is_empty() {
            faulty.extend(self.check_each(others, proceed)?);
        }
        Ok(faulty)
    }

    /// Returns the paths of the faulty files.
    fn check_each<'p>(
        &self,
        paths: impl IntoIterator<Item = &'p String>,
        proceed: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<Vec<String>> {
        let mut faulty = Vec::new();
        for path in paths {
            proceed()?;
            if !self.check(path)? {
                faulty.push(path.clone());
            }
        }
        Ok(faulty)
    }

    /// Moves the damaged files other than packs away, because they would fail every backup. Returns their paths.
    /// Only `config` needs the password.
    pub fn check_metadata(&self, password: Option<&Password>) -> io::Result<Vec<String>> {
        let mut faulty = Vec::new();
        for dir in [INDEX, KEYS, SNAPSHOTS] {
            for path in self.storage.list(dir)?.iter().filter_map(|(id, _)| path(dir, id)) {
                if !self.check(&path)? {
                    faulty.push(path);
                }
            }
        }

        let Some((config, password)) = self.storage.read(CONFIG, WHOLE_FILE)?.zip(password) else { return Ok(faulty) };
        if Repository::new(self.storage.clone(), password.clone()).has_damaged_config()? {
            self.move_aside(CONFIG, config)?;
            faulty.push(CONFIG.into());
        }
        Ok(faulty)
    }

    /// Returns whether a file is intact. A damaged one is moved away, or later backups would rely on it.
    fn check(&self, path: &str) -> io::Result<bool> {
        let Some(content) = self.storage.read(path, WHOLE_FILE)? else { return Ok(false) };
        if path.ends_with(&hex::encode(Sha256::digest(&content))) {
            return Ok(true);
        }
        self.move_aside(path, content).map(|()| false)
    }

    fn move_aside(&self, path: &str, content: Bytes) -> io::Result<()> {
        // If reading is what fails, the file may be intact, and its copy would not be.
        let aside = format!("{DAMAGED}/{}", path.rsplit('/').next().unwrap_or_default());
        let is_repeatable = self.storage.read(path, WHOLE_FILE)?.as_ref() == Some(&content);
        self.storage.write(&aside, vec![content.clone()])?;
        if !is_repeatable || self.storage.read(&aside, WHOLE_FILE)? != Some(content) {
            self.storage.remove(&aside)?;
            return Err(io::Error::other(format!("the storage returns other data than it was given, for {path}")));
        }

        self.remove(path)
    }
}

/// The size of each file but `config`, by its path.
fn list_files(storage: &dyn Storage) -> io::Result<BTreeMap<String, u64>> {
    let mut files = BTreeMap::new();
    for dir in [INDEX, KEYS, PACKS, SNAPSHOTS] {
        files.extend(storage.list(dir)?.into_iter().filter_map(|(id, bytes)| Some((path(dir, &id)?, bytes))));
    }
    Ok(files)
}

/// `None` for a file that is not restic's.
fn path(dir: &str, id: &str) -> Option<String> {
    skiff_restic::is_id(id)
        .then(|| if dir == PACKS { format!("{dir}/{}/{id}", &id[..2]) } else { format!("{dir}/{id}") })
}

/// Selects the packs after `cursor`, and continues with the first.
fn share<'s>(stored: &'s BTreeMap<String, u64>, cursor: &str, interval: Duration) -> Vec<&'s String> {
    let mut packs: Vec<_> = stored.iter().filter(|(path, _)| path.starts_with(PACKS)).collect();
    packs.sort_by_key(|(path, _)| path.as_str() <= cursor);

    let total: u64 = packs.iter().map(|(_, bytes)| **bytes).sum();
    let due = SHARE_BYTES_MIN.max((total as f64 * interval.div_duration_f64(ROTATION)).ceil() as u64);
    let mut taken = 0;
    let is_due = |(_, bytes): &(&String, &u64)| {
        let is_due = taken < due;
        taken += **bytes;
        is_due
    };
    packs.into_iter().take_while(is_due).map(|(path, _)| path).collect()
}

impl Storage for CheckedStorage {
    fn list(&self, dir: &str) -> io::Result<Vec<(String, u64)>> {
        self.storage.list(dir)
    }

    fn read(&self, path: &str, range: Range<u64>) -> io::Result<Option<Bytes>> {
        if path.starts_with(PACKS) {
            self.packs_read.lock().insert(path.into());
        }
        self.storage.read(path, range)
    }

    fn write(&self, path: &str, parts: Vec<Bytes>) -> io::Result<()> {
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        self.storage.write(path, parts)?;
        self.written.lock().insert(path.into(), bytes);
        self.expected.lock().insert(path.into(), bytes);
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.written.lock().remove(path);
        self.expected.lock().remove(path);
        self.storage.remove(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::folder_storage::FolderStorage;
    use skiff_restic::SaveOptions;
    use std::time::SystemTime;

    #[test]
    fn the_shares_of_a_week_cover_every_pack() {
        let stored: BTreeMap<_, _> = (0..1000).map(|number| (format!("data/{number:03}"), 4 << 20)).collect();
        let mut cursor = String::new();
        let mut read = BTreeSet::new();

        for _ in 0..28 {
            let packs = share(&stored, &cursor, Duration::from_secs(6 * 3600));
            assert_eq!(packs.len(), 36);
            cursor.clone_from(packs[35]);
            read.extend(packs);
        }
        assert_eq!(read.len(), stored.len());
    }

    fn open(dir: &std::path::Path) -> Arc<CheckedStorage> {
        CheckedStorage::open(Arc::new(FolderStorage { folder: dir.into(), dir: dir.into(), threshold: None })).unwrap()
    }

    #[test]
    fn a_backup_that_fails_on_a_damaged_directory_succeeds_after_the_check() {
        let temp = skiff_test_support::temp_dir("damaged-tree");
        let source = temp.path().join("source");
        let dir = temp.path().join("repository");
        std::fs::create_dir_all(source.join("inner")).unwrap();
        std::fs::write(source.join("inner/rows"), "precious").unwrap();

        // Files that have long been unchanged give the same directories in each snapshot, which are stored only once.
        let later = SystemTime::now() + Duration::from_secs(3600);
        let save = |storage: &Arc<CheckedStorage>| {
            let list = || skiff_tree::Pass::list(&source, later, Arc::new(|| Ok(())));
            Repository::new(storage.clone(), Password("password".into())).save(&list, None, &SaveOptions::default())
        };
        let first = open(&dir);
        save(&first).unwrap();
        assert_eq!(first.check_after_failure(&|| Ok(())).unwrap(), [""; 0]);

        let packs: BTreeSet<_> =
            list_files(&*first).unwrap().into_keys().filter(|path| path.starts_with(PACKS)).collect();
        for pack in &packs {
            let mut content = std::fs::read(dir.join(pack)).unwrap();
            content[0] ^= 1;
            std::fs::write(dir.join(pack), content).unwrap();
        }

        let second = open(&dir);
        save(&second).unwrap_err();
        assert_eq!(BTreeSet::from_iter(second.check_after_failure(&|| Ok(())).unwrap()), packs);

        let third = open(&dir);
        save(&third).unwrap();
        assert_eq!(third.read_back("", ROTATION, &|| Ok(())).unwrap().faulty, [""; 0]);
    }

    #[test]
    fn lost_and_damaged_files_are_found_and_nothing_is_deleted() {
        let temp = skiff_test_support::temp_dir("read-back");
        let dir = temp.path();
        let storage = open(dir);
        let write = |kind, content: &'static str| {
            let path = path(kind, &hex::encode(Sha256::digest(content))).unwrap();
            storage.write(&path, vec![content.into()]).map(|()| path).unwrap()
        };
        let faulty = || storage.read_back("", Duration::ZERO, &|| Ok(())).unwrap().faulty;

        let old = write(PACKS, "old");
        write(INDEX, "index");
        assert_eq!(faulty(), [""; 0]);

        let lost = write(PACKS, "lost");
        let snapshot = write(SNAPSHOTS, "snapshot");
        std::fs::write(dir.join(&old), "odd").unwrap();
        std::fs::write(dir.join(&snapshot), "snap").unwrap();
        std::fs::remove_file(dir.join(&lost)).unwrap();

        assert_eq!(BTreeSet::from_iter(faulty()), BTreeSet::from([old, lost, snapshot]));
        assert_eq!(storage.list(DAMAGED).unwrap().len(), 2);
        assert_eq!(faulty(), [""; 0]);

        let metadata = [write(INDEX, "older index"), write(KEYS, "key"), write(SNAPSHOTS, "older"), CONFIG.into()];
        metadata.iter().for_each(|path| std::fs::write(dir.join(path), "odd").unwrap());
        let check = || storage.check_metadata(Some(&Password("password".into()))).unwrap();
        assert_eq!(check(), metadata);
        assert_eq!(storage.list(DAMAGED).unwrap().len(), 6);
        assert_eq!(check(), [""; 0]);
    }
}
