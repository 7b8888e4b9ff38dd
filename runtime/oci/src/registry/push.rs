//! Image push (OCI distribution specification, "Push"). Blobs that the registry already has are skipped.

use super::advice::{Attempt, explain};
use super::blob_push::{push_blob, retrying};
use super::distribution::{RegistryError, Repository};
use super::hosts::RegistryHosts;
use crate::auth::credentials::Credentials;
use crate::blobs::{Blobs, OnBytes};
use crate::digest::Digest;
use crate::error::{Error, Result};
use crate::manifest::ManifestContent;
use crate::name::ImageName;

/// Pushes a manifest or index and everything it references under the name `to`. `on_bytes` receives the size of
/// each piece of a blob that is sent.
pub async fn push(
    blobs: &dyn Blobs,
    root: &Digest,
    to: &ImageName,
    hosts: &RegistryHosts,
    credentials: Option<&Credentials>,
    on_bytes: OnBytes,
) -> Result<()> {
    let origin = hosts.origin(to)?;
    let attempt = Attempt { registry: &to.registry, with_password: credentials.is_some(), pushing: true };
    let push_error = |error: RegistryError| Error::Push { image: to.to_string(), reason: explain(attempt, &error) };
    let repository = Repository::new(&origin, credentials.cloned()).map_err(push_error)?.for_pushing();
    repository.authenticate().await.map_err(push_error)?;

    // An index is pushed after the manifests that it lists.
    let mut manifests = vec![root.clone()];
    let mut index = 0;
    while let Some(manifest) = manifests.get(index).cloned() {
        let children = ManifestContent::read(&blobs.text(&manifest)?)?.manifests;
        let unseen: Vec<_> = children.into_iter().filter(|child| !manifests.contains(child)).collect();
        manifests.extend(unseen);
        index += 1;
    }

    for manifest in manifests.iter().rev() {
        let text = blobs.text(manifest)?;
        let content = ManifestContent::read(&text)?;
        for blob in &content.blobs {
            push_blob(&repository, blob, blobs.blob(blob)?, on_bytes.clone()).await.map_err(push_error)?;
        }

        let reference = match &to.tag {
            Some(tag) if manifest == root => tag.clone(),
            _ => manifest.to_string(),
        };
        retrying(|| repository.push_manifest(&reference, &content.media_type, &text)).await.map_err(push_error)?;
    }
    Ok(())
}
