//! A node keeps each layer once, unpacked: it has no use for a blob whose files it has, and gives other nodes what it makes of these.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use super::index::LayerRecord;
use super::store::ImageStore;

impl ImageStore {
    /// Drops the packed layers of all images, and of those that come. They can be run then, but neither exported, pushed nor built on.
    pub fn keep_unpacked_only(&self) {
        self.unpacked_only().store(true, Ordering::Relaxed);
        self.drop_packed(&self.all_layers());
    }

    /// Whether a layer's blob is of no use here.
    pub(super) fn does_without(&self, layer: &LayerRecord) -> bool {
        self.unpacked_only().load(Ordering::Relaxed) && self.place_of(layer).is_dir()
    }

    pub(super) fn drop_packed(&self, layers: &[LayerRecord]) {
        // A manifest may call anything a layer, another image's configuration too.
        let documents: BTreeSet<_> = self.list().into_iter().flat_map(|image| [image.id, image.manifest]).collect();
        for layer in layers.iter().filter(|layer| self.does_without(layer) && !documents.contains(&layer.blob)) {
            // One that stays goes with its image.
            let _ = std::fs::remove_file(self.blob_path(&layer.blob));
        }
    }

    fn all_layers(&self) -> Vec<LayerRecord> {
        self.list().into_iter().flat_map(|image| image.layers).collect()
    }
}
