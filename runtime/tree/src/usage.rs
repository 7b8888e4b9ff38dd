//! Measures the space that a tree takes.

use crate::handle::Handle;
use std::collections::HashSet;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Usage {
    /// Allocated bytes, without holes.
    pub bytes: u64,
    pub files: u64,
}

/// Counts a file with several hard links once.
pub fn usage(root: &Path) -> io::Result<Usage> {
    let mut usage = Usage::default();
    add(&Handle::open_dir(&root.canonicalize()?)?, 0, &mut HashSet::new(), &mut usage)?;
    Ok(usage)
}

fn add(file: &Handle, depth: usize, linked: &mut HashSet<u64>, usage: &mut Usage) -> io::Result<()> {
    let metadata = file.metadata()?;
    if metadata.is_dir() || metadata.nlink() == 1 || linked.insert(metadata.ino()) {
        usage.bytes += metadata.blocks() * 512;
        usage.files += 1;
    }

    if metadata.is_dir() {
        for name in file.names(depth)? {
            if let Some(child) = file.child(&name)? {
                add(&child, depth + 1, linked, usage)?;
            }
        }
    }
    Ok(())
}
