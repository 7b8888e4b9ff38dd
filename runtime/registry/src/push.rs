//! Blob uploads: monolithic, chunked, or mounted from another repository (OCI distribution specification, "Push").

use crate::error::{Body, ErrorCode, RegistryError, body};
use crate::names::NameStore;
use crate::pages::value;
use crate::pull::DIGEST;
use crate::ranges::{parse_content_range, received_range};
use crate::registry::{Registry, blocking};
use crate::request::{Repository, digest};
use crate::uploads::{LockedUpload, check_free_space};
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, LOCATION, RANGE};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use skiff_runtime::image::Digest;
use std::time::Instant;

const UPLOAD_ID: &str = "docker-upload-uuid";

fn header_text(headers: &HeaderMap, name: impl http::header::AsHeaderName) -> Option<&str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// Builds a response without a body.
fn empty_response(status: StatusCode, headers: &[(&str, &str)]) -> Result<Response<Body>, RegistryError> {
    let mut response = Response::builder().status(status).header(CONTENT_LENGTH, "0");
    if status == StatusCode::NO_CONTENT {
        response = Response::builder().status(status);
    }
    let response = headers.iter().fold(response, |response, (name, value)| response.header(*name, *value));
    response.body(body("")).map_err(|error| RegistryError::new(ErrorCode::Unavailable, error.to_string()))
}

fn created_response(repository: &Repository, blob: &Digest) -> Result<Response<Body>, RegistryError> {
    let location = format!("/v2/{}/blobs/{blob}", repository.path);
    empty_response(StatusCode::CREATED, &[(LOCATION.as_str(), &location), (DIGEST, blob.as_str())])
}

fn upload_status(
    status: StatusCode,
    repository: &Repository,
    id: &str,
    bytes: u64,
) -> Result<Response<Body>, RegistryError> {
    let location = format!("/v2/{}/blobs/uploads/{id}", repository.path);
    empty_response(status, &[(LOCATION.as_str(), &location), (RANGE.as_str(), &received_range(bytes)), (UPLOAD_ID, id)])
}

fn received_bytes(locked: &LockedUpload) -> u64 {
    locked.as_ref().map_or(0, skiff_runtime::image::Upload::bytes)
}

/// Rejects an out-of-order chunk. A chunk without `Content-Range` is appended.
fn check_offset(headers: &HeaderMap, received: u64) -> Result<(), RegistryError> {
    let Some(content_range) = header_text(headers, CONTENT_RANGE) else { return Ok(()) };
    let invalid = |reason: &str| {
        RegistryError::new(ErrorCode::BlobUploadInvalid, format!("Content-Range: {content_range:?} {reason}"))
    };

    let (start, count) = parse_content_range(content_range).ok_or_else(|| invalid("is not of the form START-END"))?;
    let length = header_text(headers, CONTENT_LENGTH).and_then(|text| text.parse::<u64>().ok());
    if length.is_some_and(|length| length != count) {
        return Err(invalid("is not as long as the body"));
    }

    if start != received {
        return Err(RegistryError::new(
            ErrorCode::OutOfOrder,
            format!("{received} bytes were received, but this chunk starts at {start}"),
        ));
    }
    Ok(())
}

impl<N: NameStore> Registry<N> {
    /// Starts an upload, accepts a monolithic one, or mounts a blob, depending on the query. `readable` is the source
    /// repository if the client may read it.
    pub(crate) async fn start_upload(
        &self,
        repository: &Repository,
        request: Request<Body>,
        readable: Option<Repository>,
    ) -> Result<Response<Body>, RegistryError> {
        let query = request.uri().query().unwrap_or_default().to_owned();
        if let (Some(mount_digest), Some(from)) = (value(&query, "mount"), readable) {
            let blob = digest(&mount_digest)?;
            if self.has(&from.family, &blob).await? {
                self.held.hold(&repository.family, &blob, Instant::now());
                return created_response(repository, &blob);
            }
        }

        let monolithic = value(&query, "digest").map(|text| digest(&text)).transpose()?;
        let store = self.store.clone();
        let upload = blocking(move || {
            check_free_space(&store, 0)?;
            Ok::<_, RegistryError>(store.upload()?)
        });
        let upload = upload.await??;
        let id = self.uploads.begin(&repository.family, upload, Instant::now())?;

        match monolithic {
            None => upload_status(StatusCode::ACCEPTED, repository, &id, 0),
            Some(blob) => {
                let finished = self.finish_upload(repository, &id, request, &blob).await;
                // A monolithic upload cannot be resumed.
                self.uploads.end(&id);
                finished
            }
        }
    }

    /// Handles a request for an upload in progress.
    pub(crate) async fn continue_upload(
        &self,
        repository: &Repository,
        id: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, RegistryError> {
        match *request.method() {
            Method::GET | Method::HEAD => {
                let locked = self.uploads.open(&repository.family, id).await?;
                upload_status(StatusCode::NO_CONTENT, repository, id, received_bytes(&locked))
            }
            Method::PATCH => {
                let locked = self.uploads.open(&repository.family, id).await?;
                check_offset(request.headers(), received_bytes(&locked))?;
                let locked = self.uploads.receive(id, locked, request.into_body()).await?;
                upload_status(StatusCode::ACCEPTED, repository, id, received_bytes(&locked))
            }
            Method::PUT => {
                let digest_text = value(request.uri().query().unwrap_or_default(), "digest");
                let digest_text = digest_text.ok_or_else(|| {
                    RegistryError::new(ErrorCode::DigestInvalid, "the query has no digest=sha256:...")
                })?;
                self.finish_upload(repository, id, request, &digest(&digest_text)?).await
            }
            Method::DELETE => {
                drop(self.uploads.open(&repository.family, id).await?);
                self.uploads.end(id);
                empty_response(StatusCode::NO_CONTENT, &[])
            }
            _ => Err(RegistryError::new(ErrorCode::Unsupported, "an upload supports GET, PATCH, PUT and DELETE")),
        }
    }

    /// Receives the final, possibly empty chunk, and stores the blob if its digest matches.
    async fn finish_upload(
        &self,
        repository: &Repository,
        id: &str,
        request: Request<Body>,
        blob: &Digest,
    ) -> Result<Response<Body>, RegistryError> {
        let locked = self.uploads.open(&repository.family, id).await?;
        check_offset(request.headers(), received_bytes(&locked))?;
        let mut locked = self.uploads.receive(id, locked, request.into_body()).await?;
        let upload = locked.take();
        self.uploads.end(id);

        let Some(upload) = upload else {
            return Err(RegistryError::new(ErrorCode::BlobUploadUnknown, "the upload has ended; start it again"));
        };

        let store = self.store.clone();
        let pending_blobs = self.held.clone();
        let family = repository.family.clone();
        let digest = blob.clone();
        blocking(move || {
            let _writing = store.writing();
            upload.commit(&digest)?;
            pending_blobs.hold(&family, &digest, Instant::now());
            Ok::<_, skiff_runtime::Error>(())
        })
        .await??;

        created_response(repository, blob)
    }
}
