//! Atomic layer unpacking: a layer is unpacked to a staging directory, verified, synced and then renamed into place. A
//! layer at its final path is therefore complete and matches its digest.

use super::outline::Outline;
use super::unpack::unpack;
use crate::error::{Context, Error, Result, on};
use crate::image::build::commit::ScratchDir;
use crate::image::store::content::ImageStore;
use crate::image::store::disk_space::explain_disk_full;
use crate::image::store::index::LayerRecord;
use skiff_oci::digest::Hashing;
use skiff_oci::layer::decompress;
use skiff_oci::layer::guard::TarGuard;
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

/// A staged layer, deleted on drop unless it is committed.
pub struct StagedLayer {
    scratch: ScratchDir,
    final_path: PathBuf,
    /// The staging directory and final path of its outline.
    outline: Option<(ScratchDir, PathBuf)>,
}

/// Whether a layer may be shared with other nodes. This depends on where its bytes came from, never on what an image
/// claims to contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LayerVisibility {
    /// Every node could have fetched it from the same source.
    Nodes,
    /// It needed credentials, or its source is unknown.
    ThisNode,
}

const OUTLINE: &str = "outline";

impl ImageStore {
    pub(in crate::image) fn layer_path(&self, layer: &LayerRecord) -> PathBuf {
        self.layers_dir().join(layer.dir_name())
    }

    /// Unpacks all missing layers, or none.
    pub(in crate::image) fn unpack_layers(&self, layers: &[LayerRecord]) -> Result<()> {
        let mut staged: Vec<StagedLayer> = Vec::new();
        for layer in layers {
            if !staged.iter().any(|other| other.final_path == self.layer_path(layer)) {
                staged.extend(
                    self.stage_layer(layer, LayerVisibility::ThisNode)
                        .map_err(|error| explain_disk_full(error, self.dir()))?,
                );
            }
        }
        self.commit_staged(&staged)
    }

    /// Unpacks these shareable layers from a streamed OCI archive, without writing their blobs to disk.
    pub fn import_layers(&self, archive: impl Read, layers: &[LayerRecord]) -> Result<()> {
        let action = || "read the image archive".to_owned();
        let mut staged = Vec::new();
        let mut missing = Vec::from_iter(layers);
        for entry in tar::Archive::new(TarGuard::new(archive)).entries().context(action)? {
            let entry = entry.context(action)?;
            if let Some(index) =
                missing.iter().position(|layer| entry.path_bytes().ends_with(layer.blob.hex().as_bytes()))
            {
                let layer = missing.swap_remove(index);
                staged.push(
                    self.unpack_blob(entry, layer, LayerVisibility::Nodes)
                        .map_err(|error| explain_disk_full(error, self.dir()))?,
                );
            }
        }

        self.commit_staged(&staged)?;
        missing.first().map_or(Ok(()), |layer| Err(Error::NotFound { kind: "layer", name: layer.diff_id.to_string() }))
    }

    /// Stages a layer. Returns `None` if it is already unpacked.
    pub(in crate::image) fn stage_layer(
        &self,
        layer: &LayerRecord,
        visibility: LayerVisibility,
    ) -> Result<Option<StagedLayer>> {
        // The order matters: a concurrent pull commits the layer before it deletes the blob.
        let blob = self.open_blob(&layer.blob);
        let final_path = self.layer_path(layer);
        if final_path.exists() {
            return Ok(None);
        }
        self.unpack_blob(blob?, layer, visibility).map(Some)
    }

    /// Unpacks a blob and verifies both of its digests.
    pub(in crate::image) fn unpack_blob(
        &self,
        blob: impl Read,
        layer: &LayerRecord,
        visibility: LayerVisibility,
    ) -> Result<StagedLayer> {
        let action = || format!("unpack the layer {}", layer.blob);
        let blob = io::BufReader::with_capacity(1 << 16, blob);
        if layer.blob == layer.diff_id {
            // The layer is uncompressed, so one digest covers both.
            let mut tar = Hashing::new(blob);
            let unpacked = self.unpack_tar(&mut tar, layer, visibility)?;
            tar.finish().1.verify(&layer.blob, "a layer's blob")?;
            return Ok(unpacked);
        }

        let mut raw = Hashing::new(blob);
        let mut content = Hashing::new(decompress(&mut raw).context(action)?);
        let unpacked = self.unpack_tar(&mut content, layer, visibility)?;
        let (rest, diff_id, _) = content.finish();
        drop(rest);

        io::copy(&mut raw, &mut io::sink()).context(action)?;
        raw.finish().1.verify(&layer.blob, "a layer's blob")?;
        diff_id.verify(&layer.diff_id, "a layer's content")?;
        Ok(unpacked)
    }

    /// Stages a tar. The caller must verify its digest.
    pub(in crate::image) fn unpack_tar(
        &self,
        tar: impl Read,
        layer: &LayerRecord,
        visibility: LayerVisibility,
    ) -> Result<StagedLayer> {
        let scratch = self.scratch()?;
        // The default mode, for a layer without an entry for its root.
        fs::set_permissions(scratch.path(), PermissionsExt::from_mode(0o755)).context(on("make", scratch.path()))?;
        let is_shared = visibility == LayerVisibility::Nodes && self.owner.is_none() && self.sources().peers.is_some();
        let outline_dir = is_shared.then(|| self.scratch()).transpose()?;
        let outline = outline_dir.as_ref().map(|dir| Outline::to(&dir.path().join(OUTLINE))).unwrap_or_default();
        unpack(tar, scratch.path(), &outline, &|| self.has_space(0))
            .context(|| format!("unpack the layer {}", layer.blob))?;
        let outline =
            outline_dir.filter(|_| outline.finish()).map(|dir| (dir, self.outlines_dir().join(layer.dir_name())));
        Ok(StagedLayer { scratch, final_path: self.layer_path(layer), outline })
    }

    /// Moves staged layers to their final paths, with a single sync.
    pub(in crate::image) fn commit_staged(&self, staged: &[StagedLayer]) -> Result<()> {
        if !staged.is_empty() {
            self.sync()?;
        }
        for StagedLayer { scratch, final_path, outline } in staged {
            match fs::rename(scratch.path(), final_path) {
                // The same layer was committed concurrently.
                Err(_) if final_path.exists() => {}
                moved => moved.context(on("store", final_path))?,
            }
            if let Some((outline_dir, final_path)) = outline {
                fs::rename(outline_dir.path().join(OUTLINE), final_path).context(on("store", final_path))?;
            }
        }
        Ok(())
    }
}
