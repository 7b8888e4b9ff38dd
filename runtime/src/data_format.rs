//! The format version of a data directory, stored as a number in its file `format`.
//!
//! Formats 1 and 2 predate the file. Format 2 reads everything that format 1 wrote, so a directory without the file is
//! upgraded by adding it. Raise [`CURRENT`] with any change that an earlier release would misread.

use crate::error::{Context, Error, Result, on};
use skiff_base::atomic::{AtomicFile, Durability};
use std::fs;
use std::io;
use std::path::Path;

/// The format that this release writes, and the newest that it reads.
pub const CURRENT: u32 = 2;
/// The name of the file in each data directory.
pub const FILE: &str = "format";

/// Checks that this release can use a directory, without changing it. Returns whether the directory has a version.
///
/// # Errors
/// A newer release wrote the directory, or its version cannot be read.
pub fn check(dir: &Path) -> Result<bool> {
    let file = dir.join(FILE);
    let bytes = match fs::read(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        bytes => bytes.context(on("read", &file))?,
    };

    let reason = match String::from_utf8_lossy(&bytes).trim().parse::<u32>() {
        Ok(1..=CURRENT) => return Ok(true),
        Ok(newer @ 1..) => format!(
            "it has format {newer} and this release of Skiff reads formats up to {CURRENT}; \
             run the newer release that wrote it, or restore a backup from before the upgrade"
        ),
        _ => format!("its file `{FILE}` does not hold a format version; restore that file, or use another directory"),
    };
    Err(Error::Io { what: format!("open the data directory {}", dir.display()), source: io::Error::other(reason) })
}

/// Checks a directory and records the current version in it if it has none. A crash leaves either no file or a complete
/// one.
///
/// # Errors
/// As for [`check`], or the file cannot be written. A full disk is no error: the next start writes the file.
pub fn mark(dir: &Path) -> Result<()> {
    if check(dir)? {
        return Ok(());
    }

    let write = || -> io::Result<()> {
        let _lock = crate::owned::lock_dir(dir)?;
        let text = format!("{CURRENT}\n");
        AtomicFile::new(&dir.join(FILE), Durability::Durable).via(dir.join(UNFINISHED)).write(text.as_bytes())
    };
    match write() {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
        written => written.context(on("record the format version of", dir)),
    }
}

/// The name of the file while it is being written.
pub const UNFINISHED: &str = ".format.tmp";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_unknown_formats_without_changes() {
        let temp = skiff_test_support::temp_dir("format");
        let dir = temp.path().join("dir");
        assert!(!check(&dir).unwrap() && !dir.exists());

        fs::create_dir(&dir).unwrap();
        // The leftover of a crash during an earlier attempt.
        fs::write(dir.join(UNFINISHED), "").unwrap();
        mark(&dir).unwrap();
        assert_eq!(fs::read_to_string(dir.join(FILE)).unwrap(), "2\n");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);

        for (text, expected) in [("3\n", "has format 3"), ("", "not hold"), ("0", "not hold"), ("two", "not hold")] {
            fs::write(dir.join(FILE), text).unwrap();
            let error = mark(&dir).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
            assert_eq!(fs::read_to_string(dir.join(FILE)).unwrap(), text);
        }
    }
}
