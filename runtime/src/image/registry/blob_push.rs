//! Sends one blob to a registry, and repeats the requests of a push that may pass later.
//!
//! Every registry accepts a blob in one part, so that comes first. A proxy in front of one may limit the size or the
//! duration of a request, or check the token only after the body has arrived. The blob is then sent in chunks.

use super::distribution::{RegistryError, Repository};
use crate::image::digest::Digest;
use futures_util::{Stream, stream};
use reqwest::{StatusCode, Url};
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The chunk sizes to fall back to. The last one is nginx's default limit for a request.
const CHUNK_BYTES: [u64; 2] = [16 << 20, 1 << 20];
const READ_BYTES: u64 = 64 << 10;
const RETRIES_MAX: u32 = 3;
const FIRST_PAUSE: Duration = Duration::from_millis(250);

/// A stored blob that can be read any number of times.
pub struct Blob {
    file: File,
    length: u64,
    /// The offset up to which progress was reported.
    reported: AtomicU64,
    on_bytes: Box<dyn Fn(u64) + Send + Sync>,
}

impl Blob {
    /// `on_bytes` counts each byte once, also if it is sent again.
    pub fn new(file: File, length: u64, on_bytes: impl Fn(u64) + Send + Sync + 'static) -> Arc<Blob> {
        Arc::new(Blob { file, length, reported: AtomicU64::new(0), on_bytes: Box::new(on_bytes) })
    }

    fn read(&self, range: Range<u64>) -> std::io::Result<Vec<u8>> {
        let mut piece = vec![0; (range.end - range.start) as usize];
        self.file.read_exact_at(&mut piece, range.start)?;

        let before = self.reported.fetch_max(range.end, Ordering::Relaxed);
        (self.on_bytes)(range.end.saturating_sub(before));
        Ok(piece)
    }

    fn stream(self: Arc<Blob>, range: Range<u64>) -> impl Stream<Item = std::io::Result<Vec<u8>>> + Send + Sync {
        let starts = stream::iter(range.clone().step_by(READ_BYTES as usize));
        futures_util::StreamExt::then(starts, move |start| {
            let blob = self.clone();
            let piece = start..range.end.min(start + READ_BYTES);
            async move { tokio::task::spawn_blocking(move || blob.read(piece)).await? }
        })
    }
}

/// Uploads a blob, unless the repository has it.
pub async fn push_blob(repository: &Repository, digest: &Digest, blob: &Arc<Blob>) -> Result<(), RegistryError> {
    let mut part_bytes = blob.length;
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
    blob: &Arc<Blob>,
    part_bytes: u64,
) -> Result<(), RegistryError> {
    let mut sent = 0;
    while sent < blob.length {
        let part = sent..blob.length.min(sent.saturating_add(part_bytes));
        let body = || blob.clone().stream(part.clone());
        upload = repository.upload_part(upload, part.clone(), blob.length, body).await?;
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
