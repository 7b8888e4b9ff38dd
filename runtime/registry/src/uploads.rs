//! Blob upload sessions. Each belongs to a repository, accepts one request at a time, and is removed on completion, a
//! disk error or an idle timeout.

use crate::error::{Body, ErrorCode, RegistryError};
use crate::request::LOCAL_REGISTRY;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use parking_lot::{Mutex, MutexGuard};
use skiff_runtime::ImageStore;
use skiff_runtime::image::Upload;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::OwnedMutexGuard;

/// How long an idle upload can be resumed.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// Maximum concurrent uploads.
const UPLOADS_MAX: usize = 1000;
/// Maximum concurrent uploads per namespace.
const NAMESPACE_UPLOADS_MAX: usize = 100;
/// Write buffer size. Multiplied by [`UPLOADS_MAX`] it is small enough that uploads never wait for memory held by slow
/// ones.
const WRITE_BUFFER_BYTES: usize = 64 << 10;
/// Read timeout within a body.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum blob size.
const BLOB_BYTES_MAX: u64 = 64 << 30;

/// An upload locked by one request. It is `None` once the upload is unusable.
pub type LockedUpload = OwnedMutexGuard<Option<Upload>>;

struct Session {
    family: String,
    upload: Arc<tokio::sync::Mutex<Option<Upload>>>,
    last_used: Instant,
}

/// Cheap to clone.
#[derive(Clone, Default)]
pub struct Uploads {
    sessions: Arc<Mutex<BTreeMap<String, Session>>>,
}

/// Rejects a write that would leave too little disk space for the cluster's state.
pub fn check_free_space(store: &ImageStore, bytes: usize) -> Result<(), RegistryError> {
    let text = "the disk of this server is nearly full, and the rest is reserved for the cluster: remove images (skiff image rm), or use a larger disk";
    if store.has_space(bytes as u64) { Ok(()) } else { Err(RegistryError::new(ErrorCode::Denied, text)) }
}

/// Returns a repository's namespace, or `None` if it is cluster-scoped.
fn namespace(family: &str) -> Option<&str> {
    Some(family.strip_prefix(LOCAL_REGISTRY)?.strip_prefix('/')?.split_once('/')?.0)
}

fn unknown_upload(id: &str) -> RegistryError {
    RegistryError::new(
        ErrorCode::BlobUploadUnknown,
        format!("there is no upload {id:?} here (any more); start it again"),
    )
}

impl Uploads {
    fn sessions(&self) -> MutexGuard<'_, BTreeMap<String, Session>> {
        self.sessions.lock()
    }

    /// Registers an upload for a repository's full name, and returns its unguessable ID.
    pub fn begin(&self, family: &str, upload: Upload, now: Instant) -> Result<String, RegistryError> {
        let mut sessions = self.sessions();
        if sessions.len() >= UPLOADS_MAX {
            let text = format!("{UPLOADS_MAX} uploads are in progress; try again later");
            return Err(RegistryError::new(ErrorCode::TooManyRequests, text));
        }

        let namespace_sessions = sessions.values().filter(|session| namespace(&session.family) == namespace(family));
        if namespace_sessions.count() >= NAMESPACE_UPLOADS_MAX {
            let text =
                format!("{NAMESPACE_UPLOADS_MAX} uploads are in progress in this namespace; finish or cancel some");
            return Err(RegistryError::new(ErrorCode::TooManyRequests, text));
        }

        let id = format!("{:032x}", rand::random::<u128>());
        let upload = Arc::new(tokio::sync::Mutex::new(Some(upload)));
        sessions.insert(id.clone(), Session { family: family.to_owned(), upload, last_used: now });
        Ok(id)
    }

    /// Locks an upload, waiting for any other request on it.
    pub async fn open(&self, family: &str, id: &str) -> Result<LockedUpload, RegistryError> {
        let upload = {
            let sessions = self.sessions();
            let session =
                sessions.get(id).filter(|session| session.family == family).ok_or_else(|| unknown_upload(id))?;
            session.upload.clone()
        };

        // The previous request's connection may be dead without having timed out yet.
        let locked = tokio::time::timeout(READ_TIMEOUT, upload.lock_owned()).await;
        let locked = locked.map_err(|_| {
            RegistryError::new(ErrorCode::TooManyRequests, "another request is still sending this upload")
        })?;
        if locked.is_none() { Err(unknown_upload(id)) } else { Ok(locked) }
    }

    pub fn end(&self, id: &str) {
        self.sessions().remove(id);
    }

    /// Removes idle uploads.
    pub fn prune(&self, now: Instant) {
        self.sessions().retain(|_, session| {
            let is_idle = now.saturating_duration_since(session.last_used) >= IDLE_TIMEOUT;
            !is_idle || session.upload.try_lock().is_err()
        });
    }

    /// Appends a body. Received bytes are retained even if the client disconnects.
    pub async fn receive(&self, id: &str, locked: LockedUpload, body: Body) -> Result<LockedUpload, RegistryError> {
        let uploads = self.clone();
        let id = id.to_owned();
        // Use a separate task, because the request is cancelled with its connection.
        let received = tokio::spawn(async move { uploads.append_body(&id, locked, body).await });
        received
            .await
            .map_err(|error| RegistryError::new(ErrorCode::Unavailable, format!("the upload task failed: {error}")))?
    }

    async fn append_body(
        &self,
        id: &str,
        mut locked: LockedUpload,
        mut body: Body,
    ) -> Result<LockedUpload, RegistryError> {
        let mut chunks = Vec::<Bytes>::new();
        let mut bytes = 0;
        loop {
            let interrupted = |reason: String| Some(Err(RegistryError::new(ErrorCode::BlobUploadInvalid, reason)));
            let outcome = match tokio::time::timeout(READ_TIMEOUT, body.frame()).await {
                Ok(Some(Ok(frame))) => {
                    let chunk = frame.into_data().ok();
                    bytes += chunk.as_ref().map_or(0, Bytes::len);
                    chunks.extend(chunk);
                    None
                }
                Ok(None) => Some(Ok(())),
                Ok(Some(Err(error))) => interrupted(format!("the body was interrupted: {error}")),
                Err(_) => {
                    interrupted("timed out waiting for data; query the upload's offset and resume from there".into())
                }
            };

            if bytes >= WRITE_BUFFER_BYTES || outcome.is_some() {
                locked = self.write(id, locked, std::mem::take(&mut chunks)).await?;
                bytes = 0;
            }
            if let Some(outcome) = outcome {
                return outcome.map(|()| locked);
            }
        }
    }

    async fn write(
        &self,
        id: &str,
        mut locked: LockedUpload,
        chunks: Vec<Bytes>,
    ) -> Result<LockedUpload, RegistryError> {
        let mut upload = locked.take().ok_or_else(|| unknown_upload(id))?;
        let added_bytes: usize = chunks.iter().map(Bytes::len).sum();
        if upload.bytes() + added_bytes as u64 > BLOB_BYTES_MAX {
            self.end(id);
            return Err(RegistryError::new(
                ErrorCode::SizeInvalid,
                format!("a blob has at most {BLOB_BYTES_MAX} bytes"),
            ));
        }

        let written = tokio::task::spawn_blocking(move || {
            if added_bytes > 0 {
                check_free_space(upload.store(), added_bytes)?;
            }
            chunks.iter().try_for_each(|chunk| upload.write(chunk))?;
            Ok::<_, RegistryError>(upload)
        });

        match written.await {
            Ok(Ok(upload)) => *locked = Some(upload),
            Ok(Err(error)) => {
                self.end(id);
                return Err(error);
            }
            Err(error) => {
                return Err(RegistryError::new(ErrorCode::Unavailable, format!("the write task failed: {error}")));
            }
        }

        if let Some(session) = self.sessions().get_mut(id) {
            session.last_used = Instant::now();
        }
        Ok(locked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_namespace_cannot_take_all_uploads() {
        let temp = skiff_test_support::temp_dir("upload-shares");
        let dir = temp.path().join("dir");
        let store = ImageStore::open(&dir, &[]).unwrap();
        let uploads = Uploads::default();
        let begin = |path: &str| {
            uploads.begin(&format!("{LOCAL_REGISTRY}/{path}"), store.upload().unwrap(), Instant::now()).ok()
        };
        let ids: Vec<_> = (0..=NAMESPACE_UPLOADS_MAX).filter_map(|number| begin(&format!("a/{number}"))).collect();

        assert_eq!(ids.len(), NAMESPACE_UPLOADS_MAX);
        assert!(begin("b/web").is_some() && begin("web").is_some());

        uploads.end(&ids[0]);
        assert!(begin("a/web").is_some());
    }
}
