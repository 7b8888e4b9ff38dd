//! Encodes selected files as pages, which a node stores under their digests like the files themselves.
//!
//! A page ends at a name with a certain hash, so one changed, added or removed file changes about one page. The times
//! have pages of their own, because a new checkout changes them all and nothing else.

use crate::error::{Error, Result, sanitize};
use crate::tree::{Entry, Hasher, Kind, Source};
use prost::Message as _;
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Component, Path, PathBuf};

pub type Hash = [u8; 32];

/// The mean number of records in a page.
const PAGE_RECORDS: u32 = 128;

#[derive(prost::Message)]
struct Page {
    #[prost(message, repeated, tag = "1")]
    records: Vec<Record>,
}

/// The start of a source, or one of its entries.
#[derive(prost::Message)]
struct Record {
    #[prost(bytes, tag = "1")]
    name: Vec<u8>,
    #[prost(uint32, tag = "2")]
    mode: u32,
    #[prost(oneof = "Detail", tags = "3, 4, 5, 6, 7")]
    detail: Option<Detail>,
    #[prost(uint64, tag = "8")]
    bytes: u64,
}

#[derive(prost::Oneof)]
enum Detail {
    /// With the parents to preserve.
    #[prost(bytes, tag = "3")]
    FileSource(Vec<u8>),
    #[prost(bytes, tag = "4")]
    DirectorySource(Vec<u8>),
    #[prost(bool, tag = "5")]
    Directory(bool),
    /// With the digest.
    #[prost(bytes, tag = "6")]
    File(Vec<u8>),
    /// With the target.
    #[prost(bytes, tag = "7")]
    Link(Vec<u8>),
}

/// One for each record, in Unix seconds.
#[derive(prost::Message)]
struct Times {
    #[prost(sint64, repeated, tag = "1")]
    modified: Vec<i64>,
}

pub fn hash(content: &[u8]) -> Hash {
    let mut hasher = Hasher::default();
    hasher.update(content);
    hasher.finish()
}

/// A quick hash of a name that is the same on every machine.
pub fn checksum(name: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(name);
    crc.sum()
}

#[derive(Default)]
struct Encoder {
    pages: Vec<Vec<u8>>,
    page: Page,
    times: Times,
}

impl Encoder {
    fn add(&mut self, record: Record, modified: i64) {
        let is_last = checksum(&record.name) % PAGE_RECORDS == 1;
        self.page.records.push(record);
        self.times.modified.push(modified);
        if is_last {
            self.end_page();
        }
    }

    fn end_page(&mut self) {
        self.pages.push(std::mem::take(&mut self.page).encode_to_vec());
        self.pages.push(std::mem::take(&mut self.times).encode_to_vec());
    }
}

fn bytes(path: &Path) -> Vec<u8> {
    path.as_os_str().as_bytes().to_vec()
}

/// Returns pairs of pages: records, and their times.
pub fn encode(sources: &[Source]) -> Result<Vec<Vec<u8>>> {
    let mut encoder = Encoder::default();
    for source in sources {
        let start = if source.is_directory { Detail::DirectorySource } else { Detail::FileSource };
        let detail = Some(start(bytes(&source.parents)));
        encoder.add(Record { name: source.name.as_bytes().to_vec(), mode: 0, bytes: 0, detail }, 0);

        for entry in &source.entries {
            let detail = match &entry.kind {
                Kind::Directory => Detail::Directory(true),
                Kind::File(Some(digest)) => Detail::File(digest.to_vec()),
                Kind::Link(target) => Detail::Link(bytes(target)),
                Kind::File(None) | Kind::Node(..) => {
                    let path = sanitize(&entry.path.to_string_lossy());
                    return Err(Error::new(format!("{path} is a device or a named pipe; add it to .dockerignore")));
                }
            };
            encoder.add(
                Record { name: bytes(&entry.below), mode: entry.mode, bytes: entry.bytes, detail: Some(detail) },
                entry.modified,
            );
        }
    }

    encoder.end_page();
    Ok(encoder.pages)
}

fn malformed(reason: impl std::fmt::Display) -> Error {
    Error::new(format!("the client's list of files is malformed: {reason}"))
}

fn relative(name: Vec<u8>) -> Result<PathBuf> {
    let path = PathBuf::from(OsString::from_vec(name));
    if !path.components().all(|part| matches!(part, Component::Normal(_))) {
        return Err(malformed(format!("{path:?} is not inside the context")));
    }
    Ok(path)
}

/// Appends a pair of pages from an untrusted client to `sources`.
pub fn decode(page: &[u8], times: &[u8], sources: &mut Vec<Source>) -> Result<()> {
    let records = Page::decode(page).map_err(malformed)?.records;
    let times = Times::decode(times).map_err(malformed)?.modified;
    if records.len() != times.len() {
        return Err(malformed("a file has no time"));
    }

    for (record, modified) in records.into_iter().zip(times) {
        let name = relative(record.name)?;
        let is_directory = matches!(record.detail, Some(Detail::DirectorySource(_)));
        let kind = match record.detail.ok_or_else(|| malformed("a file has an unknown type"))? {
            Detail::FileSource(parents) | Detail::DirectorySource(parents) => {
                sources.push(Source {
                    name: name.into(),
                    parents: relative(parents)?,
                    is_directory,
                    entries: Vec::new(),
                });
                continue;
            }
            Detail::Directory(_) => Kind::Directory,
            Detail::File(digest) => Kind::File(Some(Hash::try_from(&digest[..]).map_err(malformed)?)),
            Detail::Link(target) => Kind::Link(OsString::from_vec(target).into()),
        };

        let source = sources.last_mut().ok_or_else(|| malformed("a file has no source"))?;
        // A step may mount such a source by its name, which must then not be a link.
        let is_single_file = matches!(kind, Kind::File(_)) && name.as_os_str().is_empty();
        if source.is_directory == name.as_os_str().is_empty() || !(source.is_directory || is_single_file) {
            return Err(malformed("a source is neither a file nor a directory"));
        }

        let path = if is_single_file { source.name.clone().into() } else { Path::new(&source.name).join(&name) };
        let mode = record.mode & 0o7777;
        source.entries.push(Entry {
            path,
            below: name,
            kind,
            bytes: record.bytes,
            mode,
            owner: (0, 0),
            modified,
            shared: None,
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(names: impl IntoIterator<Item = String>) -> Source {
        let entry = |name: String| Entry {
            path: Path::new("app").join(&name),
            kind: Kind::File(Some(hash(name.as_bytes()))),
            below: name.into(),
            bytes: 5,
            mode: 0o644,
            owner: (0, 0),
            modified: 7,
            shared: None,
        };
        Source {
            name: "app".into(),
            parents: "".into(),
            is_directory: true,
            entries: names.into_iter().map(entry).collect(),
        }
    }

    fn round_trip(source: Source) -> Result<Vec<Source>> {
        let mut sources = Vec::new();
        encode(&[source])?.chunks(2).try_for_each(|pair| decode(&pair[0], &pair[1], &mut sources))?;
        Ok(sources)
    }

    #[test]
    fn a_removed_file_changes_one_pair_of_pages() {
        let mut files = source((0..5000).map(|number| format!("file-{number}")));
        assert_eq!(round_trip(files.clone()).unwrap(), [files.clone()]);

        let before = encode(&[files.clone()]).unwrap();
        files.entries.remove(10);
        let changed = encode(&[files]).unwrap().iter().filter(|page| !before.contains(page)).count();
        assert!(before.len() > 40 && (1..=2).contains(&changed), "{changed} of {}", before.len());
    }

    #[test]
    fn names_and_links_stay_inside() {
        let mut link = Source { is_directory: false, ..source([String::new()]) };
        link.entries[0].kind = Kind::Link("/".into());
        let cases = [
            source(["../a".to_owned()]),
            source(["/etc/a".to_owned()]),
            source([String::new()]),
            Source { name: "..".into(), ..source([]) },
            Source { parents: "/".into(), ..source([]) },
            link,
        ];

        for case in cases {
            assert!(round_trip(case.clone()).unwrap_err().message.contains("malformed"), "{case:?}");
        }
    }
}
