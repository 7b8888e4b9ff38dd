//! Copies a single file that a Compose service mounts into a temporary folder, because a backup takes only trees.

use skiff_pods::SINGLE_FILE;
use skiff_runtime::private;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

/// A folder that is removed with its content.
pub struct FileCopy(pub PathBuf);

impl FileCopy {
    /// Also removes what an earlier agent has left in `scratch`.
    pub fn create(scratch: &Path) -> io::Result<FileCopy> {
        let copies = scratch.join("copies");
        let own_prefix = format!("{}-", std::process::id());
        private::dir(&copies)?;
        for entry in fs::read_dir(&copies)? {
            let entry = entry?;
            if !entry.file_name().to_string_lossy().starts_with(&own_prefix) {
                skiff_tree::remove_dir_all(entry.path())?;
            }
        }

        let dir = copies.join(format!("{own_prefix}{:08x}", rand::random::<u32>()));
        private::dir(&dir).map(|()| FileCopy(dir))
    }

    /// Copies the content, owner, mode and modification time.
    pub fn fill(&self, path: &Path, bytes_max: u64) -> io::Result<()> {
        let source =
            File::options().read(true).custom_flags(nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK).open(path)?;
        let found = source.metadata()?;
        if !found.is_file() || found.len() > bytes_max {
            return Err(io::Error::other("the node has no space for a copy of the file; mount the folder that has it"));
        }

        let mut copy = File::create_new(self.0.join(SINGLE_FILE))?;
        io::copy(&mut source.take(found.len()), &mut copy)?;
        fchown(&copy, Some(found.uid()), Some(found.gid()))?;
        copy.set_permissions(found.permissions())?;
        copy.set_modified(found.modified()?)
    }
}

impl Drop for FileCopy {
    fn drop(&mut self) {
        if let Err(error) = skiff_tree::remove_dir_all(&self.0) {
            tracing::warn!("cannot remove {}: {error}", self.0.display());
        }
    }
}
