//! Supports clients that upload all of an image as blobs, and then have the embedding server name it.

use crate::dispatch::MayRead;
use crate::error::RegistryError;
use crate::names::NameStore;
use crate::registry::{Registry, blocking};
use crate::request::Repository;
use skiff_oci::Digest;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

impl<N: NameStore> Registry<N> {
    /// Holds for `target` those blobs that it or a readable repository has, and returns the others.
    pub async fn mount_all(
        &self,
        target: &Repository,
        mut blobs: BTreeSet<Digest>,
        may_read: MayRead<'_>,
    ) -> Result<BTreeSet<Digest>, RegistryError> {
        let mut is_readable = BTreeMap::from([(target.family.clone(), true)]);
        let mut manifests = BTreeSet::new();
        for entry in self.entries("").await? {
            let family = entry.name.family();
            if !is_readable.contains_key(&family) {
                is_readable.insert(family.clone(), may_read(Repository::of(&entry.name)).await);
            }
            if is_readable[&family] {
                manifests.insert(entry.manifest);
            }
        }

        let store = self.store.clone();
        let read_closures = move || manifests.iter().filter_map(|manifest| store.closure(manifest).ok()).collect();
        let closures: Vec<_> = self.decoding(read_closures).await?;

        let store = self.store.clone();
        let held = self.held.clone();
        let family = target.family.clone();
        blocking(move || {
            // The guard blocks collection until the blobs are held.
            let _writing = store.writing();
            blobs.retain(|blob| {
                let is_available = store.blob_bytes(blob).is_some()
                    && (held.has(&family, blob) || closures.iter().any(|closure| closure.contains(blob)));
                if is_available {
                    held.hold(&family, blob, Instant::now());
                }
                !is_available
            });
            blobs
        })
        .await
    }

    /// Whether a repository has a manifest and everything that it references. The result has no reason, which could
    /// quote another repository's manifest.
    pub async fn has_image(&self, repository: &Repository, manifest: &Digest) -> Result<bool, RegistryError> {
        if !self.has(&repository.family, manifest).await? {
            return Ok(false);
        }

        let store = self.store.clone();
        let root = manifest.clone();
        let Ok(closure) = self.decoding(move || store.closure(&root)).await? else { return Ok(false) };
        Ok(self.missing(&repository.family, (*closure).clone()).await?.is_none())
    }

    /// Stops holding the blobs of an image that has a name now, so that the name's removal frees them at once.
    pub async fn release_image(&self, repository: &Repository, manifest: &Digest) -> Result<(), RegistryError> {
        let store = self.store.clone();
        let root = manifest.clone();
        for blob in self.decoding(move || store.closure(&root)).await??.iter() {
            self.held.release(&repository.family, blob);
        }
        Ok(())
    }
}
