//! Layers on their way from a blob to their place: unpacked beside it, checked, and moved there when they are on the disk. So a layer that is in its place
//! is whole, and is what its name says.

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use super::commit::Scratch;
use super::digest::Hashing;
use super::guard::Guard;
use super::index::LayerRecord;
use super::outline::Outline;
use super::room::explained;
use super::store::ImageStore;
use super::unpack::{decompress, unpack};
use crate::error::{Context, Error, Result, on};

/// A layer beside its place. It goes with the value, unless it is settled.
pub struct Unpacked {
    scratch: Scratch,
    place: PathBuf,
    /// Where its outline is, and where that belongs.
    outline: Option<(Scratch, PathBuf)>,
}

/// Who may have a layer. It follows from where its bytes came from, never from what an image says that it consists of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// Every node could have fetched it from there.
    Nodes,
    /// It took a password, or nobody knows.
    ThisNode,
}

const OUTLINE: &str = "outline";

impl ImageStore {
    pub(super) fn place_of(&self, layer: &LayerRecord) -> PathBuf {
        self.layers_dir().join(layer.dir_name())
    }

    /// Everything that is missing, or nothing.
    pub(super) fn unpack_layers(&self, layers: &[LayerRecord]) -> Result<()> {
        let mut ready: Vec<Unpacked> = Vec::new();
        for layer in layers {
            if !ready.iter().any(|have| have.place == self.place_of(layer)) {
                ready.extend(
                    self.unpack_beside(layer, Audience::ThisNode).map_err(|error| explained(error, self.dir()))?,
                );
            }
        }
        self.settle(&ready)
    }

    /// Unpacks these layers, which every node may have, out of an OCI archive while it comes: their blobs never touch the disk.
    pub fn take_layers(&self, archive: impl Read, layers: &[LayerRecord]) -> Result<()> {
        let (what, mut ready) = (|| "read the image archive".to_owned(), Vec::new());
        let mut missing = Vec::from_iter(layers);
        for entry in tar::Archive::new(Guard::new(archive)).entries().context(what)? {
            let entry = entry.context(what)?;
            if let Some(at) = missing.iter().position(|layer| entry.path_bytes().ends_with(layer.blob.hex().as_bytes()))
            {
                let layer = missing.swap_remove(at);
                ready.push(
                    self.unpack_blob(entry, layer, Audience::Nodes).map_err(|error| explained(error, self.dir()))?,
                );
            }
        }
        self.settle(&ready)?;
        missing.first().map_or(Ok(()), |layer| Err(Error::NotFound { kind: "layer", name: layer.diff_id.to_string() }))
    }

    /// None for a layer that is in its place.
    pub(super) fn unpack_beside(&self, layer: &LayerRecord, audience: Audience) -> Result<Option<Unpacked>> {
        // In this order: another pull puts the layer into its place before it drops the blob.
        let (blob, place) = (self.open_blob(&layer.blob), self.place_of(layer));
        if place.exists() {
            return Ok(None);
        }
        self.unpack_blob(blob?, layer, audience).map(Some)
    }

    /// Unpacks a blob and verifies both of its digests.
    pub(super) fn unpack_blob(&self, blob: impl Read, layer: &LayerRecord, audience: Audience) -> Result<Unpacked> {
        let what = || format!("unpack the layer {}", layer.blob);
        let blob = io::BufReader::with_capacity(1 << 16, blob);
        if layer.blob == layer.diff_id {
            // It is not packed: one digest says both.
            let mut tar = Hashing::new(blob);
            let unpacked = self.unpack_tar(&mut tar, layer, audience)?;
            return tar.finish().1.must_be(&layer.blob, "a layer's blob").map(|()| unpacked);
        }
        let mut raw = Hashing::new(blob);
        let mut content = Hashing::new(decompress(&mut raw).context(what)?);
        let unpacked = self.unpack_tar(&mut content, layer, audience)?;
        let (rest, diff_id, _) = content.finish();
        drop(rest);
        io::copy(&mut raw, &mut io::sink()).context(what)?;
        raw.finish().1.must_be(&layer.blob, "a layer's blob")?;
        diff_id.must_be(&layer.diff_id, "a layer's content").map(|()| unpacked)
    }

    /// That it is the layer's tar is for the caller to check.
    pub(super) fn unpack_tar(&self, tar: impl Read, layer: &LayerRecord, audience: Audience) -> Result<Unpacked> {
        let scratch = self.scratch()?;
        // A layer without an entry for its root still has an ordinary one.
        fs::set_permissions(scratch.path(), PermissionsExt::from_mode(0o755)).context(on("make", scratch.path()))?;
        let is_shared = audience == Audience::Nodes && self.hosts().peers.is_some();
        let beside = is_shared.then(|| self.scratch()).transpose()?;
        let outline = beside.as_ref().map(|dir| Outline::to(&dir.path().join(OUTLINE))).unwrap_or_default();
        unpack(tar, scratch.path(), &outline, &|| self.has_room(0))
            .context(|| format!("unpack the layer {}", layer.blob))?;
        let outline = beside.filter(|_| outline.finish()).map(|dir| (dir, self.outlines_dir().join(layer.dir_name())));
        Ok(Unpacked { scratch, place: self.place_of(layer), outline })
    }

    /// Puts layers into their places, with one wait for the disk.
    pub(super) fn settle(&self, ready: &[Unpacked]) -> Result<()> {
        if !ready.is_empty() {
            self.sync()?;
        }
        for Unpacked { scratch, place, outline } in ready {
            match fs::rename(scratch.path(), place) {
                // Somebody else was faster; that layer is the same.
                Err(_) if place.exists() => {}
                moved => moved.context(on("store", place))?,
            }
            if let Some((beside, place)) = outline {
                fs::rename(beside.path().join(OUTLINE), place).context(on("store", place))?;
            }
        }
        Ok(())
    }
}
