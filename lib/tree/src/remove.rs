//! Deletes a tree of any depth. The standard library's function recurses, and a deep tree overflows its stack.

use crate::handle::Handle;
use crate::walk::{Step, Walk};
use nix::unistd::{UnlinkatFlags, unlinkat};
use std::ffi::OsString;
use std::path::Path;
use std::{fs, io};

/// Deletes a directory with its content, or a symbolic link. It follows no link, and enters no mount below `path`.
///
/// # Errors
/// `NotFound` if the path is missing, `NotADirectory` for another kind of file, and `ResourceBusy` at a mount point.
pub fn remove_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    let path = path.as_ref();
    if path.symlink_metadata()?.is_symlink() {
        return fs::remove_file(path);
    }

    let mut walk = Walk::default();
    walk.enter(OsString::new(), Handle::open_dir(path)?)?;
    while let Some(step) = walk.step()? {
        missing_is_removed(match step {
            Step::Name(name) => remove_or_enter(&mut walk, name),
            Step::Left(name) => walk.dir().and_then(|dir| Ok(unlinkat(dir, &*name, UnlinkatFlags::RemoveDir)?)),
        })?;
    }
    missing_is_removed(fs::remove_dir(path))
}

fn remove_or_enter(walk: &mut Walk, name: OsString) -> io::Result<()> {
    let dir = walk.dir()?;
    match unlinkat(dir, &*name, UnlinkatFlags::NoRemoveDir) {
        Err(nix::Error::EISDIR) => {}
        removed => return Ok(removed?),
    }

    // A mount point fails here with another error, whatever it contains.
    match unlinkat(dir, &*name, UnlinkatFlags::RemoveDir) {
        Err(nix::Error::ENOTEMPTY | nix::Error::EEXIST) => {}
        removed => return Ok(removed?),
    }

    let child = dir.child(&name)?.ok_or(io::ErrorKind::NotFound)?;
    walk.enter(name, child)
}

fn missing_is_removed(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
