//! Imports image archives into the store, and exports images as OCI archives.

use super::store::content::ImageStore;
use super::store::disk_space::explain_disk_full;
use super::store::index::ImageRecord;
use crate::error::{Context, Error, Result, on};
use skiff_oci::ImageName;
use skiff_oci::archive::{self, ImageArchive, NamedManifest};
use skiff_oci::blobs::Blob;
use skiff_oci::spec::Descriptor;
use std::fs;
use std::io::{Read, Write};
use std::path::Path;

impl ImageStore {
    /// Imports every image of an archive (tar, optionally gzip or zstd) for this machine's architecture.
    pub fn import(&self, source: impl Read) -> Result<Vec<ImageRecord>> {
        let _writing = self.writing();
        let mut images: Vec<ImageRecord> = Vec::new();
        for (manifest, names) in self.import_blobs(source)? {
            let image = self.add(&manifest, &names)?;
            images.retain(|existing| existing.id != image.id);
            images.push(image);
        }
        Ok(images)
    }

    /// Stores an archive's blobs unchanged, for any platform, and returns each image's manifest and names. Hold
    /// [`ImageStore::writing`] until something refers to them.
    pub fn import_blobs(&self, source: impl Read) -> Result<Vec<NamedManifest>> {
        let _writing = self.writing();
        let dir = self.temporary();
        fs::create_dir_all(&dir).context(on("make", &dir))?;
        let result = self.import_blobs_via(source, &dir);
        let _ = skiff_tree::remove_dir_all(&dir);
        result.map_err(|error| explain_disk_full(error, self.dir()))
    }

    fn import_blobs_via(&self, mut source: impl Read, dir: &Path) -> Result<Vec<NamedManifest>> {
        self.adopt(ImageArchive::extract(&mut source, dir, &|manifest| self.has_blob(manifest))?)
    }

    /// Moves blobs into the store. They must have been extracted to its file system.
    pub fn adopt(&self, extracted: ImageArchive) -> Result<Vec<NamedManifest>> {
        for (digest, blob) in extracted.blobs {
            match blob {
                Blob::File { path, .. } => self.commit_blob(&path, digest, None)?,
                Blob::Memory(text) => self.put_blob(&text[..], None)?.0,
            };
        }
        Ok(extracted.images)
    }

    /// Writes a manifest for stored blobs and adds the image.
    pub(super) fn add_parts(
        &self,
        config: Descriptor,
        layers: Vec<Descriptor>,
        names: &[ImageName],
    ) -> Result<ImageRecord> {
        let (manifest, _) = self.put_blob(&archive::manifest_text(config, layers)?[..], None)?;
        self.add(&manifest, names)
    }

    /// Writes an image (by name or id) with all its local names as an OCI archive for [`ImageStore::import`].
    pub fn export(&self, image: &str, target: impl Write) -> Result<()> {
        self.export_as(image, None, target)
    }

    /// Like [`ImageStore::export`], but with only these full names, if given.
    pub fn export_as(&self, image: &str, names: Option<&[String]>, mut target: impl Write) -> Result<()> {
        let _pin = self.pin(image)?;
        let record = self.resolve(image).ok_or_else(|| Error::NotFound { kind: "image", name: image.into() })?;
        let mut blobs = vec![record.manifest.clone(), record.id.clone()];
        blobs.extend(record.layers.iter().map(|layer| layer.blob.clone()));
        blobs.dedup();

        let image = (record.manifest.clone(), names.unwrap_or(&record.names).to_vec());
        Ok(archive::write(self, &[image], &blobs, &mut target)?)
    }
}
