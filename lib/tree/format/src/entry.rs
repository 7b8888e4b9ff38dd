//! The description of one file: all that a backup keeps, except its content.

use crate::mode;
use crate::stream::{BLOCK_BYTES, Xattr};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

#[derive(Clone, PartialEq)]
pub struct Entry {
    /// Relative to the root, and empty for the root itself.
    pub path: Box<Path>,
    pub stat: Stat,
    extra: Option<Box<Extra>>,
}

/// What few files have.
#[derive(Clone, Default, PartialEq)]
pub struct Extra {
    pub link_target: PathBuf,
    /// The number of the device that a special file stands for.
    pub device: u64,
    pub xattrs: Vec<Xattr>,
    /// If the file is packed, its content is only these ranges, one after another. The rest is zeros.
    pub extents: Option<Vec<Range<u64>>>,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub struct Stat {
    /// With the file type.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub links: u32,
    /// Only of a regular file.
    pub size: u64,
    pub file_system: u64,
    pub inode: u64,
    pub mtime: Time,
    pub ctime: Time,
}

#[derive(Clone, Copy, Default, PartialEq, PartialOrd)]
pub struct Time {
    pub seconds: i64,
    pub nanoseconds: i64,
}

impl From<SystemTime> for Time {
    fn from(time: SystemTime) -> Time {
        let elapsed = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        Time { seconds: elapsed.as_secs() as i64, nanoseconds: elapsed.subsec_nanos().into() }
    }
}

impl Stat {
    /// The `S_IFMT` bits of the mode.
    pub fn format(&self) -> u32 {
        self.mode & mode::S_IFMT
    }

    pub fn is_dir(&self) -> bool {
        self.format() == mode::S_IFDIR
    }

    pub fn has_hard_links(&self) -> bool {
        self.links > 1 && !self.is_dir()
    }
}

impl Entry {
    pub fn new(path: &Path, stat: Stat, extra: Extra) -> Entry {
        Entry { path: path.into(), stat, extra: (extra != Extra::default()).then(|| Box::new(extra)) }
    }

    pub fn extra(&self) -> Extra {
        self.extra.as_deref().cloned().unwrap_or_default()
    }

    /// The ranges that have data, if the file is packed.
    pub fn packed(&self) -> Option<&[Range<u64>]> {
        self.extra.as_ref()?.extents.as_deref()
    }

    /// The ranges of the file that make up its content, packed or not.
    pub fn extents(&self) -> impl Iterator<Item = Range<u64>> {
        let full_range = (self.packed().is_none() && self.stat.size > 0).then_some(0..self.stat.size);
        self.packed().unwrap_or_default().iter().cloned().chain(full_range)
    }

    /// The length of the content.
    pub fn content_bytes(&self) -> u64 {
        self.extents().map(|extent| extent.end - extent.start).sum()
    }

    /// The first block of the content from an offset of the file on.
    pub fn block_from(&self, offset: u64) -> Option<Range<u64>> {
        let start = match self.packed() {
            Some(extents) => extents.get(extents.partition_point(|extent| extent.end <= offset))?.start.max(offset),
            None => offset,
        };
        (start < self.stat.size).then(|| start..self.stat.size.min(start + BLOCK_BYTES as u64))
    }

    /// The range of the file for each block of the content.
    pub fn blocks(&self) -> impl Iterator<Item = Range<u64>> {
        std::iter::successors(self.block_from(0), |block| self.block_from(block.end))
    }

    /// The size of the parts that a file's owner can enlarge without taking much space.
    pub fn metadata_bytes(&self) -> usize {
        let extra = self.extra.as_ref().map_or(0, |extra| {
            let xattrs = extra.xattrs.iter().map(|xattr| size_of::<Xattr>() + xattr.name.len() + xattr.value.len());
            extra.link_target.as_os_str().len() + xattrs.sum::<usize>()
        });
        self.path.as_os_str().len() + extra + size_of_val(self.packed().unwrap_or_default())
    }
}
