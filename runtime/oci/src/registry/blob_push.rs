//! Sends one blob to a registry, and repeats the requests of a push that may pass later.
//!
//! Every registry accepts a blob in one part, so that comes first. A proxy in front of one may limit the size or the
//! duration of a request, or check the token only after the body has arrived. The blob is then sent in chunks.

use super::distribution::{RegistryError, Repository};
use crate::blobs::{Blob, OnBytes};
use crate::digest::Digest;
use hyper::StatusCode;
use skiff_tls::http::Body;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use url::Url;

/// The chunk sizes to fall back to. The last one is nginx's default limit for a request.
const CHUNK_BYTES: [u64; 2] = [16 << 20, 1 << 20];
const RETRIES_MAX: u32 = 3;
const FIRST_PAUSE: Duration = Duration::from_millis(250);

/// A blob whose bytes are reported once each, also if they are sent again.
struct CountedBlob {
    content: Blob,
    /// The offset up to which progress was reported.
    reported: Arc<AtomicU64>,
    on_bytes: OnBytes,
}

impl CountedBlob {
    fn body(&self, range: Range<u64>) -> Body {
        let reported = self.reported.clone();
        let on_bytes = self.on_bytes.clone();
        let count = move |piece: Range<u64>| {
            let before = reported.fetch_max(piece.end, Ordering::Relaxed);
            on_bytes(piece.end.saturating_sub(before));
        };
        self.content.body(range, Box::new(count))
    }
}

/// Uploads a blob, unless the repository has it.
pub async fn push_blob(
    repository: &Repository,
    digest: &Digest,
    content: Blob,
    on_bytes: OnBytes,
) -> Result<(), RegistryError> {
    let blob = &CountedBlob { content, reported: Arc::default(), on_bytes };
    let mut part_bytes = blob.content.bytes();
    let mut failures = 0;

    // A request whose response was lost may have completed the upload.
    while !retrying(|| repository.has_blob(digest.as_str())).await? {
        let (upload, part_bytes_min) = retrying(|| repository.start_upload()).await?;
        let Err(fault) = send_parts(repository, upload, digest, blob, part_bytes.max(part_bytes_min)).await else {
            break;
        };

        tracing::debug!(blob = %digest, part_bytes, "an upload failed: {fault}");
        part_bytes = next_part_bytes(&fault, failures, part_bytes).ok_or(fault)?;
        tokio::time::sleep(FIRST_PAUSE * (1 << failures)).await;
        failures += 1;
    }
    Ok(())
}

async fn send_parts(
    repository: &Repository,
    mut upload: Url,
    digest: &Digest,
    blob: &CountedBlob,
    part_bytes: u64,
) -> Result<(), RegistryError> {
    let mut sent = 0;
    while sent < blob.content.bytes() {
        let part = sent..blob.content.bytes().min(sent.saturating_add(part_bytes));
        let body = || blob.body(part.clone());
        upload = repository.upload_part(upload, part.clone(), blob.content.bytes(), body).await?;
        sent = part.end;
    }
    repository.finish_upload(upload, digest.as_str()).await
}

/// The size of the parts in the next attempt, or `None` if the error is final.
fn next_part_bytes(fault: &RegistryError, failures: u32, part_bytes: u64) -> Option<u64> {
    let smaller = CHUNK_BYTES.into_iter().find(|bytes| *bytes < part_bytes);
    match fault {
        // The same credentials have started the upload, so the token has expired during it.
        RegistryError::Status(StatusCode::UNAUTHORIZED | StatusCode::PAYLOAD_TOO_LARGE, _) => smaller,
        _ if !is_retried(fault, failures) => None,
        _ if failures == 0 => Some(part_bytes),
        _ => smaller.or(Some(part_bytes)),
    }
}

/// A stalled request has already been waited for.
fn is_retried(fault: &RegistryError, failures: u32) -> bool {
    failures < RETRIES_MAX && fault.is_transient() && !matches!(fault, RegistryError::Stalled)
}

/// Repeats a request after a broken connection or an error of the server.
pub async fn retrying<T, F: Future<Output = Result<T, RegistryError>>>(
    request: impl Fn() -> F,
) -> Result<T, RegistryError> {
    let mut failures = 0;
    loop {
        match request().await {
            Err(fault) if is_retried(&fault, failures) => tracing::debug!("repeating a request: {fault}"),
            result => return result,
        }
        tokio::time::sleep(FIRST_PAUSE * (1 << failures)).await;
        failures += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_upload_is_repeated_only_if_that_can_help() {
        for (status, failures, mebibytes, expect) in [
            (401, 0, 500, Some(16)),
            (413, 1, 16, Some(1)),
            (413, 2, 1, None),
            (502, 0, 500, Some(500)),
            (504, 1, 500, Some(16)),
            (408, 2, 1, Some(1)),
            (502, 3, 1, None),
            (400, 0, 500, None),
            (403, 0, 500, None),
            (501, 0, 500, None),
        ] {
            let fault = RegistryError::Status(StatusCode::from_u16(status).unwrap(), String::new());
            let next = next_part_bytes(&fault, failures, mebibytes << 20);
            assert_eq!(next.map(|bytes| bytes >> 20), expect, "{status} after {failures} failures");
        }
    }
}
