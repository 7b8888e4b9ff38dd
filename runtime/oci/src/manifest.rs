//! Follows the references of manifests and indexes (OCI image specification, manifest.md and image-index.md).

use crate::blobs::{Blobs, read};
use crate::digest::Digest;
use crate::document::decode;
use crate::error::{Error, Result};
use crate::spec::{Descriptor, INDEX_TYPE, MANIFEST_TYPE, choose_for, nullable};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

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

/// The digests of a manifest or index and everything it references, transitively.
pub fn closure(blobs: &dyn Blobs, root: &Digest) -> Result<BTreeSet<Digest>> {
    let mut reachable = BTreeSet::from([root.clone()]);
    let mut level = vec![root.clone()];
    for _ in 0..DEPTH_MAX {
        let mut next = Vec::new();
        for manifest in &level {
            let content = ManifestContent::read(&blobs.text(manifest)?)?;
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

/// The manifest in an index for this architecture, or `root` itself if it is a manifest.
pub fn for_architecture(blobs: &dyn Blobs, root: &Digest, architecture: &str) -> Result<Option<Digest>> {
    let mut manifest = root.clone();
    for _ in 0..DEPTH_MAX {
        let document: Document = read(blobs, &manifest)?;
        let Some(entries) = document.manifests else { return Ok(Some(manifest)) };
        let Some(chosen) = choose_for(&entries, architecture) else { return Ok(None) };
        manifest = Digest::parse(&chosen.digest)?;
    }
    Ok(None)
}

/// The error for a manifest that references a missing blob.
pub fn incomplete(root: &Digest, missing: &Digest) -> Error {
    invalid_manifest(root, &format!("it names {missing}, which is not there"))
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
