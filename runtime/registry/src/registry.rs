//! The registry's state: the blob store, the name store, uploads and pending blobs.

use crate::error::{ErrorCode, RegistryError};
use crate::held::PendingBlobs;
use crate::names::{NameEntry, NameStore};
use crate::uploads::Uploads;
use skiff_runtime::ImageStore;
use skiff_runtime::image::{Digest, ManifestClosure};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::Semaphore;

/// Maximum concurrent manifest decodings. Each may use about 40 MB.
const DECODING_MAX: usize = 2;
/// Maximum concurrent uploads of large manifests, at up to 4 MiB each.
const LARGE_UPLOADS_MAX: usize = 8;

/// A registry of images over a store.
pub struct Registry<N> {
    pub(crate) store: ImageStore,
    pub(crate) names: N,
    pub(crate) held: PendingBlobs,
    pub(crate) uploads: Uploads,
    /// Permits for large incoming manifests.
    pub(crate) long: Semaphore,
    decoding: Arc<Semaphore>,
}

/// A repository's names and everything that they reference.
pub(crate) struct RepositoryContents {
    pub entries: Vec<NameEntry>,
    closures: Vec<ManifestClosure>,
}

impl RepositoryContents {
    pub fn has(&self, digest: &Digest) -> bool {
        self.closures.iter().any(|closure| closure.contains(digest))
    }
}

impl<N: NameStore> Registry<N> {
    /// `held` tracks the blobs that garbage collection must skip.
    pub fn new(store: ImageStore, names: N, held: PendingBlobs) -> Registry<N> {
        let long = Semaphore::new(LARGE_UPLOADS_MAX);
        let decoding = Arc::new(Semaphore::new(DECODING_MAX));
        Registry { store, names, held, uploads: Uploads::default(), long, decoding }
    }

    /// Removes idle uploads and expired pending blobs. Call it periodically.
    pub fn prune(&self, now: Instant) {
        self.uploads.prune(now);
        self.held.prune(now);
    }

    /// The names of a repository (by its full name), or all of them.
    pub(crate) async fn entries(&self, family: &str) -> Result<Vec<NameEntry>, RegistryError> {
        self.names.list(family).await.map_err(|reason| RegistryError::new(ErrorCode::Unavailable, reason))
    }

    pub(crate) async fn contents(&self, family: &str) -> Result<RepositoryContents, RegistryError> {
        let entries = self.entries(family).await?;
        let store = self.store.clone();
        let manifests: Vec<Digest> = entries.iter().map(|entry| entry.manifest.clone()).collect();
        // Manifests that this server has not fetched yet are skipped.
        let read_closures = move || manifests.iter().filter_map(|manifest| store.closure(manifest).ok()).collect();
        Ok(RepositoryContents { entries, closures: self.decoding(read_closures).await? })
    }

    /// Returns the first blob that is not stored or not in the repository. The others are held, because a manifest may
    /// reference them next.
    pub(crate) async fn missing(&self, family: &str, blobs: BTreeSet<Digest>) -> Result<Option<Digest>, RegistryError> {
        let is_new = |blob: &Digest| !self.held.has(family, blob) && self.store.blob_bytes(blob).is_some();
        let contents = if blobs.iter().any(is_new) { Some(self.contents(family).await?) } else { None };

        let store = self.store.clone();
        let held = self.held.clone();
        let family = family.to_owned();
        blocking(move || {
            // The guard blocks collection until the blobs are held.
            let _writing = store.writing();
            for blob in blobs {
                let is_in_repository =
                    held.has(&family, &blob) || contents.as_ref().is_some_and(|contents| contents.has(&blob));
                if !is_in_repository {
                    return Some(blob);
                }

                held.hold(&family, &blob, Instant::now());
                if store.blob_bytes(&blob).is_none() {
                    return Some(blob);
                }
            }
            None
        })
        .await
    }

    /// Whether a blob is stored and belongs to a repository.
    pub(crate) async fn has(&self, family: &str, blob: &Digest) -> Result<bool, RegistryError> {
        Ok(self.missing(family, BTreeSet::from([blob.clone()])).await?.is_none())
    }

    /// Runs manifest decoding on a blocking thread, with limited concurrency.
    pub(crate) async fn decoding<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RegistryError> {
        let permit = self.decoding.clone().acquire_owned().await;
        blocking(move || {
            // The work continues after cancellation, so it owns the permit.
            let _permit = permit;
            work()
        })
        .await
    }
}

/// Runs disk I/O on a blocking thread.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, RegistryError> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|error| RegistryError::new(ErrorCode::Unavailable, format!("a store task failed: {error}")))
}
