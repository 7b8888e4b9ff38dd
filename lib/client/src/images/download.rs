//! Finds an image in the cluster, and downloads its blobs.

use super::chunks::{ChunkReader, MAX_CHUNKS_IN_FLIGHT};
use super::session::{Session, next_data};
use crate::api::Api;
use crate::grpc;
use anyhow::Context as _;
use skiff_oci::Digest;
use skiff_oci::archive::ImageArchive;
use skiff_oci::blobs::{Blob, OnBytes};
use skiff_oci::digest::Hashing;
use skiff_proto::fleet as pb;
use skiff_routes::images::{self, Found, Lookup};
use std::fs::File;
use std::io::Write as _;
use std::path::Path;

/// An image that the cluster has.
pub struct ClusterImage {
    pub manifest: Digest,
    blobs: Vec<Digest>,
    source: Source,
}

enum Source {
    Registry { repository: String },
    Grpc(pb::ImageRequest),
}

impl ClusterImage {
    fn new(manifest: &str, blobs: &[String], source: Source) -> anyhow::Result<ClusterImage> {
        let blobs = blobs.iter().map(|text| Digest::parse(text)).collect::<Result<_, _>>()?;
        Ok(ClusterImage { manifest: Digest::parse(manifest)?, blobs, source })
    }
}

impl Api {
    /// Looks up an image for one architecture, or with an empty one, for all.
    pub async fn find_image(&self, reference: &str, architecture: &str) -> anyhow::Result<Option<ClusterImage>> {
        let lookup = Lookup { reference: reference.into(), architecture: architecture.into() };
        if let Some(found) = self.if_images_supported(self.request(&images::FIND, &lookup).await)? {
            let Some(Found { repository, manifest, blobs }) = found else { return Ok(None) };
            return ClusterImage::new(&manifest, &blobs, Source::Registry { repository }).map(Some);
        }

        let request =
            pb::ImageRequest { reference: lookup.reference, architecture: lookup.architecture, ..Default::default() };
        let response = grpc::client(self.grpc()?).images(request.clone()).await;
        let record = response.map_err(|status| self.explain_older(&status))?.into_inner().images.pop();
        record.map(|record| ClusterImage::new(&record.manifest, &record.blobs, Source::Grpc(request))).transpose()
    }

    /// Downloads and verifies the blobs that are not stored yet, into the existing `dir`.
    pub async fn download_image(
        &self,
        image: &ClusterImage,
        dir: &Path,
        is_stored: &(dyn Fn(&Digest) -> bool + Sync),
        on_bytes: OnBytes,
    ) -> anyhow::Result<ImageArchive> {
        let (stored, wanted): (Vec<_>, Vec<_>) = image.blobs.iter().cloned().partition(is_stored);
        let repository = match &image.source {
            Source::Registry { repository } => repository,
            Source::Grpc(request) => {
                let have = stored.iter().map(Digest::to_string).collect();
                return self.download_by_grpc(pb::ImageRequest { have, ..request.clone() }, dir, on_bytes).await;
            }
        };

        let mut session = Session::open(self).await?;
        let mut archive = ImageArchive::default();
        for digest in wanted {
            let path = dir.join(digest.hex());
            let writing = || format!("writing {}", path.display());
            let mut file = Hashing::new(File::create(&path).with_context(writing)?);

            let mut body = session.download(repository, digest.as_str()).await?;
            while let Some(data) = next_data(&mut body).await? {
                file.write_all(&data).with_context(writing)?;
                on_bytes(data.len() as u64);
            }

            file.finish().1.verify(&digest, "a blob")?;
            archive.blobs.insert(digest, Blob::of_file(path)?);
        }
        Ok(archive)
    }

    async fn download_by_grpc(
        &self,
        request: pb::ImageRequest,
        dir: &Path,
        on_bytes: OnBytes,
    ) -> anyhow::Result<ImageArchive> {
        let response = grpc::client(self.grpc()?).image(request).await;
        let mut stream = response.map_err(|status| self.explain_older(&status))?.into_inner();

        let (sender, receiver) = tokio::sync::mpsc::channel(MAX_CHUNKS_IN_FLIGHT);
        let dir = dir.to_owned();
        let reader = tokio::task::spawn_blocking(move || {
            ImageArchive::extract(&mut ChunkReader::new(receiver), &dir, &|_| true)
        });

        while let Some(chunk) = stream.message().await.map_err(|status| self.explain_older(&status))? {
            on_bytes(chunk.data.len() as u64);
            if sender.send(chunk).await.is_err() {
                break;
            }
        }
        drop(sender);
        Ok(reader.await??)
    }
}
