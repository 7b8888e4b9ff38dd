//! Builds a whole tree from a stream.

use crate::apply::apply_all;
use crate::handle::Handle;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Builds and syncs the tree of a stream from [`crate::pack`] at the new path `root`. `check` runs every few megabytes.
pub fn unpack(input: &mut dyn Read, root: &Path, check: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
    // A sync reports the write errors since its descriptor was opened.
    let parent = File::open(root.parent().unwrap_or(root))?;
    apply_all(root, input, check)?;

    Handle::open_dir(root)?;
    Ok(nix::unistd::syncfs(parent)?)
}
