//! Writes manifests and OCI archives.

use super::entries::format_error;
use crate::blobs::{Blob, Blobs, pieces};
use crate::digest::Digest;
use crate::error::{Context as _, Result};
use crate::manifest::ManifestContent;
use crate::spec::{Descriptor, INDEX_TYPE, MANIFEST_TYPE, Manifest};
use std::io::Write;

const BLOCK_BYTES: u64 = 512;
const LAYOUT: &str = r#"{"imageLayoutVersion":"1.0.0"}"#;

/// The manifest of an image with these parts.
pub fn manifest_text(config: Descriptor, layers: Vec<Descriptor>) -> Result<Vec<u8>> {
    let media_type = MANIFEST_TYPE.into();
    encode(&Manifest { schema_version: 2, media_type, config: Some(config), layers, manifests: Vec::new() })
}

/// Writes an OCI archive of the blobs `included`, whose index lists each manifest under its names.
pub fn write(
    blobs: &dyn Blobs,
    images: &[(Digest, Vec<String>)],
    included: &[Digest],
    target: &mut dyn Write,
) -> Result<()> {
    let mut index = Manifest { schema_version: 2, media_type: INDEX_TYPE.into(), ..Manifest::default() };
    for (manifest, names) in images {
        let text = blobs.text(manifest)?;
        let entry = Descriptor {
            media_type: ManifestContent::read(&text)?.media_type,
            digest: manifest.to_string(),
            size: text.len() as u64,
            ..Descriptor::default()
        };

        for name in names {
            let annotations = [("io.containerd.image.name".to_owned(), name.clone())].into();
            index.manifests.push(Descriptor { annotations, ..entry.clone() });
        }
        if names.is_empty() {
            index.manifests.push(entry);
        }
    }

    append(target, "oci-layout", &Blob::Memory(LAYOUT.into()))?;
    append(target, "index.json", &Blob::Memory(encode(&index)?.into()))?;
    for digest in included {
        append(target, &format!("blobs/sha256/{}", digest.hex()), &blobs.blob(digest)?)?;
    }
    target.write_all(&[0; 2 * BLOCK_BYTES as usize]).and_then(|()| target.flush()).context(writing)
}

fn append(target: &mut dyn Write, name: &str, blob: &Blob) -> Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_path(name).context(writing)?;
    header.set_size(blob.bytes());
    header.set_mode(0o644);
    header.set_mtime(0);
    header.set_cksum();
    target.write_all(header.as_bytes()).context(writing)?;

    for piece in pieces(0..blob.bytes()) {
        target.write_all(&blob.read(piece)?).context(writing)?;
    }
    let padding = blob.bytes().next_multiple_of(BLOCK_BYTES) - blob.bytes();
    target.write_all(&vec![0; padding as usize]).context(writing)
}

fn encode(manifest: &Manifest) -> Result<Vec<u8>> {
    serde_json::to_vec(manifest).map_err(|error| format_error(&error.to_string()))
}

fn writing() -> String {
    "write the image archive".into()
}
