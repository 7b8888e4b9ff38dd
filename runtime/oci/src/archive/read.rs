//! Finds the images of an archive by `index.json` (OCI image layout), or else by `manifest.json` (the older Docker
//! format).

use super::entries::{BUFFER_BYTES, Entries, Storage, format_error, reading};
use super::write::manifest_text;
use crate::blobs::{self, Blob, Blobs};
use crate::digest::Digest;
use crate::error::{Context as _, Result};
use crate::layer::decompress;
use crate::name::ImageName;
use crate::spec::{CONFIG_TYPE, ConfigBlob, Descriptor, LAYER_TYPE, Manifest};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Read};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

/// The offset of `ustar` in a tar header.
const MAGIC_OFFSET: u64 = 257;

/// A manifest digest and its image names.
pub type NamedManifest = (Digest, Vec<ImageName>);

/// Images of any platform, and their verified blobs. An archive may omit blobs that its receiver has.
#[derive(Debug, Default)]
pub struct ImageArchive {
    pub images: Vec<NamedManifest>,
    pub blobs: BTreeMap<Digest, Blob>,
}

/// One image of an older Docker archive.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SavedImage {
    config: String,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

impl ImageArchive {
    /// Reads an archive without copying its blobs. Returns `None` for a pipe or a compressed file, which it leaves
    /// unread.
    pub fn in_place(file: &File, path: &Path) -> Result<Option<ImageArchive>> {
        let mut magic = [0; 5];
        if file.read_exact_at(&mut magic, MAGIC_OFFSET).is_err() || magic != *b"ustar" {
            return Ok(None);
        }

        let entries = Entries::read(&mut BufReader::with_capacity(BUFFER_BYTES, file), Storage::InPlace(path))?;
        ImageArchive::of(&entries, &|_| false).map(Some)
    }

    /// Reads a tar, optionally with gzip or zstd, into one file for each blob in the existing `dir`. An image whose
    /// manifest is missing is skipped, unless that `is_stored`.
    pub fn extract(source: &mut dyn Read, dir: &Path, is_stored: &dyn Fn(&Digest) -> bool) -> Result<ImageArchive> {
        let mut tar = decompress(source).context(reading)?;
        ImageArchive::of(&Entries::read(&mut tar, Storage::Extracted(dir))?, is_stored)
    }

    fn of(entries: &Entries, is_stored: &dyn Fn(&Digest) -> bool) -> Result<ImageArchive> {
        let mut archive = ImageArchive::default();

        if let Some(index) = entries.document("index.json")? {
            archive.add_layout(entries, &index, is_stored)?;
        } else if let Some(images) = entries.document::<Vec<SavedImage>>("manifest.json")? {
            images.iter().try_for_each(|image| archive.add_saved(entries, image))?;
        } else {
            return Err(format_error(
                "it has neither index.json nor manifest.json; write it with `docker save` or as an OCI archive",
            ));
        }
        Ok(archive)
    }

    fn add_layout(&mut self, entries: &Entries, index: &Manifest, is_stored: &dyn Fn(&Digest) -> bool) -> Result<()> {
        for (path, (digest, blob)) in entries.0.iter().filter(|(path, _)| path.starts_with("blobs/sha256")) {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            // The tar of macOS stores a file's extended attributes under such a name.
            if name.starts_with("._") {
                continue;
            }

            digest.verify(&Digest::parse(&format!("sha256:{name}"))?, "a blob")?;
            self.blobs.insert(digest.clone(), blob.clone());
        }

        for entry in &index.manifests {
            let digest = Digest::parse(&entry.digest)?;
            if !self.blobs.contains_key(&digest) && !is_stored(&digest) {
                continue;
            }

            let name = ["io.containerd.image.name", "org.opencontainers.image.ref.name"]
                .iter()
                .filter_map(|key| entry.annotations.get(*key))
                .filter(|name| name.contains(['/', ':']))
                .find_map(|name| ImageName::parse(name).ok());
            self.images.push((digest, name.into_iter().collect()));
        }

        if self.images.is_empty() {
            return Err(format_error("its index refers to no image in the archive"));
        }
        Ok(())
    }

    /// This format has no manifest, so one is generated.
    fn add_saved(&mut self, entries: &Entries, image: &SavedImage) -> Result<()> {
        let config = self.add_entry(entries, &image.config, CONFIG_TYPE)?;
        let diff_ids = blobs::read::<ConfigBlob>(self, &Digest::parse(&config.digest)?)?.rootfs.diff_ids;

        let mut layers = Vec::new();
        for (index, name) in image.layers.iter().enumerate() {
            let mut layer = self.add_entry(entries, name, LAYER_TYPE)?;
            if diff_ids.get(index) != Some(&layer.digest) {
                layer.media_type += "+gzip";
            }
            layers.push(layer);
        }

        let names = image.repo_tags.iter().flatten().map(|name| ImageName::parse(name)).collect::<Result<_>>()?;
        let text = manifest_text(config, layers)?;
        let manifest = Digest::of(&text);
        self.blobs.insert(manifest.clone(), Blob::Memory(text.into()));
        self.images.push((manifest, names));
        Ok(())
    }

    fn add_entry(&mut self, entries: &Entries, name: &str, media_type: &str) -> Result<Descriptor> {
        let (digest, blob) = entries.find(name)?;
        self.blobs.insert(digest.clone(), blob.clone());
        Ok(Descriptor {
            media_type: media_type.into(),
            digest: digest.to_string(),
            size: blob.bytes(),
            ..Descriptor::default()
        })
    }
}

impl Blobs for ImageArchive {
    fn blob(&self, digest: &Digest) -> Result<Blob> {
        self.blobs.get(digest).cloned().ok_or_else(|| format_error(&format!("{digest} is referenced but missing")))
    }
}
