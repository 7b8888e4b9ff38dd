//! Uploads under way: each belongs to a repository, is written by one request at a time, and ends with its last byte, with an error of the disk, or when it has stood
//! still for long.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use skiff_runtime::ImageStore;
use skiff_runtime::image::Upload;
use tokio::sync::OwnedMutexGuard;

use crate::refusal::{Body, Code, Refusal};
use crate::request::HOME;

/// How long an upload may stand still: its client may come back after a while, and goes on where it was.
pub const STILL_MAX: Duration = Duration::from_secs(3600);
/// Uploads under way at once.
const UPLOADS_MAX: usize = 1000;
/// One namespace's share of them.
const NAMESPACE_UPLOADS_MAX: usize = 100;
/// What is gathered before it is written. Times [`UPLOADS_MAX`], it is what uploads hold of memory: so little that none needs to wait for others, which may be slow.
const PIECE_BYTES: usize = 64 << 10;
/// How long a client may be silent within a body.
const SILENT_MAX: Duration = Duration::from_secs(60);
/// Bytes of a blob.
const BLOB_BYTES_MAX: u64 = 64 << 30;

/// An upload that this request alone works on. It is empty when it can be of no more use.
pub type Open = OwnedMutexGuard<Option<Upload>>;

struct Session {
    family: String,
    upload: Arc<tokio::sync::Mutex<Option<Upload>>>,
    touched: Instant,
}

/// Cheap to clone.
#[derive(Clone, Default)]
pub struct Uploads {
    sessions: Arc<Mutex<BTreeMap<String, Session>>>,
}

/// Refuses so many bytes more where the disk would have too little left for the cluster's own state.
pub fn room(store: &ImageStore, bytes: usize) -> Result<(), Refusal> {
    let text = "the disk of this server is nearly full, and the cluster needs the rest for itself: remove images (skiff image rm), or give it a larger one";
    if store.has_room(bytes as u64) { Ok(()) } else { Err(Refusal::new(Code::Denied, text)) }
}

/// The namespace that owns a repository; none for the cluster's own.
fn namespace(family: &str) -> Option<&str> {
    Some(family.strip_prefix(HOME)?.strip_prefix('/')?.split_once('/')?.0)
}

fn unknown(id: &str) -> Refusal {
    Refusal::new(Code::BlobUploadUnknown, format!("there is no upload {id:?} here (any more); begin it again"))
}

impl Uploads {
    fn sessions(&self) -> MutexGuard<'_, BTreeMap<String, Session>> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes an upload up, for a repository (its full name); its id, which nobody can guess.
    pub fn begin(&self, family: &str, upload: Upload, now: Instant) -> Result<String, Refusal> {
        let mut sessions = self.sessions();
        if sessions.len() >= UPLOADS_MAX {
            let text = format!("{UPLOADS_MAX} uploads are under way; come again later");
            return Err(Refusal::new(Code::TooManyRequests, text));
        }
        let own = sessions.values().filter(|session| namespace(&session.family) == namespace(family));
        if own.count() >= NAMESPACE_UPLOADS_MAX {
            let text =
                format!("{NAMESPACE_UPLOADS_MAX} uploads are in progress in this namespace; finish or cancel some");
            return Err(Refusal::new(Code::TooManyRequests, text));
        }
        let id = format!("{:032x}", rand::random::<u128>());
        let upload = Arc::new(tokio::sync::Mutex::new(Some(upload)));
        sessions.insert(id.clone(), Session { family: family.to_owned(), upload, touched: now });
        Ok(id)
    }

    /// The upload of this id, when no other request works on it any more.
    pub async fn open(&self, family: &str, id: &str) -> Result<Open, Refusal> {
        let upload = {
            let sessions = self.sessions();
            let session = sessions.get(id).filter(|session| session.family == family).ok_or_else(|| unknown(id))?;
            session.upload.clone()
        };
        // The connection of the last request may be dead without anybody knowing it yet.
        let open = tokio::time::timeout(SILENT_MAX, upload.lock_owned()).await;
        let open = open.map_err(|_| Refusal::new(Code::TooManyRequests, "another request still sends this upload"))?;
        if open.is_none() { Err(unknown(id)) } else { Ok(open) }
    }

    pub fn end(&self, id: &str) {
        self.sessions().remove(id);
    }

    /// Ends what has stood still for too long.
    pub fn tidy(&self, now: Instant) {
        self.sessions().retain(|_, session| {
            let is_still = now.saturating_duration_since(session.touched) >= STILL_MAX;
            !is_still || session.upload.try_lock().is_err()
        });
    }

    /// Takes a body in. What has come counts, also when the client goes in the midst of it.
    pub async fn receive(&self, id: &str, open: Open, body: Body) -> Result<Open, Refusal> {
        let (uploads, id) = (self.clone(), id.to_owned());
        // A task of its own: the request ends with its connection.
        let received = tokio::spawn(async move { uploads.take(&id, open, body).await });
        received.await.map_err(|error| Refusal::new(Code::Unavailable, format!("the upload ended: {error}")))?
    }

    async fn take(&self, id: &str, mut open: Open, mut body: Body) -> Result<Open, Refusal> {
        let (mut pieces, mut bytes) = (Vec::<Bytes>::new(), 0);
        loop {
            let broken = |why: String| Some(Refusal::new(Code::BlobUploadInvalid, why));
            let (piece, ended) = match tokio::time::timeout(SILENT_MAX, body.frame()).await {
                Ok(Some(Ok(frame))) => (frame.into_data().ok(), None),
                Ok(None) => (None, Some(None)),
                Ok(Some(Err(error))) => (None, Some(broken(format!("the body broke off: {error}")))),
                Err(_) => {
                    (None, Some(broken("nothing came for long; ask how much is here, and go on from there".into())))
                }
            };
            bytes += piece.as_ref().map_or(0, Bytes::len);
            pieces.extend(piece);
            if bytes >= PIECE_BYTES || ended.is_some() {
                open = self.write(id, open, std::mem::take(&mut pieces)).await?;
                bytes = 0;
            }
            match ended {
                Some(Some(refusal)) => return Err(refusal),
                Some(None) => return Ok(open),
                None => {}
            }
        }
    }

    async fn write(&self, id: &str, mut open: Open, pieces: Vec<Bytes>) -> Result<Open, Refusal> {
        let mut upload = open.take().ok_or_else(|| unknown(id))?;
        let more: usize = pieces.iter().map(Bytes::len).sum();
        if upload.bytes() + more as u64 > BLOB_BYTES_MAX {
            self.end(id);
            return Err(Refusal::new(Code::SizeInvalid, format!("a blob has at most {BLOB_BYTES_MAX} bytes")));
        }
        let written = tokio::task::spawn_blocking(move || {
            if more > 0 {
                room(upload.store(), more)?;
            }
            pieces.iter().try_for_each(|piece| upload.write(piece))?;
            Ok::<_, Refusal>(upload)
        });
        match written.await {
            Ok(Ok(upload)) => *open = Some(upload),
            Ok(Err(refusal)) => {
                self.end(id);
                return Err(refusal);
            }
            Err(error) => return Err(Refusal::new(Code::Unavailable, format!("writing ended: {error}"))),
        }
        if let Some(session) = self.sessions().get_mut(id) {
            session.touched = Instant::now();
        }
        Ok(open)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_namespace_cannot_take_all_uploads() {
        let dir = std::env::temp_dir().join(format!("skiff-upload-shares-{}", std::process::id()));
        let (store, uploads) = (ImageStore::open(&dir, &[]).unwrap(), Uploads::default());
        let begin = |path: &str| uploads.begin(&format!("{HOME}/{path}"), store.upload().unwrap(), Instant::now()).ok();
        let ids: Vec<_> = (0..=NAMESPACE_UPLOADS_MAX).filter_map(|number| begin(&format!("a/{number}"))).collect();
        assert_eq!(ids.len(), NAMESPACE_UPLOADS_MAX);
        assert!(begin("b/web").is_some() && begin("web").is_some());
        uploads.end(&ids[0]);
        assert!(begin("a/web").is_some());
        std::fs::remove_dir_all(dir).unwrap();
    }
}
