//! Image archives: imports `docker save` and OCI archives, and exports OCI archives.
//!
//! Entries may come in any order, so all are first extracted next to the store. Then `index.json` (OCI image layout),
//! or else `manifest.json` (the older Docker format), identifies them.

use super::digest::{Digest, Hashing};
use super::layer::guard::{CONTENT_BYTES_MAX, TarGuard};
use super::layer::unpack::decompress;
use super::name::ImageName;
use super::store::content::ImageStore;
use super::store::disk_space::explain_disk_full;
use super::store::index::ImageRecord;
use super::{CONFIG_TYPE, ConfigBlob, Descriptor, INDEX_TYPE, LAYER_TYPE, MANIFEST_TYPE, Manifest};
use crate::error::{Context, Error, Result, on};
use crate::sys;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

/// Maximum number of entries: an image has at most 127 layers, and an archive holds a few images.
const ENTRIES_MAX: usize = 100_000;

/// A manifest digest and its image names.
pub type NamedManifest = (Digest, Vec<ImageName>);

/// One image of an older Docker archive.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SavedImage {
    config: String,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

impl ImageStore {
    /// Imports every image of an archive (tar, optionally gzip or zstd) for this machine's architecture.
    pub fn import(&self, source: impl Read) -> Result<Vec<ImageRecord>> {
        let _writing = self.writing();
        let mut images: Vec<ImageRecord> = Vec::new();
        for (manifest, names) in self.import_blobs(source)? {
            let image = self.add(&manifest, &names)?;
            images.retain(|existing| existing.id != image.id);
            images.push(image);
        }
        Ok(images)
    }

    /// Stores an archive's blobs unchanged, for any platform, and returns each image's manifest and names. Hold
    /// [`ImageStore::writing`] until something refers to them.
    pub fn import_blobs(&self, source: impl Read) -> Result<Vec<NamedManifest>> {
        let _writing = self.writing();
        let dir = self.temporary();
        fs::create_dir_all(&dir).context(on("make", &dir))?;
        let result = self.import_blobs_via(source, &dir);
        let _ = skiff_tree::remove_dir_all(&dir);
        result.map_err(|error| explain_disk_full(error, self.dir()))
    }

    fn import_blobs_via(&self, source: impl Read, dir: &Path) -> Result<Vec<NamedManifest>> {
        let extracted = ExtractedArchive::read(source, dir)?;
        if let Some(index) = extracted.document::<Manifest>("index.json")? {
            for (name, _) in extracted.files.iter().filter(|(name, _)| name.starts_with("blobs/sha256")) {
                let digest = Digest::parse(&format!("sha256:{}", file_name(name)))?;
                self.store_entry(&extracted, name, Some(&digest))?;
            }
            return self.read_layout(&index);
        }

        if let Some(images) = extracted.document::<Vec<SavedImage>>("manifest.json")? {
            return images.iter().map(|image| self.import_docker_image(&extracted, image)).collect();
        }

        Err(format_error(
            "it has neither index.json nor manifest.json; write it with `docker save` or as an OCI archive",
        ))
    }

    /// Stores an entry as a blob without copying it. Returns its digest and length.
    fn store_entry(
        &self,
        extracted: &ExtractedArchive,
        name: &Path,
        expected: Option<&Digest>,
    ) -> Result<(Digest, u64)> {
        let ExtractedFile { path, digest, bytes } = extracted.find(name)?;
        // Uses a hard link, because the entry may be needed again.
        let link = path.with_extension("blob");
        fs::hard_link(path, &link).context(on("make", &link))?;
        let stored = self.commit_blob(&link, digest.clone(), expected);
        // The rename leaves the link in place if the blob is already this file.
        let _ = fs::remove_file(&link);
        Ok((stored?, *bytes))
    }

    fn read_layout(&self, index: &Manifest) -> Result<Vec<NamedManifest>> {
        let mut images = Vec::new();
        for entry in &index.manifests {
            let digest = Digest::parse(&entry.digest)?;
            if !self.has_blob(&digest) {
                continue;
            }
            let name = ["io.containerd.image.name", "org.opencontainers.image.ref.name"]
                .iter()
                .filter_map(|key| entry.annotations.get(*key))
                .find_map(|name| ImageName::parse(name).ok().filter(|_| name.contains(['/', ':'])));
            images.push((digest, name.into_iter().collect()));
        }

        if images.is_empty() {
            return Err(format_error("its index refers to no image in the archive"));
        }
        Ok(images)
    }

    fn import_docker_image(&self, extracted: &ExtractedArchive, image: &SavedImage) -> Result<NamedManifest> {
        let (config, config_bytes) = self.store_entry(extracted, image.config.as_ref(), None)?;
        let blob: ConfigBlob = self.document(&config)?;

        let mut layers = Vec::new();
        for (index, name) in image.layers.iter().enumerate() {
            let (digest, size) = self.store_entry(extracted, name.as_ref(), None)?;
            let is_uncompressed = blob.rootfs.diff_ids.get(index).is_some_and(|diff_id| diff_id == digest.as_str());
            let media_type = if is_uncompressed { LAYER_TYPE.to_owned() } else { format!("{LAYER_TYPE}+gzip") };
            layers.push(Descriptor { media_type, digest: digest.to_string(), size, ..Descriptor::default() });
        }

        let config = Descriptor {
            media_type: CONFIG_TYPE.into(),
            digest: config.to_string(),
            size: config_bytes,
            ..Descriptor::default()
        };

        let names = image.repo_tags.iter().flatten().map(|name| ImageName::parse(name)).collect::<Result<Vec<_>>>()?;
        Ok((self.put_manifest(config, layers)?, names))
    }

    /// Writes a manifest for stored blobs and adds the image.
    pub(super) fn add_parts(
        &self,
        config: Descriptor,
        layers: Vec<Descriptor>,
        names: &[ImageName],
    ) -> Result<ImageRecord> {
        let manifest = self.put_manifest(config, layers)?;
        self.add(&manifest, names)
    }

    fn put_manifest(&self, config: Descriptor, layers: Vec<Descriptor>) -> Result<Digest> {
        let manifest = Manifest {
            schema_version: 2,
            media_type: MANIFEST_TYPE.into(),
            config: Some(config),
            layers,
            manifests: Vec::new(),
        };
        let text = serde_json::to_vec(&manifest).map_err(|error| format_error(&error.to_string()))?;
        Ok(self.put_blob(&text[..], None)?.0)
    }

    /// Writes an image (by name or id) with all its local names as an OCI archive for [`ImageStore::import`].
    pub fn export(&self, image: &str, target: impl Write) -> Result<()> {
        self.export_as(image, None, target)
    }

    /// Like [`ImageStore::export`], but with only these full names, if given.
    pub fn export_as(&self, image: &str, names: Option<&[String]>, target: impl Write) -> Result<()> {
        let _pin = self.pin(image)?;
        let record = self.resolve(image).ok_or_else(|| Error::NotFound { kind: "image", name: image.into() })?;
        let mut blobs = vec![record.manifest.clone(), record.id.clone()];
        blobs.extend(record.layers.iter().map(|layer| layer.blob.clone()));
        blobs.dedup();
        self.write_layout(&record.manifest, names.unwrap_or(&record.names), &blobs, target)
    }

    /// Writes these blobs as an OCI archive whose index names the manifest `root`.
    pub(super) fn write_layout(
        &self,
        root: &Digest,
        names: &[String],
        blobs: &[Digest],
        target: impl Write,
    ) -> Result<()> {
        let mut entry = Descriptor {
            media_type: self.content(root).map(|content| content.media_type).unwrap_or_else(|_| MANIFEST_TYPE.into()),
            digest: root.to_string(),
            size: self.blob_bytes(root).unwrap_or(0),
            ..Descriptor::default()
        };

        let mut entries = Vec::new();
        for name in names {
            entry.annotations = BTreeMap::from([("io.containerd.image.name".to_owned(), name.clone())]);
            entries.push(entry.clone());
        }
        if entries.is_empty() {
            entries.push(entry);
        }

        let index =
            Manifest { schema_version: 2, media_type: INDEX_TYPE.into(), manifests: entries, ..Manifest::default() };
        let index = serde_json::to_vec(&index).map_err(|error| format_error(&error.to_string()))?;

        let action = || format!("write the archive of {root}");
        let mut tar = tar::Builder::new(target);
        let mut put = |name: &str, size: u64, content: &mut dyn Read| {
            let mut header = tar::Header::new_gnu();
            header.set_size(size);
            header.set_mode(0o644);
            header.set_mtime(0);
            tar.append_data(&mut header, name, content).context(action)
        };

        let layout = br#"{"imageLayoutVersion":"1.0.0"}"#;
        put("oci-layout", layout.len() as u64, &mut &layout[..])?;
        put("index.json", index.len() as u64, &mut &index[..])?;
        for digest in blobs {
            let path = self.blob_path(digest);
            let file = fs::File::open(&path).context(on("read", &path))?;
            let size = file.metadata().context(on("read", &path))?.len();
            put(&format!("blobs/sha256/{}", digest.hex()), size, &mut io::BufReader::new(file))?;
        }

        tar.into_inner().and_then(|mut target| target.flush()).context(action)
    }
}

fn format_error(reason: &str) -> Error {
    Error::Format { what: "the image archive".into(), reason: reason.into() }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn not_an_archive() -> Error {
    Error::Format {
        what: "the file".into(),
        reason: "not an image archive: expected `docker save` output or an OCI layout in a tar file".into(),
    }
}

/// An archive's regular files, extracted under numeric names. Links are aliases of their targets.
struct ExtractedArchive {
    files: BTreeMap<PathBuf, ExtractedFile>,
}

#[derive(Clone)]
struct ExtractedFile {
    path: PathBuf,
    digest: Digest,
    bytes: u64,
}

impl ExtractedArchive {
    fn read(source: impl Read, dir: &Path) -> Result<ExtractedArchive> {
        let action = || "read the image archive".to_owned();
        let mut files = BTreeMap::new();
        let mut links: Vec<(PathBuf, PathBuf)> = Vec::new();
        let mut remaining_bytes = CONTENT_BYTES_MAX;
        let mut archive = tar::Archive::new(TarGuard::new(decompress(source).context(action)?));
        for (number, entry) in archive.entries().context(action)?.enumerate() {
            if number >= ENTRIES_MAX {
                return Err(format_error(&format!("it has more than {ENTRIES_MAX} entries")));
            }

            let mut entry = match entry {
                // The tar library's error quotes the bytes it found, which is useless for a file that is not an
                // archive.
                Err(_) if number == 0 => return Err(not_an_archive()),
                entry => entry.context(action)?,
            };

            let name = sys::clean(&entry.path().context(action)?);
            let link = entry.link_name().context(action)?.map(|link| link.into_owned());
            match (entry.header().entry_type(), link) {
                (tar::EntryType::Regular, _) => {
                    let path = dir.join(number.to_string());
                    let file = fs::File::create(&path).context(on("write", &path))?;
                    let mut file = io::BufWriter::with_capacity(1 << 18, file);
                    let mut content = Hashing::new((&mut entry).take(remaining_bytes.saturating_add(1)));
                    io::copy(&mut content, &mut file).and_then(|_| file.flush()).context(on("write", &path))?;
                    let (_, digest, bytes) = content.finish();
                    remaining_bytes = remaining_bytes
                        .checked_sub(bytes)
                        .ok_or_else(|| format_error(&format!("it has more than {CONTENT_BYTES_MAX} bytes")))?;
                    files.insert(name, ExtractedFile { path, digest, bytes });
                }
                (tar::EntryType::Symlink, Some(link)) => {
                    let target = sys::clean(&name.parent().unwrap_or(Path::new("")).join(link));
                    links.push((name, target));
                }
                (tar::EntryType::Link, Some(link)) => links.push((name, sys::clean(&link))),
                _ => {}
            }
        }

        for (name, target) in links {
            if let Some(part) = files.get(&target).cloned() {
                files.insert(name, part);
            }
        }
        Ok(ExtractedArchive { files })
    }

    fn find(&self, name: &Path) -> Result<&ExtractedFile> {
        let part = self.files.get(&sys::clean(name));
        part.ok_or_else(|| format_error(&format!("{} is referenced but missing", name.display())))
    }

    fn open(&self, name: &str) -> Result<fs::File> {
        let path = &self.find(name.as_ref())?.path;
        fs::File::open(path).context(on("read", path))
    }

    fn document<T: serde::de::DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        if !self.files.contains_key(Path::new(name)) {
            return Ok(None);
        }
        let document = serde_json::from_reader(io::BufReader::new(self.open(name)?.take(8 << 20)));
        document.map(Some).map_err(|error| format_error(&format!("{name}: {error}")))
    }
}
