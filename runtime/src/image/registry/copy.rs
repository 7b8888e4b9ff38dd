//! Downloads an image for another machine, with this machine's registry settings.
//!
//! A manifest can name any digest, so the download goes to an empty store: every blob in it came from that registry.

use super::fetch::Fetch;
use crate::error::{Error, Result};
use crate::image::build::commit::ScratchDir;
use crate::image::store::content::ImageStore;
use serde_json::json;
use skiff_oci::spec::INDEX_TYPE;
use skiff_oci::{Credentials, Digest, ImageName};
use std::collections::BTreeSet;

/// The packed blobs of one image, which are deleted on drop.
pub struct ImageCopy {
    /// The temporary store that has them.
    pub store: ImageStore,
    /// The repository, and the digest that the image has there.
    pub name: ImageName,
    /// Its manifest, or an index of the platforms that were downloaded.
    pub root: Digest,
    _dir: ScratchDir,
}

impl ImageStore {
    /// Downloads the image for those of `architectures` that it has, except the layers in `receiver_has`.
    pub async fn copy_from_registry(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
        architectures: &[&'static str],
        receiver_has: &BTreeSet<Digest>,
    ) -> Result<ImageCopy> {
        let dir = self.scratch()?;
        let store = ImageStore::open(dir.path(), &[])?;
        store.reserve_default_space();
        *store.sources() = self.sources().clone();

        let mut name = name.clone();
        let mut entries = Vec::new();
        let mut failure = Error::NotFound { kind: "image", name: name.to_string() };
        for architecture in architectures {
            let view = store.for_architecture(architecture);
            let fetch =
                Fetch { store: &view, name: &name, unpacked: false, receiver_has: Some(receiver_has), report: &|_| {} };
            let root = match view.pull_from_any(&fetch, credentials).await {
                Err(error @ Error::Pull { not_found: true, .. }) => {
                    failure = error;
                    continue;
                }
                pulled => pulled?,
            };

            // The tag may move before the next platform is downloaded.
            name = ImageName { tag: None, digest: Some(root.clone()), ..name };
            let Some(manifest) = store.manifest_for(&root, architecture)?.filter(|manifest| *manifest != root) else {
                return Ok(ImageCopy { store, name, root, _dir: dir });
            };
            entries.push(json!({
                "mediaType": store.content(&manifest)?.media_type, "digest": manifest,
                "size": store.blob_bytes(&manifest), "platform": {"os": "linux", "architecture": architecture},
            }));
        }
        if entries.is_empty() {
            return Err(failure);
        }

        let index = json!({"schemaVersion": 2, "mediaType": INDEX_TYPE, "manifests": entries});
        let (root, _) = store.put_blob(index.to_string().as_bytes(), None)?;
        Ok(ImageCopy { store, name, root, _dir: dir })
    }
}
