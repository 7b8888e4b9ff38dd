//! Imports an image archive, after checking that nodes can run its images.
//!
//! A node that cannot use the new image of a tag keeps its previous one, so a fault must show here.

use crate::scratch::ScratchDir;
use anyhow::{Context as _, ensure};
use skiff_client::kinds::{Node, ResourceExt as _};
use skiff_client::{Api, ResultExt as _, Selector};
use skiff_oci::archive::ImageArchive;
use skiff_oci::blobs::{self, Blob, Blobs as _, OnBytes};
use skiff_oci::digest::Hashing;
use skiff_oci::spec::{ConfigBlob, Manifest};
use skiff_oci::{Digest, layer, manifest};
use skiff_routes::images::ImageRecord;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::sync::Arc;

pub struct Imported {
    pub records: Vec<ImageRecord>,
    pub warnings: Vec<String>,
}

pub async fn run(api: &Api, path: &Path, on_bytes: OnBytes) -> anyhow::Result<Imported> {
    let file = File::open(path).with_context(|| format!("opening the archive {}", path.display()))?;
    let read = tokio::task::block_in_place(|| read(file, path));
    let (archive, _scratch) = read.with_context(|| format!("reading the archive {}", path.display()))?;

    let archive = Arc::new(archive);
    let records = api.upload_images(archive.clone(), &archive.images, on_bytes).await?;

    let warnings = platform_warnings(api, &archive).await;
    let warnings = warnings.unwrap_or_else(|error| vec![format!("cannot check the image's platform: {error:#}")]);
    Ok(Imported { records, warnings })
}

/// Blobs are sent in any order and perhaps twice, so those of a pipe or a compressed file go to a directory first.
fn read(mut file: File, path: &Path) -> anyhow::Result<(ImageArchive, Option<ScratchDir>)> {
    let mut scratch = None;
    let mut archive = match ImageArchive::in_place(&file, path)? {
        Some(archive) => archive,
        None => ImageArchive::extract(&mut file, scratch.insert(ScratchDir::create()?).path(), &|_| false)?,
    };

    for (root, names) in std::mem::take(&mut archive.images) {
        let root = match archive.blob(&root)? {
            // The manifest was generated, because the archive has Docker's older format.
            Blob::Memory(_) => check_layers(&archive, &root).map(|()| root)?,
            Blob::File { .. } => without_absent_platforms(&mut archive, root)?,
        };
        archive.images.push((root, names));
    }
    Ok((archive, scratch))
}

fn config_of(archive: &ImageArchive, manifest: &Manifest) -> anyhow::Result<ConfigBlob> {
    let config = manifest.config.as_ref().context("the image has no configuration")?;
    Ok(blobs::read(archive, &Digest::parse(&config.digest)?)?)
}

/// In Docker's older format, only the configuration has the checksums of the layers.
fn check_layers(archive: &ImageArchive, root: &Digest) -> anyhow::Result<()> {
    const DAMAGED: &str = "a layer is damaged; save the image again";
    let manifest: Manifest = blobs::read(archive, root)?;

    for (layer, expected) in manifest.layers.iter().zip(config_of(archive, &manifest)?.rootfs.diff_ids) {
        if layer.digest != expected
            && let Blob::File { path, offset, bytes } = archive.blob(&Digest::parse(&layer.digest)?)?
        {
            let mut file = File::open(path)?;
            file.seek(SeekFrom::Start(offset))?;

            let mut content = Hashing::new(layer::decompress(file.take(bytes))?);
            io::copy(&mut content, &mut io::sink()).context(DAMAGED)?;
            ensure!(content.finish().1.as_str() == expected, DAMAGED);
        }
    }
    Ok(())
}

/// The archive of a pulled image may have the whole index, and the content of only one platform.
fn without_absent_platforms(archive: &mut ImageArchive, root: Digest) -> anyhow::Result<Digest> {
    if manifest::closure(archive, &root).is_ok() {
        return Ok(root);
    }

    let mut index: Manifest = blobs::read(archive, &root)?;
    index.manifests.retain(|entry| {
        let closure = Digest::parse(&entry.digest).and_then(|digest| manifest::closure(archive, &digest));
        closure.is_ok_and(|digests| digests.iter().all(|digest| archive.blobs.contains_key(digest)))
    });
    if index.manifests.is_empty() {
        return Ok(root);
    }

    let text = skiff_json::to_vec(&index)?;
    let digest = Digest::of(&text);
    archive.blobs.insert(digest.clone(), Blob::Memory(text.into()));
    Ok(digest)
}

/// Those of the nodes. A user who may not list them gets the server's.
async fn architectures(api: &Api) -> anyhow::Result<BTreeSet<String>> {
    #[derive(serde::Deserialize)]
    struct Version {
        platform: String,
    }

    if let Some(nodes) = api.all::<Node>().list(&Selector::ALL).await.if_permitted()? {
        return Ok(nodes.iter().filter_map(|node| node.label("kubernetes.io/arch")).map(String::from).collect());
    }
    let version: Version = skiff_json::from_value(api.get("/version").await?)?;
    Ok([version.platform.trim_start_matches("linux/").into()].into())
}

fn runs_on(archive: &ImageArchive, root: &Digest, architecture: &str) -> anyhow::Result<bool> {
    let Some(manifest) = manifest::for_architecture(archive, root, architecture)? else { return Ok(false) };
    let config = config_of(archive, &blobs::read(archive, &manifest)?)?;
    Ok(config.architecture.is_empty() || config.architecture == architecture)
}

async fn platform_warnings(api: &Api, archive: &ImageArchive) -> anyhow::Result<Vec<String>> {
    let mut warnings = Vec::new();
    for architecture in architectures(api).await? {
        for (root, names) in &archive.images {
            if let Some(name) = names.first()
                && !runs_on(archive, root, &architecture)?
            {
                warnings.push(format!(
                    "the cluster's {architecture} machines cannot run {name}, and keep any earlier image of that name; \
                     build it with --platform linux/{architecture}"
                ));
            }
        }
    }
    Ok(warnings)
}
