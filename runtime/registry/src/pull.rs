//! Blob downloads, with range requests for resuming (OCI distribution specification, "Pull").

use crate::error::{Body, ErrorCode, RegistryError, body};
use crate::names::NameStore;
use crate::ranges::parse_range;
use crate::registry::{Registry, blocking};
use crate::request::Repository;
use futures_util::TryStreamExt as _;
use http::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, RANGE};
use http::{HeaderMap, Method, Response, StatusCode};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use skiff_runtime::image::Digest;
use std::io::{Seek as _, SeekFrom};
use tokio::io::AsyncReadExt as _;
use tokio_util::io::ReaderStream;

/// The response header with the content's digest.
pub const DIGEST: &str = "docker-content-digest";
/// Read size for streaming a blob.
const CHUNK_BYTES: usize = 256 << 10;

/// Streams `bytes` bytes of a file.
pub fn file_body(file: std::fs::File, bytes: u64) -> Body {
    let file = tokio::fs::File::from_std(file).take(bytes);
    let file_body = ReaderStream::with_capacity(file, CHUNK_BYTES).map_ok(Frame::data);
    StreamBody::new(file_body.map_err(|error| Box::new(error) as _)).boxed_unsync()
}

impl<N: NameStore> Registry<N> {
    pub(crate) async fn blob(
        &self,
        repository: &Repository,
        blob: &Digest,
        method: &Method,
        headers: &HeaderMap,
    ) -> Result<Response<Body>, RegistryError> {
        let unknown = || RegistryError::new(ErrorCode::BlobUnknown, format!("{} has no blob {blob}", repository.path));
        match *method {
            Method::GET | Method::HEAD if self.has(&repository.family, blob).await? => {}
            Method::GET | Method::HEAD => return Err(unknown()),
            Method::DELETE => return self.delete_blob(repository, blob).await,
            _ => return Err(RegistryError::new(ErrorCode::Unsupported, "a blob supports GET, HEAD and DELETE")),
        }

        let store = self.store.clone();
        let digest = blob.clone();
        let mut file = blocking(move || store.open_blob(&digest)).await??;
        let length =
            file.metadata().map_err(|error| RegistryError::new(ErrorCode::Unavailable, error.to_string()))?.len();

        let range = parse_range(headers.get(RANGE).and_then(|value| value.to_str().ok()), length);
        let range =
            range.map_err(|()| RegistryError::new(ErrorCode::NoSuchRange, format!("the blob has {length} bytes")))?;

        let mut response = Response::builder()
            .header(CONTENT_TYPE, "application/octet-stream")
            .header(ACCEPT_RANGES, "bytes")
            .header(DIGEST, blob.as_str());
        if let Some(range) = &range {
            let content_range = format!("bytes {}-{}/{length}", range.start, range.end - 1);
            response = response.status(StatusCode::PARTIAL_CONTENT).header(CONTENT_RANGE, content_range);
        }

        let range = range.unwrap_or(0..length);
        let content_length = range.end - range.start;
        let content = match *method {
            Method::HEAD => body(""),
            _ => {
                file.seek(SeekFrom::Start(range.start))
                    .map_err(|error| RegistryError::new(ErrorCode::Unavailable, error.to_string()))?;
                file_body(file, content_length)
            }
        };

        let response = response.header(CONTENT_LENGTH, content_length).body(content);
        response.map_err(|error| RegistryError::new(ErrorCode::Unavailable, error.to_string()))
    }

    /// Deletes a blob that no manifest references. Others are deleted with their manifests.
    async fn delete_blob(&self, repository: &Repository, blob: &Digest) -> Result<Response<Body>, RegistryError> {
        if self.contents(&repository.family).await?.has(blob) {
            let text =
                format!("a manifest of {} references {blob}: delete the manifest to remove the blob", repository.path);
            return Err(RegistryError::new(ErrorCode::Unsupported, text));
        }
        if !self.held.has(&repository.family, blob) {
            return Err(RegistryError::new(ErrorCode::BlobUnknown, format!("{} has no blob {blob}", repository.path)));
        }

        self.held.release(&repository.family, blob);
        let mut response = Response::new(body(""));
        *response.status_mut() = StatusCode::ACCEPTED;
        Ok(response)
    }
}
