//! Blob-only image storage, as used by servers: images of any platform and other OCI artifacts. Nothing is unpacked or
//! needs to be runnable here.
//!
//! References come only from the documents: an index lists manifests, and a manifest lists blobs (OCI image
//! specification, image-index.md and manifest.md).

use super::closure_cache::ManifestClosure;
use super::content::{GcStats, ImageStore};
use crate::error::{Context, Error, Result, on};
use crate::image::digest::Digest;
use crate::image::document::decode;
use crate::image::{ConfigBlob, Descriptor, INDEX_TYPE, MANIFEST_TYPE, architecture, choose_for, nullable};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;

/// Maximum nesting of indexes.
const DEPTH_MAX: usize = 4;
/// Maximum number of digests reachable from one manifest or index.
const REFERENCES_MAX: usize = 20_000;

/// A parsed manifest or index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ManifestContent {
    /// `application/vnd.oci.image.manifest.v1+json` and so on.
    pub media_type: String,
    /// Configuration and layers, except non-distributable ones.
    pub blobs: Vec<Digest>,
    /// The manifests that an index lists.
    pub manifests: Vec<Digest>,
    /// The manifest that this refers to, such as the image that a signature signs.
    pub subject: Option<Digest>,
    /// The artifact type, if it is not an image.
    pub artifact_type: String,
    /// Arbitrary metadata.
    pub annotations: BTreeMap<String, String>,
}

/// An image's id, size and creation time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageSummary {
    /// The digest of its configuration, or of its manifest if it has no variant for the architecture.
    pub id: Digest,
    /// Total size of all referenced blobs.
    pub size_bytes: u64,
    /// As its builder wrote it.
    pub created: String,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct Document {
    media_type: String,
    artifact_type: String,
    config: Option<Descriptor>,
    #[serde(deserialize_with = "nullable")]
    layers: Vec<Descriptor>,
    manifests: Option<Vec<Descriptor>>,
    subject: Option<Descriptor>,
    #[serde(deserialize_with = "nullable")]
    annotations: BTreeMap<String, String>,
}

impl ManifestContent {
    /// Parses a manifest or an index.
    ///
    /// # Errors
    /// It is neither, or it contains an invalid digest.
    pub fn read(text: &[u8]) -> Result<ManifestContent> {
        let format = |reason: String| Error::Format { what: "the manifest".into(), reason };
        let document: Document = decode(text).map_err(format)?;
        if document.config.is_none() && document.manifests.is_none() {
            return Err(format(
                "it has neither a configuration nor manifests; formats older than Docker schema 2 are not supported"
                    .into(),
            ));
        }

        let default = if document.manifests.is_some() { INDEX_TYPE } else { MANIFEST_TYPE };
        let digests =
            |list: &[Descriptor]| list.iter().map(|entry| Digest::parse(&entry.digest)).collect::<Result<_>>();
        let is_distributable =
            |entry: &&Descriptor| !["foreign", "nondistributable"].iter().any(|word| entry.media_type.contains(word));
        let blobs: Vec<_> =
            document.config.iter().chain(document.layers.iter().filter(is_distributable)).cloned().collect();
        // The artifact type defaults to the configuration's media type (OCI distribution specification, "Listing
        // Referrers").
        let kind = document.config.filter(|_| document.artifact_type.is_empty()).map(|config| config.media_type);

        Ok(ManifestContent {
            media_type: if document.media_type.is_empty() { default.into() } else { document.media_type },
            blobs: digests(&blobs)?,
            manifests: digests(document.manifests.as_deref().unwrap_or_default())?,
            subject: document.subject.map(|subject| Digest::parse(&subject.digest)).transpose()?,
            artifact_type: kind.unwrap_or(document.artifact_type),
            annotations: document.annotations,
        })
    }
}

impl ImageStore {
    /// Reads and parses a stored manifest or index.
    pub fn content(&self, manifest: &Digest) -> Result<ManifestContent> {
        ManifestContent::read(&self.document_text(manifest)?)
    }

    /// The size of a blob; `None` if it is missing.
    pub fn blob_bytes(&self, blob: &Digest) -> Option<u64> {
        fs::metadata(self.blob_path(blob)).ok().map(|file| file.len())
    }

    /// Opens a blob for reading.
    pub fn open_blob(&self, blob: &Digest) -> Result<fs::File> {
        let path = self.blob_path(blob);
        fs::File::open(&path).context(on("read", &path))
    }

    /// The digests of a manifest or index and everything it references, transitively.
    ///
    /// # Errors
    /// A document is missing or unreadable, or there are too many references.
    pub fn closure(&self, root: &Digest) -> Result<ManifestClosure> {
        match self.closures().get(root) {
            Some(closure) => Ok(closure),
            None => Ok(self.closures().insert(root, self.walk(root)?)),
        }
    }

    fn walk(&self, root: &Digest) -> Result<BTreeSet<Digest>> {
        let mut reachable = BTreeSet::from([root.clone()]);
        let mut level = vec![root.clone()];
        for _ in 0..DEPTH_MAX {
            let mut next = Vec::new();
            for manifest in &level {
                let content = self.content(manifest)?;
                reachable.extend(content.blobs);
                for child in content.manifests {
                    let is_new = reachable.insert(child.clone());
                    if is_new {
                        next.push(child);
                    }
                }
                if reachable.len() > REFERENCES_MAX {
                    return Err(invalid_manifest(root, &format!("it names more than {REFERENCES_MAX} blobs")));
                }
            }

            level = next;
            if level.is_empty() {
                return Ok(reachable);
            }
        }
        Err(invalid_manifest(root, &format!("its indexes are more than {DEPTH_MAX} deep")))
    }

    /// Whether a manifest or index and everything it references are stored.
    pub fn is_complete(&self, root: &Digest) -> bool {
        self.has_blob(root) && self.check(root).is_ok()
    }

    /// Like [`ImageStore::is_complete`], but returns the reason.
    ///
    /// # Errors
    /// A referenced blob is missing or unreadable.
    pub fn check(&self, root: &Digest) -> Result<()> {
        match self.closure(root)?.iter().find(|digest| !self.has_blob(digest)) {
            None => Ok(()),
            Some(missing) => Err(invalid_manifest(root, &format!("it names {missing}, which is not there"))),
        }
    }

    /// The manifest in an index for this architecture, or `root` itself if it is a manifest.
    pub fn manifest_for(&self, root: &Digest, architecture: &str) -> Result<Option<Digest>> {
        let mut manifest = root.clone();
        for _ in 0..DEPTH_MAX {
            let document: Document = self.document(&manifest)?;
            let Some(entries) = document.manifests else { return Ok(Some(manifest)) };
            let Some(chosen) = choose_for(&entries, architecture) else { return Ok(None) };
            manifest = Digest::parse(&chosen.digest)?;
        }
        Ok(None)
    }

    /// Summarizes the image that a manifest or index resolves to for an architecture (by default this machine's).
    pub fn summary(&self, root: &Digest, platform: Option<&str>) -> Result<ImageSummary> {
        let manifest = self.manifest_for(root, platform.unwrap_or(architecture()))?;
        let config = match &manifest {
            Some(manifest) => self.content(manifest)?.blobs.into_iter().next(),
            None => None,
        };

        let created = config.as_ref().and_then(|config| self.document::<ConfigBlob>(config).ok());
        let size_bytes = self.closure(root)?.iter().filter_map(|digest| self.blob_bytes(digest)).sum();
        Ok(ImageSummary {
            id: config.unwrap_or_else(|| root.clone()),
            size_bytes,
            created: created.map(|blob| blob.created).unwrap_or_default(),
        })
    }

    /// Writes a manifest or index and everything it references as an OCI archive under these names. `without`: blobs
    /// that the receiver already has.
    pub fn export_closure(
        &self,
        root: &Digest,
        names: &[String],
        without: &BTreeSet<Digest>,
        target: impl Write,
    ) -> Result<()> {
        let blobs: Vec<Digest> = self.closure(root)?.difference(without).cloned().collect();
        self.write_layout(root, names, &blobs, target)
    }

    /// Removes all unpacked layers and every blob that `is_kept` rejects; for blob-only stores. Blobs may be added
    /// concurrently, so `is_kept` is called right before each deletion and must include those.
    pub fn keep_only(&self, is_kept: impl Fn(&Digest) -> bool) -> Result<GcStats> {
        self.collect_all_except(|hex| Digest::parse(&format!("sha256:{hex}")).is_ok_and(|blob| is_kept(&blob)))
    }
}

fn invalid_manifest(root: &Digest, reason: &str) -> Error {
    Error::Format { what: format!("the manifest {root}"), reason: reason.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_manifests_and_indexes() {
        let digest = |byte: &str| format!("sha256:{}", byte.repeat(64));
        let check = |text: &str, expected: Option<(&str, usize, usize, bool, &str)>| {
            let actual =
                ManifestContent::read(text.replace("@a", &digest("a")).replace("@b", &digest("b")).as_bytes()).ok();
            let actual = actual.as_ref().map(|content| {
                (
                    content.media_type.as_str(),
                    content.blobs.len(),
                    content.manifests.len(),
                    content.subject.is_some(),
                    content.artifact_type.as_str(),
                )
            });
            assert_eq!(actual, expected, "{text}");
        };

        check(
            r#"{"schemaVersion":2,"config":{"mediaType":"c","digest":"@a"},"layers":[{"digest":"@b"}]}"#,
            Some((MANIFEST_TYPE, 2, 0, false, "c")),
        );
        check(
            r#"{"mediaType":"m","artifactType":"t","config":{"digest":"@a"},"layers":null,"subject":{"digest":"@b"}}"#,
            Some(("m", 1, 0, true, "t")),
        );
        check(r#"{"manifests":[{"digest":"@a"},{"digest":"@b"}]}"#, Some((INDEX_TYPE, 0, 2, false, "")));
        check(r#"{"manifests":[]}"#, Some((INDEX_TYPE, 0, 0, false, "")));

        let foreign = "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip";
        check(
            &format!(r#"{{"config":{{"digest":"@a"}},"layers":[{{"mediaType":"{foreign}","digest":"@b"}}]}}"#),
            Some((MANIFEST_TYPE, 1, 0, false, "")),
        );
        check(r#"{"config":{"digest":"sha256:../../etc/passwd"}}"#, None);
        check(r#"{"schemaVersion":1,"fsLayers":[]}"#, None);

        // Small in bytes, but large in memory.
        check(&format!(r#"{{"manifests":[],"more":[{}0]}}"#, "{},".repeat(70_000)), None);
        check("[]", None);
        check("", None);
    }
}
