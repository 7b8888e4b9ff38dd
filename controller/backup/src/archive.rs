//! Writes and reads backup archives as streams.
//!
//! Tar needs an entry's size in advance, so a stream is stored in parts, `NAME.part-000000` and so on. The checksum of
//! gzip, which the reader always reaches, covers the whole archive.

use crate::format::{FORMAT, Manifest, PASSWORDS, SERVER_FILES, Summary};
use crate::keys::{Identities, decrypt};
use anyhow::{Context as _, anyhow, bail, ensure};
use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Component, Path};

const MANIFEST: &str = "manifest.json";
const SUMMARY: &str = "summary.json";
/// Replaces the summary when the writer fails after the first bytes have been sent.
const ERROR: &str = "error.txt";
const PART: &str = ".part-";
const PART_BYTES: u64 = 4 << 20;
const DOCUMENT_BYTES_MAX: u64 = 64 << 20;
/// How many of a stream's last bytes [`Writer::add_stream`] returns.
const TAIL_BYTES: usize = 4096;

pub struct Writer<W: Write> {
    tar: tar::Builder<GzEncoder<W>>,
    mtime: u64,
}

impl<W: Write> Writer<W> {
    pub fn new(output: W, manifest: &Manifest) -> io::Result<Self> {
        let tar = tar::Builder::new(GzEncoder::new(output, Compression::fast()));
        let mut writer = Writer { tar, mtime: manifest.created.as_second().try_into().unwrap_or(0) };
        writer.add(MANIFEST, &skiff_json::to_vec_pretty(manifest)?)?;
        Ok(writer)
    }

    pub fn add(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(self.mtime);
        self.tar.append_data(&mut header, name, content)
    }

    /// Adds a stream and returns its last bytes. The inner error is the stream's, after which the archive can continue.
    pub fn add_stream(&mut self, name: &str, mut stream: impl Read) -> io::Result<io::Result<Vec<u8>>> {
        let mut part = Vec::new();
        let mut tail = Vec::new();

        for number in 0u64.. {
            part.clear();
            if let Err(error) = stream.by_ref().take(PART_BYTES).read_to_end(&mut part) {
                return Ok(Err(error));
            }
            self.add(&format!("{name}{PART}{number:06}"), &part)?;
            tail.extend_from_slice(&part[part.len().saturating_sub(TAIL_BYTES)..]);
            tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
            if (part.len() as u64) < PART_BYTES {
                break;
            }
        }

        Ok(Ok(tail))
    }

    /// Ends the archive with its summary, or with the error for the reader to report.
    pub fn finish(mut self, result: &anyhow::Result<Summary>) -> io::Result<()> {
        match result {
            Ok(summary) => self.add(SUMMARY, &skiff_json::to_vec_pretty(summary)?)?,
            Err(error) => self.add(ERROR, format!("{error:#}").as_bytes())?,
        }
        self.tar.into_inner()?.finish()?.flush()
    }
}

/// The description of an archive that was read completely.
#[derive(Debug, serde::Serialize)]
pub struct Backup {
    #[serde(flatten)]
    pub manifest: Manifest,
    #[serde(flatten)]
    pub summary: Summary,
}

/// Reads a whole backup, and extracts into the empty folder `dir` the entries that `should_extract` accepts.
pub fn read(
    input: impl Read,
    identities: &Identities,
    dir: &Path,
    should_extract: impl Fn(&str) -> bool,
) -> anyhow::Result<Backup> {
    let mut extract =
        |name: &str, part: &mut dyn Read| if should_extract(name) { append(part, &dir.join(name)) } else { Ok(()) };
    read_source(input, identities, &mut extract)
}

/// Reads a whole backup, and writes one of its entries to `output`.
pub fn read_entry(
    input: impl Read,
    identities: &Identities,
    entry: &str,
    output: &mut dyn Write,
) -> anyhow::Result<()> {
    let mut copy = |name: &str, part: &mut dyn Read| {
        if name == entry {
            io::copy(part, output)?;
        }
        Ok(())
    };
    read_source(input, identities, &mut copy).map(drop)
}

/// Receives each part of each entry, with the entry's name.
type Visit<'a> = &'a mut dyn FnMut(&str, &mut dyn Read) -> anyhow::Result<()>;

fn read_source(input: impl Read, identities: &Identities, visit: Visit) -> anyhow::Result<Backup> {
    let mut input = Source { input, error: None };
    let backup = read_archive(&mut input, identities, visit);

    match input.error {
        Some(error) if backup.is_err() => bail!("cannot read the backup, which may be intact: {error}; try again"),
        _ => backup,
    }
}

/// Keeps the first error of the disk or the network, which is no fault of the archive.
struct Source<R> {
    input: R,
    error: Option<String>,
}

impl<R: Read> Read for Source<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.input.read(buffer).inspect_err(|error| {
            self.error.get_or_insert_with(|| error.to_string());
        })
    }
}

fn read_archive(input: &mut dyn Read, identities: &Identities, visit: Visit) -> anyhow::Result<Backup> {
    let mut input = BufReader::new(decrypt(input, identities)?);
    let is_gzip = input.fill_buf().map_err(damaged)?.starts_with(&[0x1f, 0x8b]);
    ensure!(is_gzip, "this is not a Skiff backup; use a file from `skiff backup create` or `skiff backup list`");

    let mut tar = tar::Archive::new(GzDecoder::new(input));
    let mut entries = tar.entries().map_err(damaged)?;
    let mut first_entry =
        entries.next().unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into())).map_err(damaged)?;
    ensure!(
        *first_entry.path_bytes() == *MANIFEST.as_bytes(),
        "this archive is not from `skiff backup create`; if it is a copy of a data directory, extract it with tar"
    );
    let manifest = parse_manifest(&document(&mut first_entry)?)?;

    let mut summary = None;
    for entry in entries {
        let mut entry = entry.map_err(damaged)?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        match file_of(&name)? {
            SUMMARY => summary = Some(skiff_json::from_slice(&document(&mut entry)?).map_err(damaged)?),
            ERROR => {
                bail!("the server could not finish the backup: {}", String::from_utf8_lossy(&document(&mut entry)?))
            }
            file => visit(file, &mut entry)?,
        }
    }

    let mut rest = tar.into_inner();
    io::copy(&mut rest, &mut io::sink()).map_err(damaged)?;
    io::copy(&mut rest.into_inner(), &mut io::sink()).map_err(damaged)?;
    Ok(Backup { manifest, summary: summary.ok_or_else(|| damaged("its last entry is missing"))? })
}

fn damaged(cause: impl std::fmt::Display) -> anyhow::Error {
    // The tar crate quotes damaged headers.
    let cause: String =
        cause.to_string().chars().take_while(|character| character.is_ascii_graphic() || *character == ' ').collect();
    anyhow!("the backup is truncated or corrupt ({cause}); copy it again, or use another backup")
}

fn document(entry: impl Read) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    entry.take(DOCUMENT_BYTES_MAX).read_to_end(&mut bytes).map_err(damaged)?;
    Ok(bytes)
}

/// Checks the format before the other fields, which a later format may change.
fn parse_manifest(json: &[u8]) -> anyhow::Result<Manifest> {
    let manifest: skiff_json::Value = skiff_json::from_slice(json).map_err(damaged)?;
    if let Some(format) = manifest["format"].as_u64().filter(|format| *format > FORMAT.into()) {
        let version = manifest["version"].as_str().unwrap_or("a later release");
        bail!("the backup has format {format}, and this release reads format {FORMAT}; use Skiff {version} or newer");
    }
    skiff_json::from_value(manifest).map_err(damaged)
}

/// The relative path of the file that an entry belongs to.
fn file_of(entry: &str) -> anyhow::Result<&str> {
    let path = Path::new(entry);
    if entry.is_empty() || !path.components().all(|part| matches!(part, Component::Normal(_))) {
        return Err(damaged(format!("it has an entry named {entry:?}")));
    }
    // Users name their manifests and nodes.
    let is_unsplit = path.starts_with(SERVER_FILES) || path.starts_with(PASSWORDS);
    Ok(entry.rsplit_once(PART).filter(|_| !is_unsplit).map_or(entry, |(file, _)| file))
}

fn append(entry: &mut dyn Read, path: &Path) -> anyhow::Result<()> {
    let writing = || format!("writing {}", path.display());
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path.parent().unwrap_or(path))
        .with_context(writing)?;
    let mut file =
        std::fs::OpenOptions::new().append(true).create(true).mode(0o600).open(path).with_context(writing)?;

    let mut buffer = vec![0; 256 << 10];
    loop {
        match entry.read(&mut buffer).map_err(damaged)? {
            0 => return Ok(()),
            count => file.write_all(&buffer[..count]).with_context(writing)?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{encrypt, generate_identity};

    fn archive(format: u32, result: anyhow::Result<Summary>) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes, &Manifest { format, ..Manifest::default() }).unwrap();
        writer.add("server/ca.key", b"key").unwrap();
        writer.finish(&result).unwrap();
        bytes
    }

    fn check(bytes: &[u8], identities: &Identities) -> Result<(), String> {
        read(bytes, identities, Path::new(""), |_| false).map(drop).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn streams_round_trip_at_part_boundaries() {
        let temporary = skiff_test_support::temp_dir("backup-parts");
        let dir = temporary.path().to_owned();
        let data: Vec<u8> = (0..PART_BYTES + 3).map(|n| (n % 251) as u8).collect();
        let sizes = [0, PART_BYTES as usize, data.len()];
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes, &Manifest::default()).unwrap();

        for size in sizes {
            let tail = writer.add_stream(&format!("v/{size}"), &data[..size]).unwrap().unwrap();
            assert_eq!(tail, data[size.saturating_sub(TAIL_BYTES)..size]);
        }

        writer.finish(&Ok(Summary::default())).unwrap();
        read(&bytes[..], &Identities::default(), &dir, |_| true).unwrap();
        sizes.iter().for_each(|size| assert!(std::fs::read(dir.join(format!("v/{size}"))).unwrap() == data[..*size]));
    }

    #[test]
    fn every_truncation_and_changed_byte_is_detected() {
        let bytes = archive(FORMAT, Ok(Summary::default()));
        let no_identities = Identities::default();
        assert_eq!(check(&bytes, &no_identities), Ok(()));

        (0..bytes.len()).for_each(|length| assert!(check(&bytes[..length], &no_identities).is_err(), "{length} bytes"));
        let content = |bytes: &[u8]| {
            let mut content = Vec::new();
            GzDecoder::new(bytes).read_to_end(&mut content).map(|_| content).unwrap()
        };

        // The first ten bytes are gzip's header, which holds no data.
        for offset in 10..bytes.len() {
            let mut changed = bytes.clone();
            changed[offset] ^= 0xff;
            // In a run of zeros, a match at another distance encodes the same content.
            assert!(check(&changed, &no_identities).is_err() || content(&changed) == content(&bytes), "byte {offset}");
        }
    }

    #[test]
    fn errors_name_the_cause() {
        let (secret, public) = generate_identity();
        let right = Identities::parse(&format!("\u{feff}{}", secret.replace('\n', "\r\n"))).unwrap();
        let wrong = Identities::parse(&generate_identity().0).unwrap();
        let no_identities = Identities::default();
        let mut encrypted = Vec::new();
        let write = |out: &mut dyn Write| Ok(out.write_all(&archive(FORMAT, Ok(Summary::default())))?);

        encrypt(&mut encrypted, &[public.parse().unwrap()], write).unwrap();
        assert_eq!(check(&encrypted, &right), Ok(()));

        for (bytes, identities, expected) in [
            (&encrypted[..], &no_identities, "--identity"),
            (&encrypted, &wrong, "another key"),
            (&encrypted[..encrypted.len() - 1], &right, "truncated or corrupt"),
            (&encrypted[..60], &right, "truncated or corrupt"),
            (&archive(FORMAT + 1, Ok(Summary::default())), &no_identities, "has format 4"),
            (&archive(FORMAT, Err(anyhow!("disk failed"))), &no_identities, "disk failed"),
            (b"apiVersion: v1", &no_identities, "not a Skiff backup"),
        ] {
            let error = check(bytes, identities).unwrap_err();
            assert!(error.contains(expected), "{expected}: {error}");
        }
    }

    #[test]
    fn entries_stay_in_the_folder() {
        ["", "/etc/passwd", "../x", "server/../../x"].iter().for_each(|name| assert!(file_of(name).is_err(), "{name}"));
        assert_eq!(file_of("volumes/a.tar.part-000001").unwrap(), "volumes/a.tar");
        assert_eq!(file_of("server/manifests/a.part-1.yaml").unwrap(), "server/manifests/a.part-1.yaml");
    }
}
