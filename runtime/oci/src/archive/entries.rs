//! Locates and hashes the files in an image archive, which may come in any order.

use crate::blobs::Blob;
use crate::digest::{Digest, Hashing};
use crate::document::DOCUMENT_BYTES_MAX;
use crate::error::{Context as _, Error, Result, on};
use crate::layer::guard::{CONTENT_BYTES_MAX, TarGuard};
use skiff_base::path::clean;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write as _};
use std::path::{Path, PathBuf};

/// Maximum number of entries: an image has at most 127 layers, and an archive holds a few images.
const ENTRIES_MAX: usize = 100_000;
pub const BUFFER_BYTES: usize = 256 << 10;

/// Where the files' content is read from later.
#[derive(Clone, Copy)]
pub enum Storage<'a> {
    /// The archive itself, which is an uncompressed file.
    InPlace(&'a Path),
    /// Copies in this directory, under numeric names.
    Extracted(&'a Path),
}

/// An archive's regular files. Links are aliases of their targets.
pub struct Entries(pub BTreeMap<PathBuf, (Digest, Blob)>);

impl Entries {
    pub fn read(tar: &mut dyn Read, storage: Storage<'_>) -> Result<Entries> {
        let mut files = BTreeMap::new();
        let mut links = Vec::new();
        let mut remaining_bytes = CONTENT_BYTES_MAX;

        let mut archive = tar::Archive::new(TarGuard::new(tar));
        for (number, entry) in archive.entries().context(reading)?.enumerate() {
            if number >= ENTRIES_MAX {
                return Err(format_error(&format!("it has more than {ENTRIES_MAX} entries")));
            }

            let mut entry = match entry {
                // The tar library's error quotes the bytes it found, which is useless for a file that is not an
                // archive.
                Err(_) if number == 0 => return Err(not_an_archive()),
                entry => entry.context(reading)?,
            };

            let name = clean(&entry.path().context(reading)?);
            let link = entry.link_name().context(reading)?.map(|link| link.into_owned());
            match (entry.header().entry_type(), link) {
                (tar::EntryType::Regular, _) => {
                    remaining_bytes = remaining_bytes
                        .checked_sub(entry.size())
                        .ok_or_else(|| format_error(&format!("it has more than {CONTENT_BYTES_MAX} bytes")))?;
                    let offset = entry.raw_file_position();
                    files.insert(name, storage.add(&mut entry, number, offset)?);
                }
                (tar::EntryType::Symlink, Some(link)) => {
                    let target = clean(&name.parent().unwrap_or(Path::new("")).join(link));
                    links.push((name, target));
                }
                (tar::EntryType::Link, Some(link)) => links.push((name, clean(&link))),
                _ => {}
            }
        }

        for (name, target) in links {
            if let Some(file) = files.get(&target).cloned() {
                files.insert(name, file);
            }
        }
        Ok(Entries(files))
    }

    pub fn find(&self, name: &str) -> Result<&(Digest, Blob)> {
        self.0.get(&clean(name.as_ref())).ok_or_else(|| format_error(&format!("{name} is referenced but missing")))
    }

    pub fn document<T: serde::de::DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        let Some((_, blob)) = self.0.get(Path::new(name)) else { return Ok(None) };
        let text = blob.read(0..blob.bytes().min(DOCUMENT_BYTES_MAX))?;
        serde_json::from_slice(&text).map(Some).map_err(|error| format_error(&format!("{name}: {error}")))
    }
}

impl Storage<'_> {
    fn add(self, content: &mut dyn Read, number: usize, offset: u64) -> Result<(Digest, Blob)> {
        let mut content = Hashing::new(content);
        let (path, offset) = match self {
            Storage::InPlace(archive) => {
                io::copy(&mut content, &mut io::sink()).context(reading)?;
                (archive.to_owned(), offset)
            }
            Storage::Extracted(dir) => {
                let path = dir.join(number.to_string());
                let mut file =
                    io::BufWriter::with_capacity(BUFFER_BYTES, File::create(&path).context(on("write", &path))?);
                io::copy(&mut content, &mut file).and_then(|_| file.flush()).context(on("write", &path))?;
                (path, 0)
            }
        };

        let (_, digest, bytes) = content.finish();
        Ok((digest, Blob::File { path, offset, bytes }))
    }
}

pub fn reading() -> String {
    "read the image archive".into()
}

pub fn format_error(reason: &str) -> Error {
    Error::Format { what: "the image archive".into(), reason: reason.into() }
}

fn not_an_archive() -> Error {
    Error::Format {
        what: "the file".into(),
        reason: "not an image archive: expected `docker save` output or an OCI layout in a tar file".into(),
    }
}
