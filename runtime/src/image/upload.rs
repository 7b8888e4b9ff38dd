//! A blob that somebody sends piece by piece. Its digest is computed while it comes, so that it is not read again; what is never finished goes with the value.

use std::fs;
use std::io::Write;
use std::path::PathBuf;

use super::commit::Scratch;
use super::digest::{Digest, Hashing};
use super::store::ImageStore;
use crate::error::{Context, Result, on};

/// What has come of a blob.
pub struct Upload {
    store: ImageStore,
    scratch: Scratch,
    file: Hashing<fs::File>,
}

impl ImageStore {
    /// A blob of which nothing has come yet.
    ///
    /// # Errors
    /// The store cannot be written.
    pub fn upload(&self) -> Result<Upload> {
        let scratch = self.scratch()?;
        let path = scratch.path().join("blob");
        let file = fs::File::create(&path).context(on("write", &path))?;
        Ok(Upload { store: self.clone(), scratch, file: Hashing::new(file) })
    }
}

impl Upload {
    /// Where it will be.
    pub fn store(&self) -> &ImageStore {
        &self.store
    }

    /// How much has come.
    pub fn bytes(&self) -> u64 {
        self.file.bytes
    }

    fn path(&self) -> PathBuf {
        self.scratch.path().join("blob")
    }

    /// Adds a piece. When that fails (the disk is full, say), the upload is of no more use.
    pub fn write(&mut self, piece: &[u8]) -> Result<()> {
        self.file.write_all(piece).context(|| "write a blob".into())
    }

    /// Puts it into the store, if its digest is what was said.
    ///
    /// # Errors
    /// [`crate::Error::Digest`]: other bytes came than were meant.
    pub fn keep(self, expected: &Digest) -> Result<()> {
        self.keep_as("the upload", expected)
    }

    /// It as a file without a name, if its digest is what was said.
    pub(super) fn into_file(self, what: &str, expected: &Digest) -> Result<fs::File> {
        let path = self.path();
        self.file.finish().1.must_be(expected, what)?;
        fs::File::open(&path).context(on("read", &path))
    }

    /// As [`Upload::keep`], with what an error calls it.
    pub(super) fn keep_as(self, what: &str, expected: &Digest) -> Result<()> {
        let path = self.path();
        self.file.finish().1.must_be(expected, what)?;
        let place = self.store.blob_path(expected);
        fs::rename(&path, &place).context(on("store", &place))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;
    use std::io::Read as _;

    #[test]
    fn a_blob_in_pieces() {
        let dir = std::env::temp_dir().join(format!("skiff-upload-{}", std::process::id()));
        let store = ImageStore::open(&dir, &[]).unwrap();
        let left = || {
            fs::read_dir(dir.join("tmp"))
                .unwrap()
                .flatten()
                .map(|own| fs::read_dir(own.path()).unwrap().count())
                .sum::<usize>()
        };
        let digest = Digest::of(b"abcdef");
        let begin = || {
            let mut upload = store.upload().unwrap();
            upload.write(b"abc").unwrap();
            upload
        };
        let mut upload = begin();
        assert_eq!((upload.bytes(), left()), (3, 1));
        upload.write(b"def").unwrap();
        upload.keep(&digest).unwrap();
        let mut text = String::new();
        store.open_blob(&digest).unwrap().read_to_string(&mut text).unwrap();
        assert_eq!(text, "abcdef");
        let other = Digest::of(b"abc!");
        assert!(matches!(begin().keep(&other), Err(Error::Digest { .. })) && store.blob_bytes(&other).is_none());
        drop(begin());
        assert_eq!(left(), 0, "what was not finished is gone");
        drop(store);
        fs::remove_dir_all(dir).unwrap();
    }
}
