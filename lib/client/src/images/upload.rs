//! Uploads images to the cluster. Only the blobs that it lacks are sent, and the names change last.

use super::session::Session;
use crate::api::Api;
use crate::error::{Error, Result};
use anyhow::{Context as _, ensure};
use skiff_oci::archive::{ImageArchive, NamedManifest};
use skiff_oci::blobs::{Blobs, OnBytes};
use skiff_oci::{Digest, manifest};
use skiff_routes::images::{self, ImageRecord, Naming, Offer, Plan};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

/// An upload continues after a broken connection, or after it took so long that the server dropped its first blobs.
const ATTEMPTS_MAX: usize = 3;

impl Api {
    /// Uploads an uncompressed image archive. Returns one record per image name, at least one.
    pub async fn put_image(&self, path: &Path) -> anyhow::Result<Vec<ImageRecord>> {
        let file = File::open(path).with_context(|| format!("opening the archive {}", path.display()))?;
        let path = path.to_owned();
        let archive = tokio::task::spawn_blocking(move || ImageArchive::in_place(&file, &path)).await??;

        let archive = Arc::new(archive.context("the archive is not a plain tar file")?);
        self.upload_images(archive.clone(), &archive.images, Arc::new(|_| {})).await
    }

    /// Uploads manifests under their names. Returns one record per name, at least one.
    pub async fn upload_images(
        &self,
        blobs: Arc<dyn Blobs>,
        images: &[NamedManifest],
        on_bytes: OnBytes,
    ) -> anyhow::Result<Vec<ImageRecord>> {
        let upload = Upload::new(blobs, images, on_bytes)?;
        ensure!(!upload.images.is_empty(), "the archive names no image; give it a tag when you save it");

        let mut attempts = 1;
        let response = loop {
            match upload.send(&mut Session::open(self).await?).await {
                Err(error @ (Error::Unreachable(_) | Error::Conflict(_))) if attempts < ATTEMPTS_MAX => {
                    tracing::debug!("continuing the upload after an error: {error:#}");
                    attempts += 1;
                }
                response => break response,
            }
        };

        self.plain(self.explained(&images::PLAN.endpoint, response).await)
    }
}

struct Upload {
    blobs: Arc<dyn Blobs>,
    images: Vec<NamedImage>,
    on_bytes: OnBytes,
}

struct NamedImage {
    reference: String,
    manifest: Digest,
    closure: BTreeSet<Digest>,
}

impl Upload {
    fn new(blobs: Arc<dyn Blobs>, manifests: &[NamedManifest], on_bytes: OnBytes) -> skiff_oci::Result<Upload> {
        let mut images = Vec::new();
        for (manifest, names) in manifests {
            for name in names {
                let closure = manifest::closure(&*blobs, manifest)?;
                images.push(NamedImage { reference: name.to_string(), manifest: manifest.clone(), closure });
            }
        }
        Ok(Upload { blobs, images, on_bytes })
    }

    async fn send(&self, session: &mut Session<'_>) -> Result<Vec<ImageRecord>> {
        // Every name is authorized before the first blob is sent.
        let mut plans = Vec::new();
        let mut names = Vec::new();
        for NamedImage { reference, manifest, closure } in &self.images {
            let sizes = closure
                .iter()
                .map(|digest| (digest.to_string(), self.blobs.blob(digest).map_or(0, |blob| blob.bytes())));
            let offer = Offer { reference: reference.clone(), blobs: sizes.collect() };
            plans.push(session.request(&images::PLAN, &offer).await?);
            names.push(Naming { reference: offer.reference, manifest: manifest.to_string() });
        }

        let mut sent_to: BTreeMap<&Digest, &str> = BTreeMap::new();
        for (image, Plan { repository, missing }) in self.images.iter().zip(&plans) {
            // The server must not choose among the other blobs of this machine.
            for digest in &image.closure {
                if !missing.iter().any(|missing| missing == digest.as_str()) {
                    continue;
                }
                if let Some(earlier) = sent_to.insert(digest, repository)
                    && (earlier == repository || session.mount(repository, digest.as_str(), earlier).await?)
                {
                    continue;
                }

                let blob = self.blobs.blob(digest).map_err(|_| manifest::incomplete(&image.manifest, digest));
                let blob = blob.map_err(|error| Error::Malformed(error.into()))?;
                session.upload(repository, digest.as_str(), &blob, self.on_bytes.clone()).await?;
            }
        }

        // Progress is a share of the entire image.
        let referenced: BTreeSet<_> = self.images.iter().flat_map(|image| &image.closure).collect();
        for digest in referenced.into_iter().filter(|digest| !sent_to.contains_key(digest)) {
            (self.on_bytes)(self.blobs.blob(digest).map_or(0, |blob| blob.bytes()));
        }

        session.request(&images::PUBLISH, &names).await
    }
}
