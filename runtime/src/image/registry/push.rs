//! Image push (OCI distribution specification, "Push"). Blobs that the registry already has are skipped.

use super::advice::{Attempt, explain};
use super::blob_push::{Blob, push_blob, retrying};
use super::distribution::{RegistryError, Repository};
use crate::error::{Error, Result};
use crate::image::auth::credentials::Credentials;
use crate::image::digest::Digest;
use crate::image::name::ImageName;
use crate::image::store::content::ImageStore;

impl ImageStore {
    /// Pushes a manifest or index and everything it references under the name `to`. `on_bytes` receives the size of
    /// each piece of a blob that is sent.
    pub async fn push(
        &self,
        root: &Digest,
        to: &ImageName,
        credentials: Option<&Credentials>,
        on_bytes: impl Fn(u64) + Clone + Send + Sync + 'static,
    ) -> Result<()> {
        let _writing = self.writing();
        let origin = self.hosts().origin(to)?;
        let attempt = Attempt { registry: &to.registry, with_password: credentials.is_some(), pushing: true };
        let push_error = |error: RegistryError| Error::Push { image: to.to_string(), reason: explain(attempt, &error) };
        let repository = Repository::new(&origin, credentials.cloned()).map_err(push_error)?.for_pushing();
        repository.authenticate().await.map_err(push_error)?;

        // An index is pushed after the manifests that it lists.
        let mut manifests = vec![root.clone()];
        let mut index = 0;
        while let Some(manifest) = manifests.get(index).cloned() {
            let children = self.content(&manifest)?.manifests;
            let unseen: Vec<_> = children.into_iter().filter(|child| !manifests.contains(child)).collect();
            manifests.extend(unseen);
            index += 1;
        }

        for manifest in manifests.iter().rev() {
            let content = self.content(manifest)?;
            for blob in &content.blobs {
                let content = Blob::new(self.open_blob(blob)?, self.blob_bytes(blob).unwrap_or(0), on_bytes.clone());
                push_blob(&repository, blob, &content).await.map_err(push_error)?;
            }

            let reference = match &to.tag {
                Some(tag) if manifest == root => tag.clone(),
                _ => manifest.to_string(),
            };
            let text = self.document_text(manifest)?;
            retrying(|| repository.push_manifest(&reference, &content.media_type, &text)).await.map_err(push_error)?;
        }
        Ok(())
    }
}
