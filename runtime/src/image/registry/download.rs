//! Resumable blob download: each new connection continues where the last one failed (RFC 9110, "Range Requests").
//!
//! The manifest gives the blob's length and digest. Extra bytes are rejected, and a download that makes almost no
//! progress is aborted.

use crate::image::blocking;
use crate::image::store::content::ImageStore;
use crate::image::store::upload::Upload;
use hyper::StatusCode;
use hyper::header::CONTENT_RANGE;
use skiff_oci::Digest;
use skiff_oci::registry::distribution::{RegistryError, Repository};
use skiff_oci::registry::transport::Response;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Bytes buffered before each write.
const CHUNK_BYTES: usize = 1 << 20;
/// A connection that delivers less, in total or within [`PROGRESS_WINDOW`], has made no progress.
const MIN_PROGRESS_BYTES: u64 = 64 << 10;
const PROGRESS_WINDOW: Duration = Duration::from_secs(60);
/// Backoff before reconnecting, indexed by consecutive connections without progress.
const BACKOFF_MS: [u64; 4] = [0, 100, 500, 2000];

/// Downloads a blob of `size` bytes into the store. `on_bytes` counts each byte once.
pub async fn download(
    store: &ImageStore,
    repository: &Repository,
    (blob, size): (&Digest, u64),
    on_bytes: &(dyn Fn(u64) + Sync),
) -> Result<(), RegistryError> {
    let mut body = Body { repository, blob, size, received: 0, connection: None, stalled_attempts: 0 };
    let mut upload = store.upload()?;
    while body.received < size {
        let mut chunk = Vec::new();
        while body.received < size && chunk.len() < CHUNK_BYTES {
            on_bytes(body.read(&mut chunk).await?);
        }
        upload = blocking(move || write(upload, &chunk)).await?;
    }
    Ok(upload.commit_as("the blob from the registry", blob)?)
}

fn write(mut upload: Upload, chunk: &[u8]) -> crate::error::Result<Upload> {
    upload.store().ensure_space(chunk.len() as u64)?;
    upload.write(chunk).map(|()| upload)
}

/// A blob's byte stream across reconnects.
struct Body<'a> {
    repository: &'a Repository,
    blob: &'a Digest,
    size: u64,
    received: u64,
    connection: Option<Connection>,
    /// Consecutive connections without progress.
    stalled_attempts: usize,
}

struct Connection {
    response: Response,
    /// Bytes already received when it was opened.
    start_offset: u64,
    /// Blob offset of its next byte.
    position: u64,
    checkpoint: Checkpoint,
}

/// The offset that a connection must reach, and the deadline for that.
struct Checkpoint {
    offset: u64,
    deadline: Instant,
}

impl Body<'_> {
    /// Appends the next bytes, possibly none, and returns their count.
    async fn read(&mut self, buffer: &mut Vec<u8>) -> Result<u64, RegistryError> {
        let before = self.received;
        if let Err(fault) = self.receive(buffer).await {
            let progress_bytes = self.connection.take().map_or(0, |connection| self.received - connection.start_offset);
            self.stalled_attempts = if progress_bytes < MIN_PROGRESS_BYTES { self.stalled_attempts + 1 } else { 0 };
            let Some(pause) = pause(&fault, self.stalled_attempts) else { return Err(fault) };
            tracing::debug!(blob = %self.blob, self.have = self.received, "download interrupted, resuming: {fault}");
            tokio::time::sleep(pause).await;
        }
        Ok(self.received - before)
    }

    async fn receive(&mut self, buffer: &mut Vec<u8>) -> Result<(), RegistryError> {
        let Some(connection) = &mut self.connection else { return self.connect().await };
        let Ok(Ok(Some(chunk))) = timeout_at(connection.checkpoint.deadline, connection.response.chunk()).await else {
            return Err(RegistryError::Interrupted(self.received, self.size));
        };

        let duplicate_bytes = (self.received - connection.position).min(chunk.len() as u64);
        connection.position += chunk.len() as u64;
        if connection.position > self.size {
            return Err(RegistryError::Length(format!("more than {}", self.size), self.size));
        }
        if connection.position >= connection.checkpoint.offset {
            connection.checkpoint = next_checkpoint(connection.position);
        }

        buffer.extend_from_slice(&chunk[duplicate_bytes as usize..]);
        self.received = self.received.max(connection.position);
        Ok(())
    }

    async fn connect(&mut self) -> Result<(), RegistryError> {
        let response = self.repository.blob(self.blob.as_str(), self.received).await?;
        let range = response.headers().get(CONTENT_RANGE).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let range = (response.status() == StatusCode::PARTIAL_CONTENT).then_some(range);
        let position = start(range, response.content_length(), self.received, self.size)?;
        self.connection =
            Some(Connection { response, start_offset: self.received, position, checkpoint: next_checkpoint(position) });
        Ok(())
    }
}

fn next_checkpoint(position: u64) -> Checkpoint {
    Checkpoint { offset: position + MIN_PROGRESS_BYTES, deadline: Instant::now() + PROGRESS_WINDOW }
}

/// The blob offset at which a response starts. A registry without range support sends the entire blob.
fn start(range: Option<&str>, length: Option<u64>, received: u64, size: u64) -> Result<u64, RegistryError> {
    let Some(range) = range else {
        let mismatch = length.filter(|length| *length != size);
        return mismatch.map_or(Ok(0), |length| Err(RegistryError::Length(length.to_string(), size)));
    };
    let first = range.strip_prefix("bytes ").and_then(|range| range.split('-').next()?.parse().ok());
    let mismatch = || RegistryError::Malformed("part of a blob", format!("it does not continue from byte {received}"));
    first.filter(|first| *first <= received).ok_or_else(mismatch)
}

/// The backoff before reconnecting; `None` if the error is permanent or retries are exhausted.
fn pause(fault: &RegistryError, stalled_attempts: usize) -> Option<Duration> {
    BACKOFF_MS.get(stalled_attempts).filter(|_| fault.is_transient()).copied().map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_response_start_offset() {
        let check = |range, length, expected| assert_eq!(start(range, length, 40, 100).ok(), expected, "{range:?}");
        check(None, Some(100), Some(0));
        check(None, None, Some(0));
        check(None, Some(99), None);
        check(None, Some(u64::MAX), None);
        check(Some("bytes 40-99/100"), Some(60), Some(40));
        check(Some("bytes 32-63/*"), None, Some(32));
        check(Some("bytes 41-99/100"), Some(59), None);
        check(Some(""), Some(60), None);
    }

    #[test]
    fn retries_only_transient_errors() {
        let check = |error: RegistryError, stalled_attempts, expected: Option<u64>| {
            assert_eq!(
                pause(&error, stalled_attempts),
                expected.map(Duration::from_millis),
                "{error} {stalled_attempts}"
            );
        };

        check(RegistryError::Interrupted(1, 2), 0, Some(0));
        check(RegistryError::Interrupted(1, 2), 3, Some(2000));
        check(RegistryError::Interrupted(1, 2), 4, None);
        check(RegistryError::Status(StatusCode::BAD_GATEWAY, String::new()), 1, Some(100));
        check(RegistryError::Status(StatusCode::TOO_MANY_REQUESTS, String::new()), 1, None);
        check(RegistryError::Length("3".into(), 2), 0, None);
    }
}
