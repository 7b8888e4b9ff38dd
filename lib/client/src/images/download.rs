//! Finds an image in the cluster, and downloads its blobs.

use super::session::{Session, next_data};
use crate::api::Api;
use anyhow::Context as _;
use skiff_oci::Digest;
use skiff_oci::archive::ImageArchive;
use skiff_oci::blobs::{Blob, OnBytes};
use skiff_oci::digest::Hashing;
use skiff_routes::images::{self, Found, Lookup};
use std::fs::File;
use std::io::Write as _;
use std::path::Path;

/// An image that the cluster has.
pub struct ClusterImage {
    pub manifest: Digest,
    blobs: Vec<Digest>,
    repository: String,
}

impl Api {
    /// Looks up an image for one architecture, or with an empty one, for all.
    pub async fn find_image(&self, reference: &str, architecture: &str) -> anyhow::Result<Option<ClusterImage>> {
        let lookup = Lookup { reference: reference.into(), architecture: architecture.into() };
        let found = self.plain(self.request(&images::FIND, &lookup).await)?;
        let Some(Found { repository, manifest, blobs }) = found else { return Ok(None) };

        let blobs = blobs.iter().map(|text| Digest::parse(text)).collect::<Result<_, _>>()?;
        Ok(Some(ClusterImage { manifest: Digest::parse(&manifest)?, blobs, repository }))
    }

    /// Downloads and verifies the blobs that are not stored yet, into the existing `dir`.
    pub async fn download_image(
        &self,
        image: &ClusterImage,
        dir: &Path,
        is_stored: &(dyn Fn(&Digest) -> bool + Sync),
        on_bytes: OnBytes,
    ) -> anyhow::Result<ImageArchive> {
        let wanted: Vec<_> = image.blobs.iter().filter(|digest| !is_stored(digest)).cloned().collect();

        let mut session = Session::open(self).await?;
        let mut archive = ImageArchive::default();
        for digest in wanted {
            let path = dir.join(digest.hex());
            let writing = || format!("writing {}", path.display());
            let mut file = Hashing::new(File::create(&path).with_context(writing)?);

            let mut body = session.download(&image.repository, digest.as_str()).await?;
            while let Some(data) = next_data(&mut body).await? {
                file.write_all(&data).with_context(writing)?;
                on_bytes(data.len() as u64);
            }

            file.finish().1.verify(&digest, "a blob")?;
            archive.blobs.insert(digest, Blob::of_file(path)?);
        }
        Ok(archive)
    }
}
