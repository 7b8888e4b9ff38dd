//! Fills an empty volume from an image, as Docker does.

use crate::copy_tree::{self, SpecialFiles, copy_metadata, inside};
use crate::error::{Context, Error, Result};
use crate::image::ImageStore;
use crate::sys::open_in_root;
use nix::fcntl::OFlag;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Holds the copy until it is complete, so that an interrupted one is not mistaken for data.
const STAGING: &str = ".skiff-copy-up";

impl ImageStore {
    /// If the directory `volume` is empty, gives it the files, owner and mode of the directory `path` in an image.
    /// Special files are skipped. It blocks, and concurrent calls for one volume run in turn.
    ///
    /// # Errors
    /// Fails if the image is missing or cannot be mounted, or the volume cannot be written.
    pub fn copy_up(&self, image: &str, path: &str, volume: &Path) -> Result<()> {
        let action = || format!("fill the volume {} from {path} in the image", volume.display());
        let target = File::open(volume).context(action)?;
        // Some network file systems have no locks.
        let _ = target.lock();

        let is_data = |entry: io::Result<fs::DirEntry>| {
            !entry.is_ok_and(|entry| entry.file_name() == STAGING || entry.file_name() == "lost+found")
        };
        if volume.is_file() || fs::read_dir(inside(&target)).context(action)?.any(is_data) {
            return Ok(());
        }

        let record = self.resolve(image).ok_or_else(|| Error::NotFound { kind: "image", name: image.into() })?;
        let filled = self.with_mounted(&self.names(&record.layers), None, |root| {
            match open_in_root(root.as_raw_fd(), Path::new(path), OFlag::O_RDONLY | OFlag::O_DIRECTORY) {
                Ok(source) => fill(&File::from(source), &target),
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(()),
                Err(error) => Err(error),
            }
        });
        filled?.context(action)
    }
}

fn fill(source: &File, target: &File) -> io::Result<()> {
    let path = inside(target).join(STAGING);
    let _ = skiff_tree::remove_dir_all(&path);
    fs::create_dir(&path)?;
    let staging = File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(&path)?;
    copy_tree::copy(&inside(source), &staging, SpecialFiles::Skip)?;
    for entry in fs::read_dir(inside(&staging))?.collect::<io::Result<Vec<_>>>()? {
        fs::rename(entry.path(), inside(target).join(entry.file_name()))?;
    }
    fs::remove_dir(&path)?;
    copy_metadata(source, target)
}
