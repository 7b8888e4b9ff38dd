//! Adapts a [`Storage`] to `rustic_core`.
//!
//! The library skips a file or a pack that it cannot read, and still writes the snapshot. So the first error here makes
//! every later call fail, and a snapshot stays in memory until it has been checked.

use crate::storage::{CONFIG, KEYS, Storage, WHOLE_FILE};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};
use std::collections::{HashMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// Blobs up to this size are read with their neighbours, in windows of which the last few are cached.
const SMALL_BYTES: u32 = 128 << 10;
const WINDOW_BYTES: u64 = 1 << 20;
const WINDOWS_MAX: usize = 16;
/// A pack ends with the length of its header, which the library reads without checking the pack's size.
const PACK_BYTES_MIN: u32 = 4;
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// The part of a repository that cannot be read.
#[derive(Clone, Copy, Debug)]
pub enum Damage {
    Config,
    Index,
    Snapshot,
    Data,
}

impl Damage {
    fn message(self) -> String {
        const LOST: &str = "put it back from a copy of the repository, or use another backup";

        match self {
            Damage::Config => format!("the repository's file `config` is damaged or missing; {LOST}"),
            Damage::Index => format!("a file in the repository's `index` is damaged; {LOST}"),
            Damage::Snapshot => format!("the backup's file in the repository's `snapshots` is damaged; {LOST}"),
            Damage::Data => format!("a file in the repository's `data` is damaged or missing; {LOST}"),
        }
    }
}

pub struct Backend {
    storage: Arc<dyn Storage>,
    failure: OnceLock<(io::ErrorKind, String)>,
    unpublished: Mutex<HashMap<Id, Bytes>>,
    /// By pack and offset, the most recently used first.
    windows: Mutex<VecDeque<((Id, u64), Bytes)>>,
    last_ping: Mutex<Instant>,
    /// Locked for reading during each call of the library.
    is_closed: RwLock<bool>,
}

fn path(file_type: FileType, id: &Id) -> String {
    let id = id.to_hex();
    match file_type {
        FileType::Config => CONFIG.into(),
        FileType::Pack => format!("{}/{}/{}", file_type.dirname(), &id[..2], id.as_str()),
        _ => format!("{}/{}", file_type.dirname(), id.as_str()),
    }
}

impl Backend {
    pub fn new(storage: Arc<dyn Storage>) -> Arc<Backend> {
        Arc::new(Backend {
            storage,
            failure: OnceLock::new(),
            unpublished: Mutex::default(),
            windows: Mutex::default(),
            last_ping: Mutex::new(Instant::now()),
            is_closed: RwLock::new(false),
        })
    }

    /// Waits for the calls in progress, and rejects later ones. The library's threads go on reading after an error.
    pub fn close(&self) {
        *self.is_closed.write() = true;
    }

    /// Returns the first error so far.
    pub fn check(&self) -> io::Result<()> {
        self.failure.get().map_or(Ok(()), |(kind, message)| Err(io::Error::new(*kind, message.clone())))
    }

    /// Runs an operation unless an earlier one has failed, and keeps its error.
    pub fn guard<T>(&self, operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.check()?;
        operation().inspect_err(|error| {
            self.failure.get_or_init(|| (error.kind(), error.to_string()));
        })
    }

    /// Converts a result of the library. The first error here is the cause of any that it reports.
    pub fn result<T>(&self, result: RusticResult<T>) -> io::Result<T> {
        self.check()?;
        result.map_err(|error| io::Error::other(error.display_log().trim_start_matches("Error: ")))
    }

    /// Converts the result of reading a file. Unless the storage has failed, an error means `damage`.
    pub fn intact<T>(&self, result: RusticResult<T>, damage: Damage) -> io::Result<T> {
        self.check()?;
        result.map_err(|error| {
            tracing::debug!(?damage, "cannot read the repository: {}", error.display_log());
            io::Error::new(io::ErrorKind::InvalidData, damage.message())
        })
    }

    /// Shows a remote storage that the backup advances, also while it finds nothing new.
    pub fn ping(&self) -> io::Result<()> {
        let mut last = self.last_ping.lock();
        if last.elapsed() > PING_INTERVAL {
            *last = Instant::now();
            self.storage.list(KEYS)?;
        }
        Ok(())
    }

    /// Stores the snapshot that `write` saves, forgets the others, and returns its ID.
    pub fn publish(&self, write: impl FnOnce() -> RusticResult<()>) -> io::Result<String> {
        self.unpublished.lock().clear();
        self.result(write())?;

        let (id, bytes) = self.unpublished.lock().drain().next().ok_or(io::ErrorKind::NotFound)?;
        self.storage.write(&path(FileType::Snapshot, &id), vec![bytes])?;
        Ok(id.to_hex().to_string())
    }

    fn call<T>(&self, operation: impl FnOnce() -> io::Result<T>) -> RusticResult<T> {
        let is_closed = self.is_closed.read();
        if *is_closed {
            return Err(RusticError::new(ErrorKind::Backend, "the repository is closed"));
        }
        self.guard(operation).map_err(|error| RusticError::with_source(ErrorKind::Backend, "the storage failed", error))
    }

    fn read(&self, file_type: FileType, id: &Id, range: Range<u64>) -> RusticResult<Bytes> {
        let path = path(file_type, id);
        let found = self.call(|| self.storage.read(&path, range))?;
        found.ok_or_else(|| RusticError::new(ErrorKind::Backend, format!("the repository lacks the file {path}")))
    }

    /// Returns the bytes from `offset` to the end of its window, which overlaps the next one by a small blob.
    fn read_window(&self, file_type: FileType, id: &Id, offset: u64) -> RusticResult<Bytes> {
        let start = offset - offset % WINDOW_BYTES;
        let mut windows = self.windows.lock();
        let position = windows.iter().position(|(key, _)| *key == (*id, start));
        let window = match position.and_then(|position| windows.remove(position)) {
            Some((_, window)) => window,
            None => self.read(file_type, id, start..start + WINDOW_BYTES + u64::from(SMALL_BYTES))?,
        };

        windows.push_front(((*id, start), window.clone()));
        windows.truncate(WINDOWS_MAX);
        Ok(window.slice(window.len().min((offset - start) as usize)..))
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        "the backup".into()
    }

    fn list_with_size(&self, file_type: FileType) -> RusticResult<Vec<(Id, u32)>> {
        if file_type == FileType::Config {
            let config = self.call(|| self.storage.read(CONFIG, WHOLE_FILE))?;
            return Ok(config.iter().map(|config| (Id::default(), config.len() as u32)).collect());
        }

        let files = self.call(|| self.storage.list(file_type.dirname()))?;
        let mut files: Vec<_> =
            files.iter().filter_map(|(name, size)| Some((name.parse().ok()?, *size as u32))).collect();
        files.retain(|(_, size)| file_type != FileType::Pack || *size >= PACK_BYTES_MIN);
        if file_type == FileType::Snapshot {
            files.extend(self.unpublished.lock().iter().map(|(id, bytes)| (*id, bytes.len() as u32)));
        }
        Ok(files)
    }

    fn read_full(&self, file_type: FileType, id: &Id) -> RusticResult<Bytes> {
        let unpublished = self.unpublished.lock().get(id).cloned();
        unpublished.map_or_else(|| self.read(file_type, id, WHOLE_FILE), Ok)
    }

    fn read_partial(&self, file_type: FileType, id: &Id, _: bool, offset: u32, length: u32) -> RusticResult<Bytes> {
        let offset = u64::from(offset);
        let bytes = match length {
            ..=SMALL_BYTES => self.read_window(file_type, id, offset)?,
            _ => self.read(file_type, id, offset..offset + u64::from(length))?,
        };

        if bytes.len() < length as usize {
            return Err(RusticError::new(ErrorKind::Backend, format!("{} is truncated", path(file_type, id))));
        }
        Ok(bytes.slice(..length as usize))
    }

    fn warmup_path(&self, file_type: FileType, id: &Id) -> String {
        path(file_type, id)
    }
}

impl WriteBackend for Backend {
    fn write_bytes(&self, file_type: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        if file_type == FileType::Snapshot {
            self.unpublished.lock().insert(*id, content.slice().concat().into());
            return Ok(());
        }
        self.call(|| self.storage.write(&path(file_type, id), content.into_vec()))
    }

    fn remove(&self, file_type: FileType, id: &Id, _: bool) -> RusticResult<()> {
        self.call(|| self.storage.remove(&path(file_type, id)))
    }
}
