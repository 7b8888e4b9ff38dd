//! Reads the lines of one run of a container, whose files may rotate, or move to the kept logs, meanwhile.

use crate::streams::logs::{ENTRY_BYTES_MAX, files, successor};
use jiff::Timestamp;
use skiff_logs::{LINE_BYTES_MAX, Line};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

/// The runtime splits a line into parts of this size, so a shorter part is the end of a stream.
pub const PART_BYTES: usize = 16 << 10;

/// A run, by pod UID, container and attempt.
pub type RunId = (String, String, u32);

/// A run whose files are not open. A pod may have thousands.
pub struct Run {
    pub id: RunId,
    /// The newest file's path in the pod's log directory, if the pod exists, and among the kept logs.
    pub paths: Vec<PathBuf>,
    /// The inode and offset of the first wanted line.
    pub start: Option<(u64, u64)>,
}

impl Run {
    /// Its files, oldest first.
    pub fn files(&self) -> Vec<PathBuf> {
        self.paths.iter().map(|path| files(path)).find(|found| !found.is_empty()).unwrap_or_default()
    }

    /// A time that is not after that of its first line.
    pub fn first_time(&self) -> io::Result<Timestamp> {
        let mut head = Vec::new();
        if let Some(oldest) = self.files().first() {
            File::open(oldest)?.take(64).read_to_end(&mut head)?;
        }
        Ok(head.split(|byte| *byte == b' ').next().and_then(parse_time).unwrap_or(Timestamp::MIN))
    }

    pub fn open(self) -> io::Result<OpenRun> {
        let paths = self.files();
        let mut opened = paths.iter().map(File::open).collect::<io::Result<VecDeque<_>>>()?;

        if let Some((inode, offset)) = self.start
            && let Some(at) = opened.iter().position(|file| file.metadata().is_ok_and(|found| found.ino() == inode))
        {
            opened.drain(..at);
            opened[0].seek(SeekFrom::Start(offset))?;
        }

        let current = opened.pop_front().map(BufReader::new);
        let newest = self.paths.into_iter().next().unwrap_or_default();
        Ok(OpenRun { id: self.id, newest, current, later: opened, entry: Vec::new(), partial: None })
    }
}

pub struct OpenRun {
    pub id: RunId,
    /// The path at which a rotation creates a file.
    newest: PathBuf,
    current: Option<BufReader<File>>,
    later: VecDeque<File>,
    /// The part of an entry that was written so far.
    entry: Vec<u8>,
    /// The time and text of a line that continues in the next entry.
    partial: Option<(Timestamp, Vec<u8>)>,
}

impl OpenRun {
    /// The memory of its buffers.
    pub fn buffered_bytes(&self) -> usize {
        let partial_bytes = self.partial.as_ref().map_or(0, |(_, line)| line.len());
        self.current.as_ref().map_or(0, BufReader::capacity) + self.entry.len() + partial_bytes
    }

    /// The next line, or `None` at the present end. A line that may continue is held back while the run `may_grow`.
    pub fn next(&mut self, may_grow: bool) -> io::Result<Option<Line>> {
        while self.read_entry()? {
            let entry = std::mem::take(&mut self.entry);
            let fields: Vec<_> = entry[..entry.len() - 1].splitn(4, |byte| *byte == b' ').collect();
            let [time, _, tag, text] = fields[..] else { continue };
            // A power cut may have damaged the entry.
            let Some(time) = parse_time(time) else { continue };

            let (_, line) = self.partial.get_or_insert((time, Vec::new()));
            line.extend_from_slice(text);
            if tag != b"P" || line.len() >= LINE_BYTES_MAX {
                return Ok(self.take_line());
            }
        }

        let may_continue = self.partial.as_ref().is_some_and(|(_, line)| line.len() % PART_BYTES == 0);
        Ok(if may_grow && may_continue { None } else { self.take_line() })
    }

    fn take_line(&mut self) -> Option<Line> {
        let (time, text) = self.partial.take()?;
        let (uid, container, _) = self.id.clone();
        Some(Line { time, uid, container, text: text.into() })
    }

    /// Completes `entry`. Returns false at the present end.
    fn read_entry(&mut self) -> io::Result<bool> {
        loop {
            let Some(current) = &mut self.current else { return Ok(false) };
            let count = current.by_ref().take(ENTRY_BYTES_MAX as u64).read_until(b'\n', &mut self.entry)?;
            if self.entry.ends_with(b"\n") {
                return Ok(true);
            }
            if self.entry.len() >= ENTRY_BYTES_MAX {
                self.entry.clear();
            }
            if count > 0 {
                continue;
            }

            if let Some(next) = self.later.pop_front() {
                self.entry.clear();
                self.current = Some(BufReader::new(next));
                continue;
            }
            // The current file is read once more, because it may have grown just before the rotation.
            let Some(next) = successor(&self.newest, Some(current.get_ref()))? else { return Ok(false) };
            self.later.push_back(next);
        }
    }
}

fn parse_time(text: &[u8]) -> Option<Timestamp> {
    str::from_utf8(text).ok()?.parse().ok()
}
