//! The files of a restic repository, as its server sees them.

use skiff_restic::Storage;
use std::io;

/// What only the server that owns a repository does with it.
pub trait RepositoryFiles: Storage {
    /// Removes what interrupted writes have left.
    fn remove_unfinished(&self) -> io::Result<()>;

    fn remove_all(&self) -> io::Result<()>;
}
