//! The content of a file in a [`Pass`](crate::Pass): where it is kept, and how it is read.

use crate::describe::to_stat;
use crate::handle::{Handle, at};
use crate::scan::read_padded;
use crate::spool::Spool;
use parking_lot::{Mutex, MutexGuard};
use skiff_tree_format::entry::Entry;
use skiff_tree_format::stream::BLOCK_BYTES;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::Path;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_128;

/// A smaller file is spooled whole.
const HASHED_BYTES_MIN: u64 = 1 << 20;

/// Fills a buffer from an offset of a file's content as the first pass has saved it.
pub type ReadEarlier = Box<dyn Fn(&Path, u64, &mut [u8]) -> io::Result<()> + Send + Sync>;

/// Runs for each file and block of a pass, which stops with its error.
pub type Check = Arc<dyn Fn() -> io::Result<()> + Send + Sync>;

#[derive(Clone)]
pub enum Content {
    /// It is read from the tree.
    Live,
    Empty,
    /// The first pass has it.
    Unchanged,
    /// It is at this offset of the spool.
    Spooled(u64),
    Blocks(Arc<Vec<KeptBlock>>),
}

pub struct KeptBlock {
    hash: u128,
    /// In the spool. `None` if the first pass has the block.
    pub offset: Option<u64>,
}

/// What the readers of one pass share.
pub struct Sources {
    pub root: Arc<Handle>,
    pub check: Check,
    spool: Option<File>,
    earlier: Option<ReadEarlier>,
    notes: Mutex<Notes>,
}

/// What the readers have found, by the file's index.
#[derive(Default)]
pub struct Notes {
    /// The files that were gone or replaced.
    pub missed: HashSet<usize>,
    /// The hash of each block of the large files.
    pub hashes: HashMap<usize, Vec<u128>>,
}

impl Sources {
    pub fn new(root: Arc<Handle>, check: Check, spool: Option<File>, earlier: Option<ReadEarlier>) -> Sources {
        Sources { root, check, spool, earlier, notes: Mutex::default() }
    }

    pub fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock()
    }

    fn read_spool(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        read_padded(self.spool.as_ref().ok_or(io::ErrorKind::NotFound)?, offset, buffer)
    }

    /// Returns `None` if the path no longer leads to the listed file.
    fn open(&self, entry: &Entry) -> io::Result<Option<File>> {
        let Some(file) = self.root.descendant(&entry.path)? else { return Ok(None) };
        let found = to_stat(file.stat(OsStr::new(""))?);
        let is_same = found.format() == libc::S_IFREG && found.inode == entry.stat.inode;
        is_same.then(|| File::open(file.path())).transpose()
    }
}

/// Keeps a file's present content: by reflink, as the blocks that differ from `hashes`, or as a copy.
pub fn spool(
    spool: &mut Spool,
    file: &File,
    entry: &Entry,
    hashes: Option<&[u128]>,
    check: &Check,
) -> io::Result<Content> {
    if let Some(offset) = spool.reflink(file, entry) {
        return Ok(Content::Spooled(offset));
    }
    let Some(hashes) = hashes else { return spool.copy(file, entry).map(Content::Spooled) };

    let mut buffer = vec![0; BLOCK_BYTES];
    let mut blocks = Vec::new();
    for range in entry.blocks() {
        check()?;
        let block = &mut buffer[..(range.end - range.start) as usize];
        read_padded(file, range.start, block)?;

        let hash = xxh3_128(block);
        let has_changed = hashes.get(blocks.len()) != Some(&hash);
        let offset = has_changed.then(|| spool.write(block)).transpose()?;
        blocks.push(KeptBlock { hash, offset });
    }
    Ok(Content::Blocks(Arc::new(blocks)))
}

pub struct FileReader {
    sources: Arc<Sources>,
    index: usize,
    entry: Arc<Entry>,
    content: Content,
    live: Option<File>,
    /// Of the next block, in the content and in the file. They differ if it is packed.
    offset: u64,
    file_offset: u64,
    block: Cursor<Vec<u8>>,
}

impl FileReader {
    pub(crate) fn new(sources: Arc<Sources>, index: usize, entry: Arc<Entry>, content: Content) -> FileReader {
        FileReader { sources, index, entry, content, live: None, offset: 0, file_offset: 0, block: Cursor::default() }
    }

    fn read_block(&mut self, block: &mut [u8]) -> io::Result<()> {
        (self.sources.check)()?;
        if self.offset == 0 && matches!(self.content, Content::Live | Content::Blocks(_)) {
            self.live = self.sources.open(&self.entry)?;
        }

        match &self.content {
            Content::Live => self.read_live(block),
            Content::Spooled(start) => self.sources.read_spool(start + self.offset, block),
            Content::Blocks(blocks) => self.read_kept(&blocks[self.offset as usize / BLOCK_BYTES], block),
            Content::Empty | Content::Unchanged => {
                Err(io::Error::new(io::ErrorKind::InvalidData, "its copy from the first pass is missing"))
            }
        }
    }

    fn read_live(&self, block: &mut [u8]) -> io::Result<()> {
        let Some(file) = &self.live else {
            self.sources.notes().missed.insert(self.index);
            block.fill(0);
            return Ok(());
        };

        read_padded(file, self.file_offset, block)?;
        if self.entry.stat.size >= HASHED_BYTES_MIN {
            let hash = xxh3_128(block);
            self.sources.notes().hashes.entry(self.index).or_default().push(hash);
        }
        Ok(())
    }

    /// A block that is not in the spool is usually still in the file. If not, it comes back from the backup.
    fn read_kept(&self, kept: &KeptBlock, block: &mut [u8]) -> io::Result<()> {
        if let Some(offset) = kept.offset {
            return self.sources.read_spool(offset, block);
        }

        if let Some(file) = &self.live {
            read_padded(file, self.file_offset, block)?;
            if xxh3_128(block) == kept.hash {
                return Ok(());
            }
        }

        self.sources.earlier.as_ref().ok_or(io::ErrorKind::NotFound)?(&self.entry.path, self.offset, block)?;
        if xxh3_128(block) != kept.hash {
            return Err(io::Error::other("its copy from the first pass differs from what was read"));
        }
        Ok(())
    }
}

impl Read for FileReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.block.position() == self.block.get_ref().len() as u64
            && let Some(range) = self.entry.block_from(self.file_offset)
        {
            let mut block = vec![0; (range.end - range.start) as usize];
            self.file_offset = range.start;
            self.read_block(&mut block).map_err(at(&self.entry.path))?;

            self.offset += block.len() as u64;
            self.file_offset = range.end;
            self.block = Cursor::new(block);
        }
        self.block.read(buffer)
    }
}
