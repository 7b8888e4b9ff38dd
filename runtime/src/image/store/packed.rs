//! Blob-only image storage, as used by servers: images of any platform and other OCI artifacts. Nothing is unpacked or
//! needs to be runnable here.

use super::closure_cache::ManifestClosure;
use super::content::{GcStats, ImageStore};
use crate::error::{Context, Result, on};
use skiff_oci::Digest;
use skiff_oci::blobs::{Blob, Blobs};
use skiff_oci::manifest::{self, ManifestContent};
use skiff_oci::spec::{ConfigBlob, architecture};
use std::collections::BTreeSet;
use std::fs;
use std::io::Write;

/// An image's id, size and creation time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageSummary {
    /// The digest of its configuration, or of its manifest if it has no variant for the architecture.
    pub id: Digest,
    /// Total size of all referenced blobs.
    pub size_bytes: u64,
    /// As its builder wrote it.
    pub created: String,
}

impl ImageStore {
    /// Reads and parses a stored manifest or index.
    pub fn content(&self, manifest: &Digest) -> Result<ManifestContent> {
        Ok(ManifestContent::read(&self.text(manifest)?)?)
    }

    /// The size of a blob; `None` if it is missing.
    pub fn blob_bytes(&self, blob: &Digest) -> Option<u64> {
        fs::metadata(self.blob_path(blob)).ok().map(|file| file.len())
    }

    /// Opens a blob for reading.
    pub fn open_blob(&self, blob: &Digest) -> Result<fs::File> {
        let path = self.blob_path(blob);
        fs::File::open(&path).context(on("read", &path))
    }

    /// The digests of a manifest or index and everything it references, transitively.
    ///
    /// # Errors
    /// A document is missing or unreadable, or there are too many references.
    pub fn closure(&self, root: &Digest) -> Result<ManifestClosure> {
        match self.closures().get(root) {
            Some(closure) => Ok(closure),
            None => Ok(self.closures().insert(root, manifest::closure(self, root)?)),
        }
    }

    /// Whether a manifest or index and everything it references are stored.
    pub fn is_complete(&self, root: &Digest) -> bool {
        self.has_blob(root) && self.check(root).is_ok()
    }

    /// Like [`ImageStore::is_complete`], but returns the reason.
    ///
    /// # Errors
    /// A referenced blob is missing or unreadable.
    pub fn check(&self, root: &Digest) -> Result<()> {
        match self.closure(root)?.iter().find(|digest| !self.has_blob(digest)) {
            None => Ok(()),
            Some(missing) => Err(manifest::incomplete(root, missing).into()),
        }
    }

    /// The manifest in an index for this architecture, or `root` itself if it is a manifest.
    pub fn manifest_for(&self, root: &Digest, architecture: &str) -> Result<Option<Digest>> {
        Ok(manifest::for_architecture(self, root, architecture)?)
    }

    /// Summarizes the image that a manifest or index resolves to for an architecture (by default this machine's).
    pub fn summary(&self, root: &Digest, platform: Option<&str>) -> Result<ImageSummary> {
        let manifest = self.manifest_for(root, platform.unwrap_or(architecture()))?;
        let config = match &manifest {
            Some(manifest) => self.content(manifest)?.blobs.into_iter().next(),
            None => None,
        };

        let created = config.as_ref().and_then(|config| self.document::<ConfigBlob>(config).ok());
        let size_bytes = self.closure(root)?.iter().filter_map(|digest| self.blob_bytes(digest)).sum();
        Ok(ImageSummary {
            id: config.unwrap_or_else(|| root.clone()),
            size_bytes,
            created: created.map(|blob| blob.created).unwrap_or_default(),
        })
    }

    /// Writes a manifest or index and everything it references as an OCI archive under these names. `without`: blobs
    /// that the receiver already has.
    pub fn export_closure(
        &self,
        root: &Digest,
        names: &[String],
        without: &BTreeSet<Digest>,
        mut target: impl Write,
    ) -> Result<()> {
        let blobs: Vec<Digest> = self.closure(root)?.difference(without).cloned().collect();
        Ok(skiff_oci::archive::write(self, &[(root.clone(), names.to_vec())], &blobs, &mut target)?)
    }

    /// Removes all unpacked layers and every blob that `is_kept` rejects; for blob-only stores. Blobs may be added
    /// concurrently, so `is_kept` is called right before each deletion and must include those.
    pub fn keep_only(&self, is_kept: impl Fn(&Digest) -> bool) -> Result<GcStats> {
        self.collect_all_except(|hex| Digest::parse(&format!("sha256:{hex}")).is_ok_and(|blob| is_kept(&blob)))
    }
}

impl Blobs for ImageStore {
    fn blob(&self, digest: &Digest) -> skiff_oci::Result<Blob> {
        Blob::of_file(self.blob_path(digest))
    }
}
