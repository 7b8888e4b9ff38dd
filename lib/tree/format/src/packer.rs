//! Sends a whole tree that is not on a disk, such as one in a backup.

use crate::entry::Entry;
use crate::stream::{self, Attributes, BLOCK_BYTES, Block, Change, FileType, ZEROS};
use std::collections::HashMap;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

/// Smaller than a block, so that blocks are not copied into it.
const BUFFER_BYTES: usize = 64 << 10;

/// Writes the records of a tree. A file's attributes come after its content, and a directory's after its files.
pub struct Packer<'a> {
    pub(crate) output: &'a mut dyn Write,
    /// The first path of each file system and inode with several links.
    first_links: HashMap<(u64, u64), Box<Path>>,
}

impl<'a> Packer<'a> {
    pub fn new(output: &'a mut dyn Write) -> Packer<'a> {
        Packer { output, first_links: HashMap::new() }
    }

    pub fn send(&mut self, path: &Path, change: Change) -> io::Result<()> {
        stream::write(self.output, path.as_os_str().as_bytes(), change)
    }

    /// If the entry is a hard link to an earlier one, creates it and returns true.
    pub fn link(&mut self, entry: &Entry) -> io::Result<bool> {
        if !entry.stat.has_hard_links() {
            return Ok(false);
        }

        let first = self.first_links.entry((entry.stat.file_system, entry.stat.inode)).or_insert(entry.path.clone());
        if *first == entry.path {
            return Ok(false);
        }

        let link = Change::Link(first.as_os_str().as_bytes().to_vec());
        self.send(&entry.path, link).map(|()| true)
    }

    pub fn create(&mut self, entry: &Entry) -> io::Result<()> {
        let extra = entry.extra();
        let link_target = extra.link_target.into_os_string().into_encoded_bytes();
        self.send(
            &entry.path,
            Change::Create(FileType { format: entry.stat.format(), device: extra.device, link_target }),
        )
    }

    /// Writes to a new file. Blocks of zeros become holes.
    pub fn write(&mut self, path: &Path, offset: u64, bytes: &[u8]) -> io::Result<()> {
        for (block, offset) in bytes.chunks(BLOCK_BYTES).zip((offset..).step_by(BLOCK_BYTES)) {
            if *block != ZEROS[..block.len()] {
                self.send(path, Change::Write(Block { offset, length: block.len() as u32 }))?;
                self.output.write_all(block)?;
            }
        }
        Ok(())
    }

    pub fn set_attributes(&mut self, entry: &Entry) -> io::Result<()> {
        let stat = entry.stat;
        let attributes = Attributes {
            permissions: stat.mode & 0o7777,
            uid: stat.uid,
            gid: stat.gid,
            mtime_seconds: stat.mtime.seconds,
            mtime_nanoseconds: stat.mtime.nanoseconds,
            size: stat.size,
            xattrs: entry.extra().xattrs,
        };
        self.send(&entry.path, Change::SetAttributes(attributes))
    }
}

/// Writes the stream of the tree that `describe` describes. It ends with the error if that fails.
pub fn pack(output: &mut dyn Write, describe: impl FnOnce(&mut Packer) -> io::Result<()>) -> io::Result<()> {
    let described = describe(&mut Packer::new(output));
    let end = described.as_ref().map_or_else(|error| Change::Fail(error.to_string()), |()| Change::End(Vec::new()));

    let ended = stream::write(output, b"", end).and_then(|()| output.flush());
    described.and(ended)
}

/// Runs `produce` on another thread, and passes its output to `consume`. Returns the error that came first.
pub fn piped(
    produce: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send,
    consume: impl FnOnce(&mut dyn Read) -> io::Result<()>,
) -> io::Result<()> {
    let (reader, writer) = UnixStream::pair()?;
    std::thread::scope(|scope| {
        let producer = scope.spawn(move || {
            let mut output = BufWriter::with_capacity(BUFFER_BYTES, writer);
            produce(&mut output).and_then(|()| output.flush())
        });

        let mut input = BufReader::with_capacity(BUFFER_BYTES, reader);
        let consumed = consume(&mut input).and_then(|()| io::copy(&mut input, &mut io::sink()).map(drop));
        let is_cut = consumed.is_err() && matches!(input.read(&mut [0]), Ok(0));
        drop(input);

        let produced = producer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        if is_cut { produced.and(consumed) } else { consumed.and(produced) }
    })
}
