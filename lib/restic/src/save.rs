//! Saves a tree as a snapshot: one for the first pass, and on top of it one for the second, which alone is stored.

use crate::backend::Backend;
use crate::nodes::{ROOT, to_node};
use crate::repository::{Indexed, Repository};
use parking_lot::Mutex;
use rustic_core::repofile::SnapshotFile;
use rustic_core::vfs::OpenFile;
use rustic_core::{BackupOptions, ParentOptions, ReadSource, ReadSourceEntry, RusticResult, TreeId};
use serde::{Deserialize, Serialize};
use skiff_tree::{FileReader, Pass, Pause, ReadEarlier, Usage};
use std::collections::HashMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The tag of a snapshot that is not of one moment.
pub const INCONSISTENT: &str = "inconsistent";
/// The nice value of the threads that hash, compress and encrypt.
const WORKER_NICENESS: i32 = 10;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct SaveOptions {
    /// The ID of the snapshot whose unchanged files are not read again.
    pub parent: Option<String>,
    /// What `restic snapshots` shows.
    pub host: String,
    pub tags: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Saved {
    pub id: String,
    pub is_consistent: bool,
    /// What the tree takes on a disk.
    pub bytes: u64,
    pub files: u64,
}

struct Totals {
    usage: Usage,
    /// The length of all files' content.
    content_bytes: u128,
}

impl Totals {
    fn of(pass: &Pass) -> Totals {
        Totals { usage: pass.usage, content_bytes: pass.entries().map(|entry| u128::from(entry.content_bytes())).sum() }
    }
}

impl Repository {
    /// Saves the tree that `list` lists. Without a `pause`, its files must not change.
    pub fn save(
        &self,
        list: &dyn Fn() -> io::Result<Pass>,
        pause: Option<&dyn Pause>,
        options: &SaveOptions,
    ) -> io::Result<Saved> {
        self.prepare()?;

        // The library trusts the parent, even if its trees were in a pack that is lost.
        self.save_once(list()?, pause, options).or_else(|error| {
            if error.kind() != io::ErrorKind::InvalidData {
                return Err(error);
            }
            tracing::warn!("reading all files again: {error}");
            self.without_errors().save_once(list()?, pause, &SaveOptions { parent: None, ..options.clone() })
        })
    }

    fn save_once(&self, first: Pass, pause: Option<&dyn Pause>, options: &SaveOptions) -> io::Result<Saved> {
        let first = Arc::new(first);
        let earlier = self.archive(&self.load_index()?, &first, options.parent.clone())?;
        let index = Arc::new(self.load_index()?);

        let save_second = |second: Pass| {
            let count = second.entries().len();
            if count == first.entries().len() && (0..count).all(|index| second.is_unchanged(index)) {
                return Ok(None);
            }
            let second = Arc::new(second);
            Ok(Some((self.archive(&index, &second, Some(earlier.id.to_hex().to_string()))?, Totals::of(&second))))
        };
        let (changed, is_consistent) = match pause {
            Some(pause) => first.second(pause, Some(self.read_earlier(index.clone(), earlier.tree)), save_second)?,
            None if first.has_missed_files() => return Err(io::Error::other("a file was deleted during the backup")),
            None => (None, true),
        };

        // The listing and the old index are dropped before a new index is loaded.
        let first_totals = Totals::of(&first);
        drop(first);
        let index = Arc::into_inner(index).filter(|_| changed.is_none()).map_or_else(|| self.load_index(), Ok)?;
        let (mut snapshot, totals) = changed.unwrap_or((earlier, first_totals));
        self.check_complete(&index, &snapshot, &totals)?;

        snapshot.hostname.clone_from(&options.host);
        snapshot.parent = None;
        snapshot.parents.clear();
        for tag in &options.tags {
            snapshot.tags.add(tag.clone());
        }
        if !is_consistent {
            snapshot.tags.add(INCONSISTENT.into());
        }

        let id = self.backend.publish(|| index.save_snapshots(vec![snapshot]))?;
        Ok(Saved { id, is_consistent, bytes: totals.usage.bytes, files: totals.usage.files })
    }

    fn archive(&self, index: &Indexed, pass: &Arc<Pass>, parent: Option<String>) -> io::Result<SnapshotFile> {
        // Despite its name, `ignore_inode` makes this release of the library compare inodes. A test depends on that.
        let parent =
            ParentOptions::default().force(parent.is_none()).parents(Vec::from_iter(parent)).ignore_inode(true);
        let options = BackupOptions::default().no_scan(true).parent_opts(parent);
        let source = Source { pass: pass.clone(), backend: self.backend.clone(), next: 0 };

        let archive = || {
            // SAFETY: it takes no pointers. On Linux it applies to this thread and those that it starts.
            unsafe { libc::nice(WORKER_NICENESS) };
            index.archive(&options, &source, SnapshotFile::default(), &[Path::new("/").join(ROOT)])
        };
        let archived = std::thread::scope(|scope| scope.spawn(archive).join());

        self.backend.check()?;
        self.backend.result(archived.map_err(|_| io::Error::other("the backup panicked; see the log"))?)
    }

    /// Checks that a snapshot has every file of its pass, and that the repository has every blob of it.
    fn check_complete(&self, index: &Indexed, snapshot: &SnapshotFile, totals: &Totals) -> io::Result<()> {
        let expected = (totals.usage.files, totals.content_bytes);
        let found = self.backend.result(count_stored(index, snapshot.tree));
        self.backend.check()?;

        let cause = match found {
            Ok(found) if found == expected => return Ok(()),
            Ok(found) => format!("its files and bytes are {found:?} instead of {expected:?}"),
            Err(error) => error.to_string(),
        };
        Err(io::Error::new(io::ErrorKind::InvalidData, format!("the new snapshot is incomplete: {cause}")))
    }

    fn read_earlier(&self, index: Arc<Indexed>, tree: TreeId) -> ReadEarlier {
        let backend = self.backend.clone();
        let files: Mutex<HashMap<PathBuf, OpenFile>> = Mutex::default();

        Box::new(move |path, offset, buffer| {
            let mut files = files.lock();
            if !files.contains_key(path) {
                let node = backend.result(index.node_from_path(tree, &Path::new(ROOT).join(path)))?;
                files.insert(path.to_owned(), backend.result(index.open_file(&node))?);
            }

            let bytes = backend.result(index.read_file_at(&files[path], offset as usize, buffer.len()))?;
            bytes.as_ref().read_exact(buffer)
        })
    }
}

/// Counts the files below a tree, and the bytes that the index has for them.
fn count_stored(index: &Indexed, root: TreeId) -> RusticResult<(u64, u128)> {
    let mut files = 0;
    let mut bytes = 0;
    let mut trees = vec![root];

    while let Some(tree) = trees.pop() {
        for node in index.get_tree(&tree)?.nodes {
            files += 1;
            trees.extend(node.subtree);
            for blob in node.content.iter().flatten() {
                bytes += u128::from(index.get_index_entry(blob)?.data_length());
            }
        }
    }
    Ok((files, bytes))
}

/// The files of a pass. It ends early after an error, which the backend keeps.
#[derive(Clone)]
struct Source {
    pass: Arc<Pass>,
    backend: Arc<Backend>,
    next: usize,
}

impl ReadSource for Source {
    type Open = GuardedReader;
    type Iter = Source;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Source {
        self.clone()
    }
}

impl Iterator for Source {
    type Item = RusticResult<ReadSourceEntry<GuardedReader>>;

    fn next(&mut self) -> Option<Self::Item> {
        let index = Some(self.next).filter(|index| *index < self.pass.entries().len())?;
        self.next += 1;

        let entry = self.pass.entry(index);
        let node = self.backend.guard(|| to_node(entry, self.pass.version(index))).ok()?;
        let reader = GuardedReader { file: self.pass.reader(index), backend: self.backend.clone() };
        Some(Ok(ReadSourceEntry { path: Path::new(ROOT).join(&entry.path), node, open: Some(reader) }))
    }
}

struct GuardedReader {
    file: FileReader,
    backend: Arc<Backend>,
}

impl Read for GuardedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.backend.guard(|| self.backend.ping().and_then(|()| self.file.read(buffer)))
    }
}
