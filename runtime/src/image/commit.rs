//! Images made step by step: a directory becomes a layer as it is, layers and a configuration become an image.
//!
//! Nothing is unpacked again: what overlayfs wrote for one step is what the next one stands on.

use std::fs;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use super::digest::{Digest, Hashing};
use super::index::{ImageRecord, LayerRecord};
use super::name::ImageName;
use super::store::ImageStore;
use super::{CONFIG_TYPE, Descriptor, LAYER_TYPE};
use crate::error::{Context, Result, on};
use crate::overlay::{Overlay, make_own, visit};
use crate::sys;

/// A directory for work in progress, on the store's own file system. It goes with the value.
#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
}

impl Scratch {
    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // What stays goes with the process's own directory.
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// Writes a layer's tar with gzip. The header has no time stamp, so the same files give the same blob.
fn compress(file: fs::File, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<LayerRecord> {
    let gzip = flate2::write::GzEncoder::new(Hashing::new(file), flate2::Compression::fast());
    let mut tar = Hashing::new(io::BufWriter::with_capacity(1 << 18, gzip));
    write(&mut tar)?;
    let (buffer, diff_id, _) = tar.finish();
    let (_, blob, _) = buffer.into_inner().map_err(io::IntoInnerError::into_error)?.finish()?.finish();
    Ok(LayerRecord { diff_id, blob })
}

impl ImageStore {
    /// An empty directory to work in.
    pub fn scratch(&self) -> Result<Scratch> {
        let path = self.temporary();
        fs::create_dir_all(&path).context(on("make", &path))?;
        Ok(Scratch { path })
    }

    /// Layers, lowest first, as [`crate::ContainerSpec::layers`] wants them.
    pub fn names(&self, layers: &[LayerRecord]) -> Vec<String> {
        layers.iter().rev().map(LayerRecord::dir_name).collect()
    }

    /// A directory below [`ImageStore::scratch`], as a layer among those of [`ImageStore::names`].
    pub fn name_of(&self, dir: &Path) -> String {
        let layers = self.layers_dir();
        let below = layers.parent().and_then(|top| dir.strip_prefix(top).ok());
        below.map_or_else(|| dir.to_owned(), |below| Path::new("..").join(below)).to_string_lossy().into_owned()
    }

    /// Whether a layer is here, unpacked and packed.
    pub fn has_layer(&self, layer: &LayerRecord) -> bool {
        self.has_blob(&layer.blob) && self.layers_dir().join(layer.dir_name()).is_dir()
    }

    /// Runs `work` on the root of what layers (as of [`ImageStore::names`]) make. With `own`, a scratch directory, it may write, and what it wrote is in
    /// `upper` there afterwards. The mounts are `work`'s alone, and are gone when it returns, or when the process ends.
    ///
    /// # Errors
    /// It cannot be mounted; this needs root.
    pub fn visit<T: Send>(
        &self,
        layers: &[String],
        own: Option<&Path>,
        work: impl FnOnce(&OwnedFd) -> T + Send,
    ) -> Result<T> {
        let place = self.scratch()?;
        let (root, empty) = (place.path().join("root"), place.path().join("empty"));
        for dir in [&root, &empty] {
            fs::create_dir(dir).context(on("make", dir))?;
        }
        if let Some(own) = own {
            make_own(own).context(on("make", own))?;
        }
        // Overlayfs wants two directories at least.
        let mut layers = layers.to_vec();
        layers.push(self.name_of(&empty));
        let overlay = Overlay { layers_dir: &self.layers_dir(), layers: &layers, own, plain: true };
        visit(&overlay, &root, work).context(|| format!("mount {} layers (this needs root)", layers.len() - 1))
    }

    /// Keeps the directory `dir`, made in a scratch directory, as a layer. `write` writes the tar that says the same; nobody compares the two.
    pub fn commit_layer(
        &self,
        dir: &Path,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<LayerRecord> {
        let temporary = self.temporary();
        let what = || "write a layer".to_owned();
        let file = fs::File::create(&temporary).context(on("write", &temporary))?;
        let written = compress(file, write);
        if written.is_err() {
            let _ = fs::remove_file(&temporary);
        }
        let layer = written.context(what)?;
        let blob = self.blob_path(&layer.blob);
        fs::rename(&temporary, &blob).context(on("store", &blob))?;
        let place = self.layers_dir().join(layer.dir_name());
        // Somebody else may have made the same.
        match fs::rename(dir, &place) {
            Err(error) if !place.is_dir() => Err(error).context(on("store", &place)),
            _ => Ok(layer),
        }
    }

    /// Waits until everything that was committed is on the disk. What refers to it must not be there before.
    pub fn sync(&self) -> Result<()> {
        let dir = self.layers_dir();
        let handle = fs::File::open(&dir).context(on("open", &dir))?;
        // SAFETY: plain syncfs on an open descriptor.
        sys::check(unsafe { libc::syncfs(handle.as_raw_fd()) } as libc::c_long).map(drop).context(on("sync", &dir))
    }

    /// The whole configuration of an image (OCI image specification, config.md).
    pub fn configuration(&self, image: &Digest) -> Result<serde_json::Value> {
        self.document(image)
    }

    /// Makes an image of layers that are here, lowest first. `configuration` is the whole one, which lists them.
    pub fn commit_image(
        &self,
        configuration: &[u8],
        layers: &[LayerRecord],
        names: &[ImageName],
    ) -> Result<ImageRecord> {
        let _writing = self.writing();
        let (digest, size) = self.put_blob(configuration, None)?;
        let config =
            Descriptor { media_type: CONFIG_TYPE.into(), digest: digest.to_string(), size, ..Descriptor::default() };
        let layers = layers.iter().map(|layer| self.descriptor(layer)).collect::<Result<Vec<_>>>()?;
        self.add_parts(config, layers, names)
    }

    fn descriptor(&self, layer: &LayerRecord) -> Result<Descriptor> {
        let path = self.blob_path(&layer.blob);
        let file = fs::File::open(&path).context(on("read", &path))?;
        let size = file.metadata().context(on("read", &path))?.len();
        let mut head = Vec::new();
        file.take(4).read_to_end(&mut head).context(on("read", &path))?;
        let packed = match head.as_slice() {
            [0x1f, 0x8b, ..] => "+gzip",
            [0x28, 0xb5, 0x2f, 0xfd] => "+zstd",
            _ => "",
        };
        Ok(Descriptor {
            media_type: format!("{LAYER_TYPE}{packed}"),
            digest: layer.blob.to_string(),
            size,
            ..Descriptor::default()
        })
    }
}
