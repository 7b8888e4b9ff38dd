//! Replaces a file by writing a temporary one and renaming it, so that a reader sees the old or the new content.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

/// What a file holds after a power cut.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Durability {
    /// Anything. Nothing is synced.
    Unsynced,
    /// The old or the new content. The file is synced.
    OldOrNew,
    /// The new content. The directory is synced too.
    Durable,
}

/// The replacement of one file.
#[must_use]
pub struct AtomicFile<'a> {
    path: &'a Path,
    temporary: PathBuf,
    mode: Option<u32>,
    durability: Durability,
}

impl<'a> AtomicFile<'a> {
    /// The temporary file has the extension `new`, so that the next write reuses what a crash has left.
    pub fn new(path: &'a Path, durability: Durability) -> AtomicFile<'a> {
        AtomicFile { path, temporary: path.with_extension("new"), mode: None, durability }
    }

    /// Names the temporary file, on the same file system. Concurrent writers need one each.
    pub fn via(self, temporary: PathBuf) -> AtomicFile<'a> {
        AtomicFile { temporary, ..self }
    }

    /// Sets the permissions, whatever the umask.
    pub fn mode(self, mode: u32) -> AtomicFile<'a> {
        AtomicFile { mode: Some(mode), ..self }
    }

    pub fn write(self, bytes: &[u8]) -> io::Result<()> {
        self.write_with(|file| file.write_all(bytes))
    }

    /// Replaces the file with what `fill` writes. A failure leaves no temporary file.
    pub fn write_with(self, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
        let mut file = self.create()?;
        let filled = fill(&mut file).and_then(|()| self.sync(&file));
        // A program cannot be executed while it is open for writing.
        drop(file);

        filled.and_then(|()| self.rename()).inspect_err(|_| drop(fs::remove_file(&self.temporary)))
    }

    /// Replaces the file with a temporary file that the caller has created and written.
    pub fn commit(self, temporary: &File) -> io::Result<()> {
        self.sync(temporary)?;
        self.rename()
    }

    fn create(&self) -> io::Result<File> {
        let mode = self.mode.unwrap_or(0o666);
        let file = File::options().write(true).create(true).truncate(true).mode(mode).open(&self.temporary)?;

        // An existing file has retained its mode.
        if self.mode.is_some() {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        Ok(file)
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        if self.durability == Durability::Unsynced { Ok(()) } else { file.sync_all() }
    }

    fn rename(&self) -> io::Result<()> {
        fs::rename(&self.temporary, self.path)?;

        if self.durability == Durability::Durable {
            let dir = self.path.parent().filter(|dir| !dir.as_os_str().is_empty());
            File::open(dir.unwrap_or(Path::new(".")))?.sync_all()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leftover_of_a_crash_affects_neither_content_nor_mode() {
        let dir = skiff_test_support::temp_dir("atomic");
        let path = dir.path().join("key");

        for durability in [Durability::Unsynced, Durability::OldOrNew, Durability::Durable] {
            fs::write(path.with_extension("new"), "a longer leftover").unwrap();
            AtomicFile::new(&path, durability).mode(0o600).write(b"secret").unwrap();

            assert_eq!(fs::read(&path).unwrap(), b"secret");
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
            assert_eq!(dir.path().read_dir().unwrap().count(), 1);
        }
    }

    #[test]
    fn a_failed_write_leaves_only_the_old_file() {
        let dir = skiff_test_support::temp_dir("atomic-failure");
        let path = dir.path().join("record");
        fs::write(&path, "old").unwrap();

        let written = AtomicFile::new(&path, Durability::Durable)
            .write_with(|file| file.write_all(b"half").and(Err(io::ErrorKind::StorageFull.into())));

        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(dir.path().read_dir().unwrap().count(), 1);
    }
}
