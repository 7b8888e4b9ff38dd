//! Chunked blob uploads into the store. The digest is computed incrementally, so the blob is not read again. An
//! unfinished upload is deleted on drop.

use super::content::ImageStore;
use crate::error::{Context, Result, on};
use crate::image::build::commit::ScratchDir;
use skiff_oci::digest::{Digest, Hashing};
use std::fs;
use std::io::Write;
use std::path::PathBuf;

/// A blob upload in progress.
pub struct Upload {
    store: ImageStore,
    scratch: ScratchDir,
    file: Hashing<fs::File>,
}

impl ImageStore {
    /// Starts an upload.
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
    /// The destination store.
    pub fn store(&self) -> &ImageStore {
        &self.store
    }

    /// Bytes received so far.
    pub fn bytes(&self) -> u64 {
        self.file.bytes
    }

    fn path(&self) -> PathBuf {
        self.scratch.path().join("blob")
    }

    /// Appends a chunk. After a failure, such as a full disk, the upload is unusable.
    pub fn write(&mut self, chunk: &[u8]) -> Result<()> {
        self.file.write_all(chunk).context(|| "write a blob".into())
    }

    /// Verifies the digest and moves the blob into the store.
    ///
    /// # Errors
    /// [`crate::Error::Digest`]: the content does not match `expected`.
    pub fn commit(self, expected: &Digest) -> Result<()> {
        self.commit_as("the upload", expected)
    }

    /// Verifies the digest and returns the content as an unlinked file.
    pub(in crate::image) fn into_file(self, subject: &str, expected: &Digest) -> Result<fs::File> {
        let path = self.path();
        self.file.finish().1.verify(expected, subject)?;
        fs::File::open(&path).context(on("read", &path))
    }

    /// Like [`Upload::commit`], with a description for errors.
    pub(in crate::image) fn commit_as(self, subject: &str, expected: &Digest) -> Result<()> {
        let path = self.path();
        self.file.finish().1.verify(expected, subject)?;
        let blob_path = self.store.blob_path(expected);
        fs::rename(&path, &blob_path).context(on("store", &blob_path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;
    use std::io::Read as _;

    #[test]
    fn uploads_blob_in_chunks() {
        let temp = skiff_test_support::temp_dir("upload");
        let dir = temp.path().join("dir");
        let store = ImageStore::open(&dir, &[]).unwrap();
        let temp_file_count = || {
            fs::read_dir(dir.join("tmp"))
                .unwrap()
                .flatten()
                .map(|process_dir| fs::read_dir(process_dir.path()).unwrap().count())
                .sum::<usize>()
        };

        let digest = Digest::of(b"abcdef");
        let begin = || {
            let mut upload = store.upload().unwrap();
            upload.write(b"abc").unwrap();
            upload
        };

        let mut upload = begin();
        assert_eq!((upload.bytes(), temp_file_count()), (3, 1));

        upload.write(b"def").unwrap();
        upload.commit(&digest).unwrap();
        let mut text = String::new();
        store.open_blob(&digest).unwrap().read_to_string(&mut text).unwrap();
        assert_eq!(text, "abcdef");

        let other = Digest::of(b"abc!");
        assert!(matches!(begin().commit(&other), Err(Error::Digest { .. })) && store.blob_bytes(&other).is_none());

        drop(begin());
        assert_eq!(temp_file_count(), 0, "unfinished uploads are removed");
        drop(store);
    }
}
