//! The largest tree that is copied. Deleting and measuring have no limits.
//!
//! Streams, archives and listings hold the whole path of each file, so their cost grows with the square of the depth.

use std::io;

/// The deepest directory that a path of `PATH_MAX` bytes can name.
pub const DEPTH_MAX: usize = 2048;
/// Bounds the memory of an index, to which each file adds about 200 bytes.
pub const FILES_MAX: usize = 5_000_000;
const METADATA_BYTES_MAX: usize = 1 << 30;

/// Counts the files of one pass.
#[derive(Default)]
pub struct Tally {
    files: usize,
    metadata_bytes: usize,
}

impl Tally {
    /// Adds a file that is `depth` levels below the root, with the size of its path and other variable parts.
    pub fn add(&mut self, depth: usize, metadata_bytes: usize) -> io::Result<()> {
        self.files += 1;
        self.metadata_bytes += metadata_bytes;

        let excess = if depth > DEPTH_MAX {
            format!("directories are nested more than {DEPTH_MAX} deep")
        } else if self.files > FILES_MAX {
            format!("there are more than {FILES_MAX} files")
        } else if self.metadata_bytes > METADATA_BYTES_MAX {
            format!("the paths and attributes of its files exceed {} GiB", METADATA_BYTES_MAX >> 30)
        } else {
            return Ok(());
        };
        Err(io::Error::other(format!("{excess}; delete some, or pack them into an archive")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_files_with_long_paths_exceed_the_limit() {
        let mut tally = Tally::default();
        let accepted = (0..FILES_MAX).take_while(|_| tally.add(256, 64 << 10).is_ok()).count();
        assert_eq!(accepted, 16_384);
    }
}
