//! The image store's mode on nodes, which retains only unpacked layers: a layer's blob is deleted once it is unpacked,
//! and other nodes get a tar rebuilt from the files.

use super::content::ImageStore;
use super::index::LayerRecord;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

impl ImageStore {
    /// Deletes the layer blobs of all current and future images. They can then be run, but not exported, pushed or
    /// built on.
    pub fn keep_unpacked_only(&self) {
        self.unpacked_only().store(true, Ordering::Relaxed);
        self.remove_layer_blobs(&self.all_layers());
    }

    /// Whether a layer's blob is no longer needed.
    pub(in crate::image) fn is_blob_redundant(&self, layer: &LayerRecord) -> bool {
        self.unpacked_only().load(Ordering::Relaxed) && self.layer_path(layer).is_dir()
    }

    pub(in crate::image) fn remove_layer_blobs(&self, layers: &[LayerRecord]) {
        // A manifest may list any blob as a layer, even another image's configuration.
        let documents: BTreeSet<_> = self.list().into_iter().flat_map(|image| [image.id, image.manifest]).collect();
        for layer in layers.iter().filter(|layer| self.is_blob_redundant(layer) && !documents.contains(&layer.blob)) {
            // On failure, the blob is removed with its image.
            let _ = std::fs::remove_file(self.blob_path(&layer.blob));
        }
    }

    fn all_layers(&self) -> Vec<LayerRecord> {
        self.list().into_iter().flat_map(|image| image.layers).collect()
    }
}
