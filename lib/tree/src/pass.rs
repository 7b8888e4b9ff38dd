//! Reads a tree that is in use as of one moment, for a backup.
//!
//! The first pass lists the tree and reads its files while it changes. The second one is made while the writers are
//! paused: it lists the tree again, and keeps the content of what has changed in a spool, to be read after the pause.

use crate::content::{self, Check, Content, FileReader, ReadEarlier, Sources};
use crate::describe::{read_entry, to_stat};
use crate::extents::Planner;
use crate::handle::{Handle, at};
use crate::sender::{WRITE_DURATION_MAX, settle};
use crate::spool::Spool;
use crate::usage::Usage;
use crate::walk::{Step, Walk};
use nix::sys::stat::FileStat;
use skiff_tree_format::entry::{Entry, Time};
use skiff_tree_format::limits::Tally;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use xxhash_rust::xxh3::xxh3_64;

/// Holds a tree's writers still.
pub trait Pause {
    /// A directory on the tree's file system for the spool, and the bytes that it may take.
    fn scratch(&self) -> io::Result<(&Path, u64)>;

    /// Begins the pause, and returns the function that ends it. That returns whether the tree stayed still.
    fn begin(&self) -> Box<dyn FnOnce() -> bool + '_>;
}

pub struct Pass {
    path: PathBuf,
    sources: Arc<Sources>,
    /// Sorted by path, so a directory comes before its files.
    files: Vec<(Arc<Entry>, Content)>,
    /// Change times from this one on are too recent to prove that a file is unchanged.
    settled_before: Time,
    first_started: Time,
    second_started: Option<Time>,
    /// What a restored copy takes.
    pub usage: Usage,
}

impl Pass {
    /// Starts a first pass.
    pub fn first(root: &Path, check: Check) -> io::Result<Pass> {
        Pass::list(root, settle(root, WRITE_DURATION_MAX)?, check)
    }

    /// Starts a first pass over a tree in which no write from before `settled_before` is still in progress.
    pub fn list(root: &Path, settled_before: SystemTime, check: Check) -> io::Result<Pass> {
        let first_started = SystemTime::now().into();
        let path = root.canonicalize()?;
        let root = Arc::new(Handle::open_dir(&path)?);
        let mut listing = Listing::default();
        listing.add_tree(&root, &check)?;

        let sources = Arc::new(Sources::new(root, check, None, None));
        let Listing { files, usage, .. } = listing;
        Ok(Pass {
            path,
            sources,
            files,
            settled_before: settled_before.into(),
            first_started,
            second_started: None,
            usage,
        })
    }

    /// Makes the second pass and gives it to `save`. Also returns whether it is of one moment.
    ///
    /// With `earlier`, only the changed blocks of a large file are spooled. If the changes do not fit, `save` runs
    /// during the pause.
    pub fn second<T>(
        &self,
        pause: &dyn Pause,
        earlier: Option<ReadEarlier>,
        save: impl FnOnce(Pass) -> io::Result<T>,
    ) -> io::Result<(T, bool)> {
        // A reflink writes a file's dirty pages first, which would lengthen the pause.
        nix::unistd::syncfs(File::open(self.sources.root.path())?)?;
        let (scratch, spare_bytes) = pause.scratch()?;
        // A full disk has no room for one.
        let spool = Spool::create(scratch, spare_bytes).ok();

        let resume = pause.begin();
        let second = self.list_again(spool, earlier);
        let is_live = |pass: &Pass| pass.files.iter().any(|(_, content)| matches!(content, Content::Live));
        if second.as_ref().is_ok_and(is_live) {
            let saved = second.and_then(save);
            let is_consistent = resume();
            return Ok((saved?, is_consistent));
        }

        let is_consistent = resume();
        Ok((save(second?)?, is_consistent))
    }

    fn list_again(&self, spool: Option<Spool>, earlier: Option<ReadEarlier>) -> io::Result<Pass> {
        let second_started = Some(SystemTime::now().into());
        let root = self.sources.root.clone();
        let check = self.sources.check.clone();
        let mut listing =
            Listing { first: Some(self), spool, compares_blocks: earlier.is_some(), ..Listing::default() };
        listing.add_tree(&root, &check)?;

        if !self.path.metadata().is_ok_and(|found| found.ino() == self.entry(0).stat.inode) {
            return Err(io::Error::other("it was deleted, moved or replaced during the backup"));
        }

        let sources = Arc::new(Sources::new(root, check, listing.spool.map(Spool::into_file), earlier));
        Ok(Pass {
            path: self.path.clone(),
            sources,
            files: listing.files,
            second_started,
            usage: listing.usage,
            ..*self
        })
    }

    pub fn entries(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.files.iter().map(|(entry, _)| &**entry)
    }

    pub fn entry(&self, index: usize) -> &Entry {
        &self.files[index].0
    }

    pub fn find(&self, path: &Path) -> Option<&Entry> {
        self.files.binary_search_by(|(entry, _)| (*entry.path).cmp(path)).ok().map(|index| self.entry(index))
    }

    /// Whether the first pass has this file as it is in this one.
    pub fn is_unchanged(&self, index: usize) -> bool {
        matches!(self.files[index].1, Content::Unchanged)
    }

    /// A time that another backup has for this inode only if it has the same content. That is the change time, if it
    /// proves anything, and otherwise the start of the pass that read the file.
    pub fn version(&self, index: usize) -> Time {
        let stat = self.entry(index).stat;
        let mut version = match self.second_started {
            _ if stat.size == 0 => stat.ctime,
            Some(started) if !self.is_unchanged(index) => started,
            _ if stat.ctime < self.settled_before => stat.ctime,
            _ => self.first_started,
        };

        // Extents can change on their own: a preallocated range counts as data while it is in the page cache.
        if let Some(extents) = self.entry(index).packed() {
            let hash = xxh3_64(format!("{} {} {extents:?}", version.nanoseconds, stat.size).as_bytes());
            version.nanoseconds = (hash % 1_000_000_000) as i64;
        }
        version
    }

    /// Reads exactly [`Entry::content_bytes`]. The file is opened at the first read.
    pub fn reader(&self, index: usize) -> FileReader {
        let (entry, content) = self.files[index].clone();
        FileReader::new(self.sources.clone(), index, entry, content)
    }

    /// Whether a file was gone when it was read, so that zeros took its place.
    pub fn has_missed_files(&self) -> bool {
        !self.sources.notes().missed.is_empty()
    }
}

#[derive(Default)]
struct Listing<'a> {
    first: Option<&'a Pass>,
    /// The position in `first`, which has the same order.
    cursor: usize,
    spool: Option<Spool>,
    compares_blocks: bool,
    files: Vec<(Arc<Entry>, Content)>,
    usage: Usage,
    planner: Planner,
    tally: Tally,
}

impl<'a> Listing<'a> {
    fn add_tree(&mut self, root: &Handle, check: &Check) -> io::Result<()> {
        let mut walk = Walk::default();
        let mut dir = PathBuf::new();
        let root = root.child(OsStr::new("."))?.ok_or(io::ErrorKind::NotFound)?;
        if let Some(names) = self.add(&root, &dir, 0, check).map_err(at(&dir))? {
            walk.enter_listed(OsString::new(), root, names)?;
        }

        while let Some(step) = walk.step()? {
            check()?;
            let Step::Name(name) = step else {
                dir.pop();
                continue;
            };

            let path = dir.join(&name);
            if let Some((entry, stat)) = self.unchanged(walk.dir()?, &name, &path) {
                self.push(entry, Content::Unchanged, &stat, walk.depth())?;
                continue;
            }

            let Some(file) = walk.dir()?.child(&name).map_err(at(&path))? else { continue };
            if let Some(names) = self.add(&file, &path, walk.depth(), check).map_err(at(&path))? {
                walk.enter_listed(name, file, names)?;
                dir = path;
            }
        }
        Ok(())
    }

    /// Returns the names in a directory.
    fn add(&mut self, file: &Handle, path: &Path, depth: usize, check: &Check) -> io::Result<Option<Vec<OsString>>> {
        let stat = file.stat(OsStr::new(""))?;
        let extents = self.planner.plan(file, &to_stat(stat), stat.st_blocks as u64 * 512)?;
        let entry = read_entry(file, path, stat, extents)?;
        let content = self.keep_content(file, &entry, check)?;

        let is_dir = entry.stat.is_dir();
        self.push(Arc::new(entry), content, &stat, depth)?;
        is_dir.then(|| file.names()).transpose()
    }

    fn push(&mut self, entry: Arc<Entry>, content: Content, stat: &FileStat, depth: usize) -> io::Result<()> {
        self.tally.add(depth, entry.metadata_bytes())?;
        self.planner.note(&entry.stat);
        self.usage.files += 1;

        let shares = if entry.stat.has_hard_links() { entry.stat.links } else { 1 };
        self.usage.bytes += stat.st_blocks as u64 * 512 / u64::from(shares);
        self.files.push((entry, content));
        Ok(())
    }

    /// Advances the cursor to a path, and returns the first pass if that has read it.
    fn seek(&mut self, path: &Path) -> Option<&'a Pass> {
        let first = self.first?;
        while *first.files.get(self.cursor)?.0.path < *path {
            self.cursor += 1;
        }
        (*first.entry(self.cursor).path == *path && !first.sources.notes().missed.contains(&self.cursor))
            .then_some(first)
    }

    /// Recognizes an unchanged file with one system call, which keeps the pause short.
    fn unchanged(&mut self, dir: &Handle, name: &OsStr, path: &Path) -> Option<(Arc<Entry>, FileStat)> {
        let first = self.seek(path)?;
        let old = &first.files[self.cursor].0;
        let stat = dir.stat(name).ok()?;

        let is_proven = !old.stat.is_dir() && old.stat.ctime < first.settled_before && old.stat == to_stat(stat);
        // A rename above a further hard link can make it the first, which needs the content.
        let lacks_content = old.packed().is_some_and(<[_]>::is_empty) && !self.planner.is_further_link(&old.stat);
        (is_proven && !lacks_content).then(|| (old.clone(), stat))
    }

    fn keep_content(&mut self, file: &Handle, entry: &Entry, check: &Check) -> io::Result<Content> {
        if self.first.is_none() {
            return Ok(Content::Live);
        }

        let first = self.seek(&entry.path);
        let is_same = first.is_some_and(|first| first.entry(self.cursor) == entry);
        if entry.content_bytes() == 0 {
            return Ok(if is_same { Content::Unchanged } else { Content::Empty });
        }

        let Some(spool) = &mut self.spool else { return Ok(Content::Live) };
        let hashes = first.and_then(|first| first.sources.notes().hashes.remove(&self.cursor));
        let hashes = hashes.filter(|_| self.compares_blocks);

        match content::spool(spool, &File::open(file.path())?, entry, hashes.as_deref(), check) {
            Ok(Content::Blocks(blocks)) if is_same && blocks.iter().all(|block| block.offset.is_none()) => {
                Ok(Content::Unchanged)
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
                Ok(Content::Live)
            }
            spooled => spooled,
        }
    }
}
