//! Manifest and index endpoints, by tag and by digest. A manifest gets a name only if everything that it references is
//! stored.
//!
//! Manifests referenced by an index belong to it and are deleted only with it.

use crate::error::{Body, ErrorCode, RegistryError, body};
use crate::names::{NameEntry, NameStore};
use crate::pull::{DIGEST, file_body};
use crate::registry::{Registry, blocking};
use crate::request::{Reference, Repository};
use crate::uploads::check_free_space;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use skiff_runtime::image::{Digest, ImageName, ManifestContent};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Maximum manifest size, which the specification expects every registry to accept.
const MANIFEST_BYTES_MAX: usize = 4 << 20;
/// Manifests up to this size, which is nearly all, need no permit.
const SMALL_MANIFEST_BYTES: usize = 64 << 10;
/// Timeout for receiving a manifest.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(60);
/// The response header that acknowledges a manifest's subject (OCI distribution specification, "Pushing Manifests with
/// Subject").
const SUBJECT: &str = "oci-subject";

fn media_type_of(headers: &HeaderMap) -> &str {
    let value = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    value.split(';').next().unwrap_or_default().trim()
}

fn finish_response(response: http::response::Builder, content: Body) -> Result<Response<Body>, RegistryError> {
    response.body(content).map_err(|error| RegistryError::new(ErrorCode::Unavailable, error.to_string()))
}

/// Reads a size-limited body. A large one holds a permit while it is in memory.
async fn read(mut body: Body, permits: &Semaphore) -> Result<(Vec<u8>, Option<SemaphorePermit<'_>>), RegistryError> {
    let mut text = Vec::new();
    let mut permit = None;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            RegistryError::new(ErrorCode::ManifestInvalid, format!("the body was interrupted: {error}"))
        })?;
        text.extend_from_slice(frame.data_ref().map_or(&[], |data| &data[..]));
        if text.len() > MANIFEST_BYTES_MAX {
            return Err(RegistryError::new(
                ErrorCode::SizeInvalid,
                format!("a manifest has at most {MANIFEST_BYTES_MAX} bytes"),
            ));
        }

        if text.len() > SMALL_MANIFEST_BYTES && permit.is_none() {
            permit = permits.acquire().await.ok();
        }
    }

    Ok((text, permit))
}

impl<N: NameStore> Registry<N> {
    pub(crate) async fn manifest(
        &self,
        repository: &Repository,
        reference: &Reference,
        request: Request<Body>,
    ) -> Result<Response<Body>, RegistryError> {
        match *request.method() {
            Method::GET | Method::HEAD => self.get_manifest(repository, reference).await,
            Method::PUT => self.put_manifest(repository, reference, request).await,
            Method::DELETE => self.delete_manifest(repository, reference).await,
            _ => Err(RegistryError::new(ErrorCode::Unsupported, "a manifest supports GET, HEAD, PUT and DELETE")),
        }
    }

    async fn get_manifest(
        &self,
        repository: &Repository,
        reference: &Reference,
    ) -> Result<Response<Body>, RegistryError> {
        let unknown = || unknown(repository, reference);
        let digest = match reference {
            Reference::Digest(digest) => {
                let contents = self.contents(&repository.family).await?;
                Some(digest.clone()).filter(|digest| contents.has(digest)).ok_or_else(unknown)?
            }
            Reference::Tag(tag) => {
                let entries = self.entries(&repository.family).await?;
                let tagged = entries.into_iter().find(|entry| entry.name.tag.as_ref() == Some(tag));
                tagged.ok_or_else(unknown)?.manifest
            }
        };

        let store = self.store.clone();
        let manifest = digest.clone();
        let opened = self.decoding(move || {
            let Some(bytes) = store.blob_bytes(&manifest) else {
                let text = "this server is still fetching it from another; try again";
                return Err(RegistryError::new(ErrorCode::Unavailable, text));
            };
            let content = ManifestContent::read(&store.document_text(&manifest)?).ok();
            Ok(content.map(|content| (content.media_type, bytes)).zip(store.open_blob(&manifest).ok()))
        });

        // A blob that is not a manifest is never served as one.
        let ((media_type, bytes), file) = opened.await??.ok_or_else(unknown)?;
        let response = Response::builder()
            .header(CONTENT_TYPE, media_type)
            .header(CONTENT_LENGTH, bytes)
            .header(DIGEST, digest.as_str());
        finish_response(response, file_body(file, bytes))
    }

    async fn put_manifest(
        &self,
        repository: &Repository,
        reference: &Reference,
        request: Request<Body>,
    ) -> Result<Response<Body>, RegistryError> {
        let invalid = |reason: String| RegistryError::new(ErrorCode::ManifestInvalid, reason);
        let content_type = media_type_of(request.headers()).to_owned();

        let timed_out = |_| {
            RegistryError::new(ErrorCode::TooManyRequests, "the manifest did not arrive within a minute; send it again")
        };
        let received = tokio::time::timeout(RECEIVE_TIMEOUT, read(request.into_body(), &self.long)).await;
        let (text, _permit) = received.map_err(timed_out)??;

        let decoded =
            self.decoding(move || Ok::<_, RegistryError>((Digest::of(&text), ManifestContent::read(&text)?, text)));
        let (digest, content, text) = decoded.await??;
        if let Reference::Digest(expected) = reference
            && *expected != digest
        {
            return Err(RegistryError::new(ErrorCode::DigestInvalid, format!("the manifest's digest is {digest}")));
        }
        if !content_type.is_empty() && content_type != content.media_type {
            return Err(invalid(format!("it was sent as {content_type}, and is {}", content.media_type)));
        }

        let name = repository.name(reference).ok_or_else(|| {
            let rule = "a tag is 1 to 128 letters, digits and _ . - and begins with a letter, a digit or _";
            invalid(format!("{reference:?} names no image: {rule}"))
        })?;

        self.require_content(repository, content.blobs.iter().chain(&content.manifests).cloned().collect()).await?;
        self.store_manifest(repository, &digest, text).await?;
        if !content.manifests.is_empty() {
            // A name grants access to everything it references, and a child manifest may have been uploaded as an
            // unchecked blob.
            let store = self.store.clone();
            let root = digest.clone();
            let closure = self.decoding(move || store.closure(&root)).await?;
            let closure = closure.map_err(|error| invalid(error.to_string()))?;
            self.require_content(repository, (*closure).clone()).await?;
        }

        let entry = NameEntry { name, manifest: digest.clone() };
        self.names.put(entry).await.map_err(|reason| RegistryError::new(ErrorCode::Unavailable, reason))?;
        self.remove_child_names(repository, &content.manifests).await?;

        let location = format!("/v2/{}/manifests/{digest}", repository.path);
        let mut response = Response::builder()
            .status(StatusCode::CREATED)
            .header(CONTENT_LENGTH, "0")
            .header(LOCATION, location)
            .header(DIGEST, digest.as_str());
        if let Some(subject) = content.subject {
            response = response.header(SUBJECT, subject.as_str());
        }
        finish_response(response, body(""))
    }

    /// Rejects a manifest that references content missing from the repository.
    async fn require_content(
        &self,
        repository: &Repository,
        referenced: BTreeSet<Digest>,
    ) -> Result<(), RegistryError> {
        match self.missing(&repository.family, referenced).await? {
            None => Ok(()),
            Some(missing) => {
                let text = format!("{} has no {missing}, which the manifest names: push that first", repository.path);
                Err(RegistryError::new(ErrorCode::ManifestBlobUnknown, text))
            }
        }
    }

    /// Durably stores a manifest and holds it until it has a name.
    async fn store_manifest(
        &self,
        repository: &Repository,
        digest: &Digest,
        text: Vec<u8>,
    ) -> Result<(), RegistryError> {
        let store = self.store.clone();
        let pending_blobs = self.held.clone();
        let family = repository.family.clone();
        let manifest = digest.clone();

        blocking(move || {
            check_free_space(&store, text.len())?;
            let _writing = store.writing();
            store.put_blob(&text[..], Some(&manifest))?;
            pending_blobs.hold(&family, &manifest, Instant::now());
            Ok(store.sync()?)
        })
        .await?
    }

    /// Removes the digest names of manifests that an index now references.
    async fn remove_child_names(&self, repository: &Repository, manifests: &[Digest]) -> Result<(), RegistryError> {
        if manifests.is_empty() {
            return Ok(());
        }
        for entry in self.entries(&repository.family).await? {
            if entry.name.tag.is_none() && manifests.contains(&entry.manifest) {
                self.remove_name(&entry.name).await?;
            }
        }
        Ok(())
    }

    async fn remove_name(&self, name: &ImageName) -> Result<(), RegistryError> {
        self.names.remove(name).await.map_err(|reason| RegistryError::new(ErrorCode::Unavailable, reason))
    }

    /// Deletes a tag, or a manifest with all of its tags.
    async fn delete_manifest(
        &self,
        repository: &Repository,
        reference: &Reference,
    ) -> Result<Response<Body>, RegistryError> {
        let contents = self.contents(&repository.family).await?;
        let is_selected = |entry: &&NameEntry| match reference {
            Reference::Tag(tag) => entry.name.tag.as_ref() == Some(tag),
            Reference::Digest(digest) => entry.manifest == *digest,
        };
        let names: Vec<&ImageName> = contents.entries.iter().filter(is_selected).map(|entry| &entry.name).collect();

        if names.is_empty() {
            return match reference {
                Reference::Digest(digest) if contents.has(digest) => {
                    Err(RegistryError::new(ErrorCode::Unsupported, format!("an index names {digest}: delete that")))
                }
                _ => Err(unknown(repository, reference)),
            };
        }

        for name in names {
            self.remove_name(name).await?;
        }
        finish_response(Response::builder().status(StatusCode::ACCEPTED).header(CONTENT_LENGTH, "0"), body(""))
    }
}

fn unknown(repository: &Repository, reference: &Reference) -> RegistryError {
    let subject = match reference {
        Reference::Tag(tag) => format!("tag {tag}"),
        Reference::Digest(digest) => format!("manifest {digest}"),
    };
    RegistryError::new(ErrorCode::ManifestUnknown, format!("{} has no {subject}", repository.path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[test]
    fn large_manifests_wait_for_permit() {
        let permits = Semaphore::new(1);
        let try_read = |bytes: usize| {
            read(body(vec![b' '; bytes]), &permits).now_or_never().map(|read| read.map(|(text, _)| text.len()))
        };

        assert_eq!(try_read(SMALL_MANIFEST_BYTES + 1), Some(Ok(SMALL_MANIFEST_BYTES + 1)));
        let permit = permits.try_acquire();
        assert_eq!(
            (try_read(SMALL_MANIFEST_BYTES + 1), try_read(SMALL_MANIFEST_BYTES)),
            (None, Some(Ok(SMALL_MANIFEST_BYTES)))
        );

        drop(permit);
        assert_eq!(try_read(SMALL_MANIFEST_BYTES + 1), Some(Ok(SMALL_MANIFEST_BYTES + 1)));
    }
}
