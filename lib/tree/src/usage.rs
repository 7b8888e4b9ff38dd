//! Measures the space that a tree takes.

use crate::handle::Handle;
use crate::walk::{Step, Walk};
use std::collections::HashSet;
use std::ffi::OsString;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Usage {
    /// Allocated bytes, without holes.
    pub bytes: u64,
    pub files: u64,
}

/// The usage of a directory with its content. The path may lead through links.
pub fn usage(root: &Path) -> io::Result<Usage> {
    let root = root.canonicalize()?;
    let mut usage = Usage { bytes: root.metadata()?.blocks() * 512, files: 1 };
    usage.add_content(&root).map(|()| usage)
}

impl Usage {
    /// Adds the files below a directory, which may change meanwhile. It counts a file with several hard links once,
    /// follows no link and enters no mount. After an error, the files so far are counted.
    pub fn add_content(&mut self, root: &Path) -> io::Result<()> {
        let mut linked = HashSet::new();
        let mut walk = Walk::default();
        walk.enter(OsString::new(), Handle::open_dir(root)?)?;

        while let Some(step) = walk.step()? {
            let Step::Name(name) = step else { continue };
            let Some(file) = walk.dir()?.child_in_mount(&name)? else { continue };

            let metadata = file.metadata()?;
            if metadata.is_dir() || metadata.nlink() == 1 || linked.insert((metadata.dev(), metadata.ino())) {
                self.bytes += metadata.blocks() * 512;
                self.files += 1;
            }
            if metadata.is_dir() {
                walk.enter(name, file)?;
            }
        }
        Ok(())
    }
}
