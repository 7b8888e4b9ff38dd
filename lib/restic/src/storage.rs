//! The place that keeps the files of one repository.

use bytes::Bytes;
use std::io;
use std::ops::Range;

pub const CONFIG: &str = "config";
pub const PACKS: &str = "data";
pub const INDEX: &str = "index";
pub const KEYS: &str = "keys";
pub const SNAPSHOTS: &str = "snapshots";

/// Covers any file of a repository, and bounds the memory for one.
pub const WHOLE_FILE: Range<u64> = 0..128 << 20;

/// Paths are relative to the repository.
pub trait Storage: Send + Sync {
    /// The names and sizes of the files in a directory and its subdirectories. A missing directory is empty.
    fn list(&self, dir: &str) -> io::Result<Vec<(String, u64)>>;

    /// Returns fewer bytes at the end of the file, and `None` if it does not exist.
    fn read(&self, path: &str, range: Range<u64>) -> io::Result<Option<Bytes>>;

    /// The file appears only when it is complete, and is durable before any later file other than a pack.
    fn write(&self, path: &str, parts: Vec<Bytes>) -> io::Result<()>;

    /// A missing file is no error.
    fn remove(&self, path: &str) -> io::Result<()>;
}

/// Whether a text is the ID of a file: its SHA-256 in hexadecimal.
pub fn is_id(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The first component of a path, if a repository can have a file there.
pub fn kind_of(path: &str) -> Option<&str> {
    match path.split('/').collect::<Vec<_>>()[..] {
        [CONFIG] => Some(CONFIG),
        [dir @ (INDEX | KEYS | SNAPSHOTS), id] if is_id(id) => Some(dir),
        [PACKS, prefix, id] if is_id(id) && *prefix == id[..2] => Some(PACKS),
        _ => None,
    }
}
