//! Reads content by its digest, from an image store or an archive.

use crate::digest::Digest;
use crate::document::{DOCUMENT_BYTES_MAX, decode};
use crate::error::{Context as _, Error, Result, on};
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Bytes, Frame};
use skiff_tls::http::Body;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;

const PIECE_BYTES: u64 = 64 << 10;

/// Receives the size of each piece of a transfer.
pub type OnBytes = Arc<dyn Fn(u64) + Send + Sync>;

/// A source of blobs.
pub trait Blobs: Send + Sync {
    /// # Errors
    /// The blob is missing.
    fn blob(&self, digest: &Digest) -> Result<Blob>;

    /// The bytes of a manifest or configuration, verified against its digest.
    fn text(&self, digest: &Digest) -> Result<Vec<u8>> {
        let blob = self.blob(digest)?;
        if blob.bytes() > DOCUMENT_BYTES_MAX {
            let reason = format!("it has {} bytes, more than {DOCUMENT_BYTES_MAX}", blob.bytes());
            return Err(Error::Format { what: format!("the document {digest}"), reason });
        }

        let text = blob.read(0..blob.bytes())?;
        if let Blob::File { path, .. } = blob {
            Digest::of(&text).verify(digest, &path.to_string_lossy())?;
        }
        Ok(text)
    }
}

/// Reads and decodes a manifest or configuration.
pub fn read<T: serde::de::DeserializeOwned>(blobs: &dyn Blobs, digest: &Digest) -> Result<T> {
    decode(&blobs.text(digest)?).map_err(|reason| Error::Format { what: format!("the document {digest}"), reason })
}

/// The location of content that can be read any number of times.
#[derive(Clone, Debug)]
pub enum Blob {
    File { path: PathBuf, offset: u64, bytes: u64 },
    Memory(Bytes),
}

impl Blob {
    /// An entire file.
    pub fn of_file(path: PathBuf) -> Result<Blob> {
        let bytes = path.metadata().context(on("read", &path))?.len();
        Ok(Blob::File { path, offset: 0, bytes })
    }

    pub fn bytes(&self) -> u64 {
        match self {
            Blob::File { bytes, .. } => *bytes,
            Blob::Memory(content) => content.len() as u64,
        }
    }

    pub(crate) fn read(&self, range: Range<u64>) -> Result<Vec<u8>> {
        match self {
            Blob::Memory(content) => Ok(content[range.start as usize..range.end as usize].to_vec()),
            Blob::File { path, offset, .. } => {
                let mut piece = vec![0; (range.end - range.start) as usize];
                let read = File::open(path).and_then(|file| file.read_exact_at(&mut piece, offset + range.start));
                read.map(|()| piece).context(on("read", path))
            }
        }
    }

    /// Streams a range. `on_piece` receives the range of each piece.
    pub fn body(&self, range: Range<u64>, on_piece: Box<dyn Fn(Range<u64>) + Send>) -> Body {
        let blob = self.clone();
        let frames = stream::iter(pieces(range)).then(move |piece| {
            on_piece(piece.clone());
            let blob = blob.clone();
            async move { Ok(Frame::data(tokio::task::spawn_blocking(move || blob.read(piece)).await??.into())) }
        });
        StreamBody::new(frames).boxed_unsync()
    }
}

/// Splits a range into pieces that fit in memory.
pub(crate) fn pieces(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    range.clone().step_by(PIECE_BYTES as usize).map(move |start| start..range.end.min(start + PIECE_BYTES))
}
