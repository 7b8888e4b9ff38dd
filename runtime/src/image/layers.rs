//! Layers on their way from a blob to their place: unpacked beside it, checked, and moved there when they are on the disk. So a layer that is in its place
//! is whole, and is what its name says.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::commit::Scratch;
use super::digest::Hashing;
use super::index::LayerRecord;
use super::room::explained;
use super::store::ImageStore;
use super::unpack::{decompress, unpack};
use crate::error::{Context, Result, on};

/// A layer beside its place. It goes with the value, unless it is settled.
pub struct Unpacked {
    scratch: Scratch,
    place: PathBuf,
}

impl ImageStore {
    pub(super) fn place_of(&self, layer: &LayerRecord) -> PathBuf {
        self.layers_dir().join(layer.dir_name())
    }

    /// Everything that is missing, or nothing.
    pub(super) fn unpack_layers(&self, layers: &[LayerRecord]) -> Result<()> {
        let mut ready: Vec<Unpacked> = Vec::new();
        for layer in layers {
            if !ready.iter().any(|have| have.place == self.place_of(layer)) {
                ready.extend(self.unpack_beside(layer).map_err(|error| explained(error, self.dir()))?);
            }
        }
        self.settle(&ready)
    }

    /// None for a layer that is in its place.
    pub(super) fn unpack_beside(&self, layer: &LayerRecord) -> Result<Option<Unpacked>> {
        // In this order: another pull puts the layer into its place before it drops the blob.
        let (blob, place) = (self.open_blob(&layer.blob), self.place_of(layer));
        if place.exists() {
            return Ok(None);
        }
        let scratch = self.scratch()?;
        // A layer without an entry for its root still has an ordinary one.
        fs::set_permissions(scratch.path(), PermissionsExt::from_mode(0o755)).context(on("make", scratch.path()))?;
        self.unpack_checked(blob?, layer, scratch.path())?;
        Ok(Some(Unpacked { scratch, place }))
    }

    fn unpack_checked(&self, blob: fs::File, layer: &LayerRecord, target: &Path) -> Result<()> {
        let what = || format!("unpack the layer {}", layer.blob);
        let mut raw = Hashing::new(io::BufReader::with_capacity(1 << 16, blob));
        let mut content = Hashing::new(decompress(&mut raw).context(what)?);
        unpack(&mut content, target, &|| self.has_room(0)).context(what)?;
        io::copy(&mut content, &mut io::sink()).context(what)?;
        let (rest, diff_id, _) = content.finish();
        drop(rest);
        io::copy(&mut raw, &mut io::sink()).context(what)?;
        raw.finish().1.must_be(&layer.blob, "a layer's blob")?;
        diff_id.must_be(&layer.diff_id, "a layer's content")
    }

    /// Puts layers into their places, with one wait for the disk.
    pub(super) fn settle(&self, ready: &[Unpacked]) -> Result<()> {
        if !ready.is_empty() {
            self.sync()?;
        }
        ready.iter().try_for_each(|Unpacked { scratch, place }| match fs::rename(scratch.path(), place) {
            // Somebody else was faster; that layer is the same.
            Err(_) if place.exists() => Ok(()),
            moved => moved.context(on("store", place)),
        })
    }
}
