//! A layer's tar without the content of its files. A node keeps layers unpacked only, and another node believes nothing but the digest of the tar: from
//! the outline and the files, the tar is made again byte for byte.
//!
//! An outline is gzip of records: the length of a path and a number of bytes (8 bytes each, little-endian), then the path of the file that has these
//! bytes, or, where the path is empty, the bytes themselves.

use std::cell::RefCell;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use nix::fcntl::OFlag;

use crate::sys;

/// Before it is packed: enough for a quarter of a million files. A layer with more has no outline.
const OUTLINE_BYTES_MAX: usize = 256 << 20;

/// Writes an outline while a tar is read. One that cannot be written is given up: the layer is good without it.
#[derive(Default)]
pub struct Outline(RefCell<State>);

#[derive(Default)]
struct State {
    out: Option<BufWriter<GzEncoder<File>>>,
    /// So many of the next bytes are a file's.
    content_bytes: u64,
    written_bytes: usize,
}

impl Outline {
    pub fn to(path: &Path) -> Outline {
        let out = File::create(path).ok().map(|file| BufWriter::new(GzEncoder::new(file, Compression::fast())));
        Outline(RefCell::new(State { out, ..State::default() }))
    }

    /// The tar, to be read without a buffer.
    pub fn follow(&self, tar: impl Read) -> impl Read {
        Followed { tar, outline: self }
    }

    /// The next bytes go into this file of the layer.
    pub fn file(&self, path: &Path, bytes: u64) {
        let mut state = self.0.borrow_mut();
        state.content_bytes = bytes;
        state.record(path.as_os_str().as_bytes(), bytes, &[]);
    }

    /// Whether it was written as a whole.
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

struct Followed<'a, R> {
    tar: R,
    outline: &'a Outline,
}

impl<R: Read> Read for Followed<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.tar.read(buffer)?;
        let mut state = self.outline.0.borrow_mut();
        let content = state.content_bytes.min(count as u64);
        state.content_bytes -= content;
        state.record(&[], count as u64 - content, &buffer[content as usize..count]);
        Ok(count)
    }
}

/// Writes the tar of the unpacked `layer`. If that had one name twice, it is another tar, and its digest shows it.
pub fn fill(outline: &Path, layer: &Path, to: &mut impl Write) -> io::Result<()> {
    let (mut records, root) = (BufReader::new(GzDecoder::new(File::open(outline)?)), File::open(layer)?);
    while !records.fill_buf()?.is_empty() {
        let (path_bytes, bytes, mut path) = (number(&mut records)?, number(&mut records)?, Vec::new());
        match records.by_ref().take(path_bytes).read_to_end(&mut path)? {
            0 => io::copy(&mut records.by_ref().take(bytes), to)?,
            _ => io::copy(&mut regular(&root, Path::new(OsStr::from_bytes(&path)))?.take(bytes), to)?,
        };
    }
    to.flush()
}

fn number(from: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    from.read_exact(&mut bytes).map(|()| u64::from_le_bytes(bytes))
}

/// A later entry of the tar may have put a link in the file's place, or the device of this machine's disk.
fn regular(root: &File, path: &Path) -> io::Result<File> {
    let found = File::from(sys::open_in_root(root.as_raw_fd(), path, OFlag::O_PATH | OFlag::O_NOFOLLOW)?);
    if !found.metadata()?.is_file() {
        return Err(io::Error::other(format!("{} is no regular file", path.display())));
    }
    File::open(sys::fd_path(&found))
}
