//! Converts a step's overlayfs upper directory to a reproducible layer tar.
//!
//! A whiteout (0/0 character device) becomes a `.wh.NAME` file, and an opaque directory gets a `.wh..wh..opq` file
//! (kernel overlayfs documentation; OCI image specification, layer.md).

use crate::error::{Error, Result};
use crate::xattrs;
use nix::fcntl::OFlag;
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;
use skiff_runtime::image::LayerRecord;
use skiff_runtime::{ImageStore, open_in_root};
use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use tar::{Builder, EntryType, Header};

/// Commits an upper directory as a layer, or returns `None` if it is empty. `newest` is as in [`LayerDiff`].
///
/// # Errors
/// Fails if it cannot be read or contains a name that layers cannot represent.
pub fn commit(
    store: &ImageStore,
    upper: &Path,
    base_layers: &[LayerRecord],
    newest: Option<i64>,
) -> Result<Option<LayerRecord>> {
    let dirs = store.names(base_layers).into_iter().map(|name| File::open(store.layers_dir().join(name)));
    let dirs = dirs.collect::<io::Result<Vec<_>>>().map_err(Error::io("open", &store.layers_dir()))?;
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW;
    let exists = |path: &Path| dirs.iter().any(|dir| open_in_root(dir.as_raw_fd(), path, flags).is_ok());
    let diff = LayerDiff { upper, below: &exists, newest };
    if diff.is_empty().map_err(Error::io("list", upper))? {
        return Ok(None);
    }

    // An image's root is always owned by root and world-readable; layers do not record it.
    std::os::unix::fs::chown(upper, Some(0), Some(0)).map_err(Error::io("write", upper))?;
    fs::set_permissions(upper, PermissionsExt::from_mode(0o755)).map_err(Error::io("write", upper))?;

    Ok(Some(store.commit_layer(upper, |out| diff.write(out))?))
}

/// Writes an upper directory as a tar.
pub struct LayerDiff<'a> {
    /// The overlayfs upper directory.
    pub upper: &'a Path,
    /// Whether the lower layers have a path. overlayfs marks new directories opaque even if they hide nothing.
    pub below: &'a dyn Fn(&Path) -> bool,
    /// Upper limit for file times, in Unix seconds (`SOURCE_DATE_EPOCH`).
    pub newest: Option<i64>,
}

impl LayerDiff<'_> {
    /// Whether the step changed nothing.
    pub fn is_empty(&self) -> io::Result<bool> {
        Ok(fs::read_dir(self.upper)?.next().is_none())
    }

    /// Writes the tar, and sets the files' times to those recorded, so that they match an unpacked copy.
    ///
    /// # Errors
    /// Fails on an unreadable file or a name that layers cannot represent.
    pub fn write(&self, out: impl Write) -> io::Result<()> {
        let mut tar = Builder::new(out);
        let mut hard_links = BTreeMap::new();
        // A stack of paths to visit.
        let mut pending = vec![PathBuf::new()];
        while let Some(path) = pending.pop() {
            if path.as_os_str().is_empty() {
                pending.extend(self.children(&path)?);
                continue;
            }

            let host_path = self.upper.join(&path);
            let metadata = fs::symlink_metadata(&host_path)?;
            let with_path = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
            self.entry(&mut tar, &path, &metadata, &mut hard_links).map_err(with_path)?;
            if metadata.is_dir() {
                match xattrs::is_opaque(&host_path)? {
                    true if (self.below)(&path) => append_marker(&mut tar, &path.join(".wh..wh..opq"))?,
                    // Clear the attribute, so that the directory matches the tar when stacked on other layers.
                    true => xattrs::clear_opaque(&host_path)?,
                    false => {}
                }
                pending.extend(self.children(&path)?);
            }
        }

        tar.into_inner()?.flush()
    }

    /// Lists children in reverse name order.
    fn children(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        let entries = fs::read_dir(self.upper.join(path))?;
        let mut children = entries.map(|entry| Ok(path.join(entry?.file_name()))).collect::<io::Result<Vec<_>>>()?;
        children.sort_by(|left, right| right.cmp(left));
        Ok(children)
    }

    fn entry(
        &self,
        tar: &mut Builder<impl Write>,
        path: &Path,
        metadata: &Metadata,
        hard_links: &mut BTreeMap<u64, PathBuf>,
    ) -> io::Result<()> {
        let name = path.file_name().unwrap_or_default();
        if name.as_bytes().starts_with(b".wh.") {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "a name that starts with .wh. means a deletion in images; rename the file",
            ));
        }

        let kind = metadata.file_type();
        if kind.is_char_device() && metadata.rdev() == 0 {
            let mut whiteout = std::ffi::OsString::from(".wh.");
            whiteout.push(name);
            return append_marker(tar, &path.with_file_name(whiteout));
        }
        // A socket is meaningless without its listener.
        if kind.is_socket() {
            return Ok(());
        }

        let host_path = self.upper.join(path);
        let mut header = self.header(&host_path, metadata)?;
        if metadata.nlink() > 1 && !metadata.is_dir() {
            if let Some(link_target) = hard_links.get(&metadata.ino()) {
                header.set_entry_type(EntryType::Link);
                return tar.append_link(&mut header, path, link_target);
            }
            hard_links.insert(metadata.ino(), path.to_owned());
        }

        let attributes = xattrs::read(&host_path, false)?;
        if !attributes.is_empty() {
            let pax_records: Vec<_> =
                attributes.iter().map(|(name, value)| (format!("SCHILY.xattr.{name}"), value)).collect();
            tar.append_pax_extensions(pax_records.iter().map(|(key, value)| (key.as_str(), value.as_slice())))?;
        }

        if kind.is_symlink() {
            header.set_entry_type(EntryType::Symlink);
            return tar.append_link(&mut header, path, fs::read_link(&host_path)?);
        }
        if kind.is_file() {
            header.set_size(metadata.len());
            return tar.append_data(&mut header, path, File::open(&host_path)?);
        }

        if kind.is_char_device() || kind.is_block_device() {
            header.set_device_major(libc::major(metadata.rdev()))?;
            header.set_device_minor(libc::minor(metadata.rdev()))?;
        }
        header.set_entry_type(match kind {
            _ if kind.is_dir() => EntryType::Directory,
            _ if kind.is_block_device() => EntryType::Block,
            _ if kind.is_char_device() => EntryType::Char,
            _ => EntryType::Fifo,
        });
        tar.append_data(&mut header, path, io::empty())
    }

    fn header(&self, host_path: &Path, metadata: &Metadata) -> io::Result<Header> {
        let seconds = metadata.mtime().clamp(0, self.newest.unwrap_or(i64::MAX));
        if (seconds, 0) != (metadata.mtime(), metadata.mtime_nsec()) {
            let time = TimeSpec::new(seconds, 0);
            utimensat(nix::fcntl::AT_FDCWD, host_path, &time, &time, UtimensatFlags::NoFollowSymlink)?;
        }

        let mut header = Header::new_gnu();
        header.set_mode(metadata.mode() & 0o7777);
        header.set_uid(metadata.uid().into());
        header.set_gid(metadata.gid().into());
        header.set_mtime(seconds.unsigned_abs());
        header.set_size(0);
        Ok(header)
    }
}

/// Appends an empty marker file.
fn append_marker(tar: &mut Builder<impl Write>, path: &Path) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    header.set_mtime(0);
    tar.append_data(&mut header, path, io::empty())
}

#[cfg(test)]
mod tests;
