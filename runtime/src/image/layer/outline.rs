//! tar-split-style metadata ("outlines") for rebuilding an image layer's tar from its unpacked files. Nodes store
//! layers only unpacked, and peers trust only the tar's digest, so the tar is rebuilt byte for byte from the outline
//! and the files.
//!
//! An outline is a gzip stream of records: a path length and a byte count (8 bytes each, little-endian), then the path
//! of the file with those bytes or, if the path is empty, the bytes themselves.

use crate::sys;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use nix::fcntl::OFlag;
use std::cell::RefCell;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Uncompressed size limit, enough for 250,000 files. A larger layer gets no outline.
const OUTLINE_BYTES_MAX: usize = 256 << 20;

/// Writes an outline while a tar is read. A write failure abandons the outline; the layer is still usable.
#[derive(Default)]
pub struct Outline(RefCell<State>);

#[derive(Default)]
struct State {
    out: Option<BufWriter<GzEncoder<File>>>,
    /// How many of the next bytes are file content.
    content_bytes: u64,
    written_bytes: usize,
}

impl Outline {
    pub fn to(path: &Path) -> Outline {
        let out = File::create(path).ok().map(|file| BufWriter::new(GzEncoder::new(file, Compression::fast())));
        Outline(RefCell::new(State { out, ..State::default() }))
    }

    /// Wraps the tar stream. The result must be read unbuffered.
    pub fn follow(&self, tar: impl Read) -> impl Read {
        OutlineReader { tar, outline: self }
    }

    /// Marks the next bytes as the content of this file.
    pub fn file(&self, path: &Path, bytes: u64) {
        let mut state = self.0.borrow_mut();
        state.content_bytes = bytes;
        state.record(path.as_os_str().as_bytes(), bytes, &[]);
    }

    /// Returns whether the outline was written completely.
    pub fn finish(self) -> bool {
        self.0.into_inner().out.and_then(|out| out.into_inner().ok()?.finish().ok()).is_some()
    }
}

impl State {
    fn record(&mut self, path: &[u8], bytes: u64, literal: &[u8]) {
        let Some(out) = self.out.as_mut().filter(|_| bytes > 0) else { return };
        let record = [&(path.len() as u64).to_le_bytes()[..], &bytes.to_le_bytes()[..], path, literal].concat();
        self.written_bytes += record.len();
        if self.written_bytes > OUTLINE_BYTES_MAX || out.write_all(&record).is_err() {
            self.out = None;
        }
    }
}

struct OutlineReader<'a, R> {
    tar: R,
    outline: &'a Outline,
}

impl<R: Read> Read for OutlineReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.tar.read(buffer)?;
        let mut state = self.outline.0.borrow_mut();
        let content = state.content_bytes.min(count as u64);
        state.content_bytes -= content;
        state.record(&[], count as u64 - content, &buffer[content as usize..count]);
        Ok(count)
    }
}

/// Rebuilds the tar of the unpacked `layer`. If the original had duplicate names, the result differs, which its digest
/// reveals.
pub fn rebuild_tar(outline: &Path, layer: &Path, writer: &mut impl Write) -> io::Result<()> {
    let mut records = BufReader::new(GzDecoder::new(File::open(outline)?));
    let root = File::open(layer)?;

    while !records.fill_buf()?.is_empty() {
        let path_bytes = read_u64(&mut records)?;
        let bytes = read_u64(&mut records)?;
        let mut path = Vec::new();
        match records.by_ref().take(path_bytes).read_to_end(&mut path)? {
            0 => io::copy(&mut records.by_ref().take(bytes), writer)?,
            _ => io::copy(&mut open_regular(&root, Path::new(OsStr::from_bytes(&path)))?.take(bytes), writer)?,
        };
    }
    writer.flush()
}

fn read_u64(reader: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    reader.read_exact(&mut bytes).map(|()| u64::from_le_bytes(bytes))
}

/// Opens a regular file. A later tar entry may have replaced it with a link, or with a device node for this machine's
/// disk.
fn open_regular(root: &File, path: &Path) -> io::Result<File> {
    let handle = File::from(sys::open_in_root(root.as_raw_fd(), path, OFlag::O_PATH | OFlag::O_NOFOLLOW)?);
    if !handle.metadata()?.is_file() {
        return Err(io::Error::other(format!("{} is not a regular file", path.display())));
    }
    File::open(sys::fd_path(&handle))
}
