//! Compares a tree with the index from the previous pass, writes the differences, and builds the next index.
//!
//! An index describes what was written to the stream, which is not one moment of a tree that changes meanwhile. A file
//! is skipped only if its inode and change time are the same, and that time was already old when the file was read.

use crate::handle::{Handle, at};
use crate::walk::{Step, Walk};
use nix::unistd::{Whence, lseek};
use prost::Message as _;
use skiff_tree_format::limits::Tally;
use skiff_tree_format::stream::{self, Attributes, BLOCK_BYTES, Block, Change, FileType, ZEROS};
use std::collections::{BTreeMap, HashMap};
use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io::{self, Write};
use std::mem::take;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64, xxh3_128};

/// The index of one file or directory.
#[derive(Default)]
pub struct Indexed {
    /// Covers the type, the attributes and the content, with everything below a directory.
    pub digest: u128,
    /// A hash of the [`FileType`], or 0 for a further hard link to an earlier path.
    file_type: u64,
    /// The inode and the change time, if they prove that the file is unchanged.
    stamp: Option<(u64, Duration)>,
    /// The offsets and hashes of the blocks that are not all zeros, in order.
    blocks: Box<[(u64, u128)]>,
    children: Box<[(OsString, Indexed)]>,
}

/// The default would recurse.
impl Drop for Indexed {
    fn drop(&mut self) {
        let mut pending = take(&mut self.children).into_vec();
        while let Some((_, mut child)) = pending.pop() {
            pending.extend(take(&mut child.children));
        }
    }
}

/// A file whose attributes are still to be sent.
struct Unfinished {
    new: Indexed,
    old_digest: u128,
    attributes: Attributes,
    records_before: u64,
}

/// A directory that the walk is in.
struct Level {
    unfinished: Unfinished,
    old_children: BTreeMap<OsString, Indexed>,
    children: Vec<(OsString, Indexed)>,
}

enum Visited {
    File(Indexed),
    /// With the names in it.
    Directory(Level, Vec<OsString>),
}

/// Runs one pass. Change times from `settled_before` on are too recent to prove anything.
pub fn scan(
    root: &Path,
    old: Option<Indexed>,
    settled_before: SystemTime,
    output: &mut dyn Write,
) -> io::Result<Indexed> {
    let mut scan = Scan {
        output,
        settled_before: settled_before.duration_since(UNIX_EPOCH).unwrap_or_default(),
        first_links: HashMap::new(),
        buffer: vec![0; BLOCK_BYTES],
        tally: Tally::default(),
        records: 0,
    };
    scan.visit_tree(Handle::open_dir(root)?, old)
}

struct Scan<'a> {
    output: &'a mut dyn Write,
    settled_before: Duration,
    /// For each device and inode with several links: its first path, and whether this pass has created that.
    first_links: HashMap<(u64, u64), (PathBuf, bool)>,
    buffer: Vec<u8>,
    tally: Tally,
    records: u64,
}

impl Scan<'_> {
    fn send(&mut self, path: &Path, change: Change) -> io::Result<()> {
        self.records += 1;
        stream::write(self.output, path.as_os_str().as_bytes(), change)
    }

    /// Sends `change`, which creates a path, after removing what the receiver has there.
    fn replace(&mut self, path: &Path, old: Option<Indexed>, change: Change) -> io::Result<()> {
        if old.is_some() {
            self.send(path, Change::Remove(()))?;
        }
        self.send(path, change)
    }

    fn visit_tree(&mut self, root: Handle, old: Option<Indexed>) -> io::Result<Indexed> {
        let mut walk = Walk::default();
        let mut dir = PathBuf::new();
        let mut current = match self.visit(&root, &dir, 0, old)? {
            Visited::Directory(level, names) => walk.enter_listed(OsString::new(), root, names).map(|()| level)?,
            Visited::File(index) => return Ok(index),
        };
        let mut parents = Vec::new();

        while let Some(step) = walk.step()? {
            let name = match step {
                Step::Name(name) => name,
                Step::Left(name) => {
                    let Some(parent) = parents.pop() else { break };
                    let index = self.finish_directory(&dir, std::mem::replace(&mut current, parent))?;
                    current.children.push((name, index));
                    dir.pop();
                    continue;
                }
            };

            let path = dir.join(&name);
            let Some(file) = walk.dir()?.child(&name).map_err(at(&path))? else { continue };
            match self.visit(&file, &path, walk.depth(), current.old_children.remove(&name))? {
                Visited::File(index) => current.children.push((name, index)),
                Visited::Directory(level, names) => {
                    walk.enter_listed(name, file, names)?;
                    parents.push(std::mem::replace(&mut current, level));
                    dir = path;
                }
            }
        }
        self.finish_directory(&dir, current)
    }

    fn visit(&mut self, file: &Handle, path: &Path, depth: usize, mut old: Option<Indexed>) -> io::Result<Visited> {
        self.tally.add(depth, path.as_os_str().len())?;

        let metadata = file.metadata().map_err(at(path))?;
        let inode = (metadata.dev(), metadata.ino());
        let has_links = metadata.nlink() > 1 && !metadata.is_dir();
        if has_links && let Some((first, is_created)) = self.first_links.get(&inode).cloned() {
            return self.visit_link(path, old, &first, is_created).map(Visited::File);
        }

        let records_before = self.records;
        let file_type = file_type(file, &metadata).map_err(at(path))?;
        let type_hash = xxh3_64(&file_type.encode_to_vec());
        let is_created = old.as_ref().is_none_or(|old| old.file_type != type_hash);
        if is_created {
            self.replace(path, old.take(), Change::Create(file_type))?;
        }
        if has_links {
            self.first_links.insert(inode, (path.to_owned(), is_created));
        }

        let mut old = old.unwrap_or_default();
        let changed_at = Duration::new(metadata.ctime().max(0) as u64, metadata.ctime_nsec() as u32);
        let stamp = (metadata.ino(), changed_at);
        if old.stamp == Some(stamp) && !metadata.is_dir() {
            return Ok(Visited::File(old));
        }

        let stamp = (changed_at < self.settled_before).then_some(stamp);
        let mut new =
            Indexed { digest: 0, file_type: type_hash, stamp, blocks: Box::default(), children: Box::default() };
        if metadata.is_file() {
            new.blocks = self.visit_blocks(file, path, metadata.len(), &old.blocks).map_err(at(path))?;
        }

        let attributes = attributes(file, &metadata).map_err(at(path))?;
        let unfinished = Unfinished { new, old_digest: old.digest, attributes, records_before };
        if !metadata.is_dir() {
            return self.finish(path, unfinished).map(Visited::File);
        }

        // Removals come first, to make room.
        let names = file.names().map_err(at(path))?;
        let mut old_children = BTreeMap::from_iter(take(&mut old.children));
        for (name, _) in old_children.extract_if(.., |name, _| names.binary_search(name).is_err()) {
            self.send(&path.join(name), Change::Remove(()))?;
        }
        Ok(Visited::Directory(Level { unfinished, old_children, children: Vec::with_capacity(names.len()) }, names))
    }

    fn finish_directory(&mut self, path: &Path, mut level: Level) -> io::Result<Indexed> {
        // These have disappeared since the listing.
        for name in level.old_children.into_keys() {
            self.send(&path.join(name), Change::Remove(()))?;
        }

        level.unfinished.new.children = level.children.into();
        self.finish(path, level.unfinished)
    }

    /// Writing to a file or a directory changes its times, so they are set again even if they are the same here.
    fn finish(&mut self, path: &Path, mut file: Unfinished) -> io::Result<Indexed> {
        file.new.digest = digest(&file.new, &file.attributes);
        if file.new.digest != file.old_digest || self.records > file.records_before {
            self.send(path, Change::SetAttributes(file.attributes))?;
        }
        Ok(file.new)
    }

    fn visit_link(&mut self, path: &Path, old: Option<Indexed>, first: &Path, is_created: bool) -> io::Result<Indexed> {
        let first = first.as_os_str().as_bytes();
        let digest = xxh3_128(first);

        if is_created || old.as_ref().is_none_or(|old| old.digest != digest) {
            self.replace(path, old, Change::Link(first.to_vec()))?;
        }
        Ok(Indexed { digest, file_type: 0, stamp: None, blocks: Box::default(), children: Box::default() })
    }

    fn visit_blocks(
        &mut self,
        file: &Handle,
        path: &Path,
        size: u64,
        old: &[(u64, u128)],
    ) -> io::Result<Box<[(u64, u128)]>> {
        let file = File::open(file.path())?;
        let length_at = |offset: u64| (size - offset).min(BLOCK_BYTES as u64) as usize;
        let mut blocks = Vec::new();

        let mut next = 0;
        while next < size
            && let Some(offset) = next_block_with_data(&file, next)?.filter(|offset| *offset < size)
        {
            let length = length_at(offset);
            next = offset + length as u64;
            read_padded(&file, offset, &mut self.buffer[..length])?;
            if self.buffer[..length] == ZEROS[..length] {
                continue;
            }

            let block = (offset, xxh3_128(&self.buffer[..length]));
            blocks.push(block);
            if old.binary_search(&block).is_err() {
                self.send(path, Change::Write(Block { offset, length: length as u32 }))?;
                self.output.write_all(&self.buffer[..length])?;
            }
        }

        let is_cleared = |offset: &u64| *offset < size && blocks.binary_search_by_key(offset, |block| block.0).is_err();
        for offset in old.iter().map(|block| block.0).filter(is_cleared) {
            self.send(path, Change::Write(Block { offset, length: length_at(offset) as u32 }))?;
            self.output.write_all(&ZEROS[..length_at(offset)])?;
        }
        Ok(blocks.into())
    }
}

/// The start of the first block from `offset` on that is not within a hole.
fn next_block_with_data(file: &File, offset: u64) -> io::Result<Option<u64>> {
    match lseek(file, offset as i64, Whence::SeekData) {
        Ok(data) => Ok(Some(data as u64 / BLOCK_BYTES as u64 * BLOCK_BYTES as u64)),
        Err(nix::Error::ENXIO) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Fills the rest with zeros if the file has shrunk. The next pass then finds it changed.
pub fn read_padded(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], offset + filled as u64)? {
            0 => break,
            count => filled += count,
        }
    }

    buffer[filled..].fill(0);
    Ok(())
}

fn file_type(file: &Handle, metadata: &Metadata) -> io::Result<FileType> {
    let link_target = if metadata.is_symlink() { file.link_target()?.into_vec() } else { Vec::new() };
    Ok(FileType { format: metadata.mode() & libc::S_IFMT, device: metadata.rdev(), link_target })
}

fn attributes(file: &Handle, metadata: &Metadata) -> io::Result<Attributes> {
    Ok(Attributes {
        // Those of a symbolic link have no meaning, and cannot be set.
        permissions: if metadata.is_symlink() { 0 } else { metadata.mode() & 0o7777 },
        uid: metadata.uid(),
        gid: metadata.gid(),
        mtime_seconds: metadata.mtime(),
        mtime_nanoseconds: metadata.mtime_nsec(),
        size: if metadata.is_file() { metadata.len() } else { 0 },
        xattrs: file.xattrs()?,
    })
}

fn digest(file: &Indexed, attributes: &Attributes) -> u128 {
    let mut hasher = Xxh3Default::new();
    hasher.update(&file.file_type.to_be_bytes());
    hasher.update(&attributes.encode_length_delimited_to_vec());

    for (offset, hash) in &file.blocks {
        hasher.update(&offset.to_be_bytes());
        hasher.update(&hash.to_be_bytes());
    }
    for (name, child) in &file.children {
        hasher.update(name.as_bytes());
        hasher.update(b"/");
        hasher.update(&child.digest.to_be_bytes());
    }
    hasher.digest128()
}
