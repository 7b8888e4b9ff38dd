//! Decides which parts of a file a backup reads.
//!
//! Holes and further hard links take no space, so a small volume can have any amount of such content. A plain tar file
//! or restic snapshot stores all of it, and is what other programs can restore. A pass therefore reads a limited
//! amount. Beyond that it *packs* a file: the content is only its extents, one after another.

use crate::handle::Handle;
use nix::unistd::{Whence, lseek};
use skiff_tree_format::entry::Stat;
use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::ops::Range;

/// The holes and further hard links that one pass reads as plain content.
const PLAIN_BYTES_MAX: u64 = 1 << 30;
/// The chunk size of a repository, so that filling a hole changes none of the later chunks.
const ALIGNMENT_BYTES: u64 = 512 << 10;

/// The sorted ranges of a file that have data. Only the end of the file is not aligned.
pub type Extents = Vec<Range<u64>>;

/// Sees the files of one pass in order.
#[derive(Default)]
pub struct Planner {
    plain_bytes: u64,
    /// The file systems and inodes of the files with several links.
    linked: HashSet<(u64, u64)>,
}

impl Planner {
    /// Whether an earlier path of this pass has the file's content.
    pub fn is_further_link(&self, stat: &Stat) -> bool {
        stat.has_hard_links() && self.linked.contains(&(stat.file_system, stat.inode))
    }

    /// Records that the pass has a file.
    pub fn note(&mut self, stat: &Stat) {
        if stat.has_hard_links() {
            self.linked.insert((stat.file_system, stat.inode));
        }
    }

    /// Returns the extents of a file that is to be packed. A further hard link has none.
    pub fn plan(&mut self, file: &Handle, stat: &Stat, allocated_bytes: u64) -> io::Result<Option<Extents>> {
        let extents = if self.is_further_link(stat) {
            Vec::new()
        } else if stat.size > allocated_bytes + ALIGNMENT_BYTES {
            find(&File::open(file.path())?, stat.size)?
        } else {
            return Ok(None);
        };

        let skipped = stat.size - extents.iter().map(|extent| extent.end - extent.start).sum::<u64>();
        if skipped > PLAIN_BYTES_MAX - self.plain_bytes {
            return Ok(Some(extents));
        }
        self.plain_bytes += skipped;
        Ok(None)
    }
}

fn find(file: &File, size: u64) -> io::Result<Extents> {
    let seek = |offset: u64, whence| match lseek(file, offset as i64, whence) {
        Ok(found) => Ok(found as u64),
        Err(nix::Error::ENXIO) => Ok(size),
        Err(error) => Err(error),
    };
    let mut extents = Extents::new();
    let mut end = 0;

    loop {
        let data = seek(end, Whence::SeekData)?;
        if end >= size || data >= size {
            return Ok(extents);
        }

        let start = data - data % ALIGNMENT_BYTES;
        // The file may have changed between the two calls.
        end = seek(data, Whence::SeekHole)?.max(data + 1).next_multiple_of(ALIGNMENT_BYTES).min(size);
        match extents.last_mut() {
            Some(last) if last.end == start => last.end = end,
            _ => extents.push(start..end),
        }
    }
}
