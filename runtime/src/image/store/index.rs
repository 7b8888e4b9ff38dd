//! The local image store's metadata database: a record per image, persisted in one file that other processes may also
//! write.

use crate::error::{Context, Error, Result, on};
use crate::image::ImageConfig;
use serde::{Deserialize, Serialize};
use serde_json::json;
use skiff_base::atomic::{AtomicFile, Durability};
use skiff_oci::Credentials;
use skiff_oci::Digest;
use skiff_oci::ImageName;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Length of a layer's directory name: short, because all lower directories of an overlay must fit into one page, but
/// long enough to avoid collisions.
const LAYER_NAME_LEN: usize = 26;

/// An image in the index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageRecord {
    /// Digest of its configuration: the image's identity.
    pub id: Digest,
    /// Digest of its manifest.
    pub manifest: Digest,
    /// Full names (`docker.io/library/nginx:1.27`), sorted.
    pub names: Vec<String>,
    /// `docker.io/library/nginx@sha256:...` for every repository that it came from.
    pub repo_digests: Vec<String>,
    /// Lowest first.
    pub layers: Vec<LayerRecord>,
    /// Total size of all blobs.
    pub size_bytes: u64,
    /// As the builder wrote it.
    pub created: String,
    /// Execution parameters.
    pub config: ImageConfig,
    /// Access rules by the repository (`docker.io/library/nginx`) that it was pulled from. An unlisted repository is
    /// unrestricted: the image was imported. COMPAT(0.1): format 1 listed none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pulled: BTreeMap<String, PullAccess>,
    /// Its architecture, where that is not this machine's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub foreign: Option<String>,
    /// The digest that each name had at its source: that of the index, for an image of several platforms.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tag_digests: BTreeMap<String, Digest>,
}

/// The credentials with which an image was pulled from a repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullAccess {
    /// It was pulled anonymously at least once.
    pub public: bool,
    /// Digests of the credentials that the registry accepted, and the namespaces that got it from the cluster.
    pub credentials: BTreeSet<String>,
}

impl PullAccess {
    pub(in crate::image) fn of_namespace(namespace: &str) -> PullAccess {
        PullAccess { public: false, credentials: [namespace_grant(namespace)].into() }
    }
}

/// No credential has this digest, so a release that knows no such grants keeps the image private.
fn namespace_grant(namespace: &str) -> String {
    format!("namespace:{namespace}")
}

impl ImageRecord {
    /// Whether it was added as a private image of this namespace.
    pub fn is_granted_to(&self, namespace: &str) -> bool {
        let grant = namespace_grant(namespace);
        self.pulled.values().any(|access| access.credentials.contains(&grant))
    }

    /// `repository@digest` for the image under this name, as in a container's `imageID`; the ID if it has no name.
    pub fn reference_for(&self, name: &ImageName) -> String {
        let prefix = format!("{}@", name.family());
        if let Some(digest) = name.digest.as_ref().or(self.tag_digests.get(&name.to_string())) {
            return format!("{prefix}{digest}");
        }

        let is_of_tag = |reference: &str| self.tag_digests.values().any(|digest| reference.ends_with(digest.as_str()));
        let closest =
            self.repo_digests.iter().min_by_key(|reference| (!reference.starts_with(&prefix), !is_of_tag(reference)));
        closest.cloned().unwrap_or_else(|| self.id.to_string())
    }

    /// Whether these credentials may use the local image under this name without contacting the registry. Images that
    /// were not pulled (imported or preloaded) are unrestricted, as with Kubernetes' `NeverVerifyPreloadedImages`.
    pub fn is_accessible_to(&self, name: &ImageName, credentials: &[Credentials]) -> bool {
        let family = name.family();
        if self.families().any(|other| other == family) {
            self.is_open_in(&family, credentials)
        } else {
            // It was found by its id.
            self.is_open(credentials)
        }
    }

    /// Whether these credentials may use the image through any of its repositories.
    pub(in crate::image) fn is_open(&self, credentials: &[Credentials]) -> bool {
        self.pulled.is_empty() || self.families().any(|family| self.is_open_in(family, credentials))
    }

    fn is_open_in(&self, family: &str, credentials: &[Credentials]) -> bool {
        self.pulled.get(family).is_none_or(|access| {
            access.public || credentials.iter().any(|credential| access.credentials.contains(&credential.digest()))
        })
    }

    fn families(&self) -> impl Iterator<Item = &str> {
        let named = self.repo_digests.iter().filter_map(|digest| Some(digest.split_once('@')?.0));
        named.chain(self.pulled.keys().map(String::as_str))
    }
}

/// A layer's blob digest and uncompressed digest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayerRecord {
    /// Digest of the tar.
    pub diff_id: Digest,
    /// Digest of the blob, perhaps compressed.
    pub blob: Digest,
}

impl LayerRecord {
    /// Its directory below [`crate::image::ImageStore::layers_dir`].
    pub fn dir_name(&self) -> String {
        self.diff_id.hex()[..LAYER_NAME_LEN].to_owned()
    }
}

/// All images of a store.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Index {
    pub images: Vec<ImageRecord>,
}

impl Index {
    /// Adds an image, or adds names to an existing one. `root` is the manifest or index that the names refer to.
    pub fn insert(&mut self, record: ImageRecord, root: &Digest, names: &[ImageName]) -> ImageRecord {
        let images = &mut self.images;
        let tag_digests: BTreeMap<String, Digest> = names
            .iter()
            .filter(|name| name.tag.is_some())
            .map(|name| {
                let tagged = ImageName { digest: None, ..(*name).clone() }.to_string();
                let digest = name.digest.as_ref().unwrap_or(root).clone();
                (tagged, digest)
            })
            .collect();
        for image in images.iter_mut().filter(|image| image.id != record.id && image.foreign == record.foreign) {
            // A name points to one image of an architecture: the newest.
            image.names.retain(|name| !tag_digests.contains_key(name));
        }

        let index = match images.iter().position(|image| image.id == record.id) {
            Some(index) => index,
            None => {
                images.push(record.clone());
                images.len() - 1
            }
        };
        let image = &mut images[index];

        for (family, access) in record.pulled {
            // An unrestricted repository stays unrestricted.
            let prefix = format!("{family}@");
            let had_digest = image.repo_digests.iter().any(|digest| digest.starts_with(&prefix));
            if !had_digest || image.pulled.contains_key(&family) {
                let family_access = image.pulled.entry(family).or_default();
                family_access.public |= access.public;
                family_access.credentials.extend(access.credentials);
            }
        }

        let mut references: BTreeSet<String> = image.names.iter().cloned().collect();
        references.extend(tag_digests.keys().cloned());
        image.tag_digests.extend(tag_digests);
        image.names = references.into_iter().collect();

        let mut digests: BTreeSet<String> = image.repo_digests.iter().cloned().collect();
        digests.extend(names.iter().map(|name| format!("{}@{}", name.family(), record.manifest)));
        digests.extend(names.iter().map(|name| format!("{}@{root}", name.family())));
        digests.extend(
            names.iter().filter_map(|name| name.digest.as_ref().map(|digest| format!("{}@{digest}", name.family()))),
        );
        image.repo_digests = digests.into_iter().collect();
        image.clone()
    }
}

/// Identifies a version of the index file: inode, length and modification time.
#[derive(Clone, Copy, PartialEq)]
struct Stamp {
    inode: u64,
    length: u64,
    mtime: i64,
    mtime_nsec: i64,
}

/// The index and the state of its file.
#[derive(Default)]
pub struct IndexFile {
    pub index: Index,
    /// The file that the index was read from or written to.
    stamp: Option<Stamp>,
    /// The file has the record of [`GUARD`].
    pub is_guarded: bool,
}

/// COMPAT(0.1): the architecture of a placeholder record that stops a release of data format 1, which would delete
/// images of format 2.
///
/// That release has no version check, but fails to start if it cannot parse the index. The record is written as an
/// array of its ten fields, and format 1 accepts only eight. Release 0.1 of format 2 reads it as an unnamed image and
/// drops it.
const GUARD: &str = "requires-data-format-2";

fn encode(index: &Index) -> serde_json::Result<Vec<u8>> {
    let empty_digest = Digest::of(b"");
    let mut images = vec![json!([empty_digest, empty_digest, [], [], [], 0, "", {}, {}, GUARD])];
    for image in &index.images {
        images.push(serde_json::to_value(image)?);
    }
    serde_json::to_vec_pretty(&json!({"images": images}))
}

impl IndexFile {
    /// Reads the index, if another process has written it since.
    pub fn refresh(&mut self, dir: &Path) -> Result<()> {
        let file = dir.join("images.json");
        let stamp = stamp(&file);
        if stamp == self.stamp {
            return Ok(());
        }

        self.index = match fs::read(&file) {
            Ok(text) => serde_json::from_slice(&text)
                .map_err(|error| Error::Format { what: file.display().to_string(), reason: error.to_string() })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Index::default(),
            Err(error) => return Err(error).context(on("read", &file)),
        };

        let count_with_guard = self.index.images.len();
        self.index.images.retain(|image| image.foreign.as_deref() != Some(GUARD));
        self.is_guarded = self.index.images.len() < count_with_guard;
        self.stamp = stamp;
        Ok(())
    }

    /// Atomically replaces the index file.
    pub fn save(&mut self, dir: &Path) -> Result<()> {
        let file = dir.join("images.json");
        let temporary = dir.join("images.json.new");
        let text = encode(&self.index).map_err(io::Error::from).context(on("write", &file))?;

        AtomicFile::new(&file, Durability::OldOrNew).via(temporary).write(&text).context(on("write", &file))?;

        self.stamp = stamp(&file);
        self.is_guarded = true;
        Ok(())
    }
}

fn stamp(file: &Path) -> Option<Stamp> {
    let metadata = fs::metadata(file).ok()?;
    Some(Stamp {
        inode: metadata.ino(),
        length: metadata.len(),
        mtime: metadata.mtime(),
        mtime_nsec: metadata.mtime_nsec(),
    })
}
