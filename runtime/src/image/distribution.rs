//! OCI distribution protocol client. Registries are untrusted, so every manifest, token and error body has a size
//! limit.
//!
//! Source: OCI Distribution Specification, "Pull" and "Push"; Distribution's "Token Authentication Specification".

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use http_body_util::StreamBody;
use hyper::body::Frame;
use reqwest::header::{
    ACCEPT, AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue, LOCATION, RANGE, RETRY_AFTER, WWW_AUTHENTICATE,
};
use reqwest::{RequestBuilder, Response, StatusCode, Url};
use tokio::sync::{Mutex, Notify};
use tokio_util::io::ReaderStream;

use super::credentials::{Credentials, IDENTITY_TOKEN};
use super::digest::Digest;
use super::hosts::Endpoint;
use super::ssrf::AddressPolicy;
use super::tls::client_config;
use crate::error::Error;

/// Error bodies are truncated to this size.
const ERROR_BYTES_MAX: usize = 16 << 10;
/// Size limit of a token response.
const TOKEN_BYTES_MAX: usize = 256 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request may wait for its response without any upload progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Total time limit for reading a manifest, token or error body.
const BODY_TIMEOUT: Duration = Duration::from_secs(120);
const FORM: &str = "application/x-www-form-urlencoded";
const REDIRECTS_MAX: usize = 10;
/// Retries of a request that was rate-limited, and the longest `Retry-After` that is waited for.
const RETRIES_MAX: usize = 3;
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);
/// Chunk size for blob uploads.
const CHUNK_BYTES: usize = 64 << 10;

/// A failed registry operation.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    #[error("the registry request failed")]
    Transport(#[source] reqwest::Error),
    #[error("the registry has not responded for {} s; check the network, and try again", STALL_TIMEOUT.as_secs())]
    Stalled,
    /// An error status and its message.
    #[error("the registry returned {0}: {1}")]
    Status(StatusCode, String),
    #[error("the registry sent more than {0} bytes of {1}")]
    TooLong(usize, &'static str),
    #[error("the registry's {0} cannot be read: {1}")]
    Malformed(&'static str, String),
    #[error("the registry sent {0} bytes of a blob that has {1} according to its manifest; push the image again")]
    Length(String, u64),
    #[error("a blob download failed or stalled repeatedly, after {0} of {1} bytes; check the network, and try again")]
    Interrupted(u64, u64),
    #[error("the registry redirects to {0}, which is blocked: {1}")]
    ForbiddenRedirect(String, &'static str),
    #[error("its manifest has {0}")]
    UnsupportedManifest(String),
    #[error("the registry has no variant for linux/{0}; build the image for that platform too")]
    NoVariant(&'static str),
    #[error("a CA certificate configured for the registry is invalid")]
    InvalidCa(#[from] rustls::Error),
    /// The store rejected the content.
    #[error(transparent)]
    Store(#[from] Error),
}

impl From<reqwest::Error> for RegistryError {
    fn from(mut error: reqwest::Error) -> RegistryError {
        // The query may contain an object store's signature, which is as sensitive as a password.
        if let Some(url) = error.url_mut() {
            url.set_query(None);
        }
        RegistryError::Transport(error)
    }
}

impl RegistryError {
    /// Whether it means that there is no such image.
    pub fn is_not_found(&self) -> bool {
        let RegistryError::Status(status, text) = self else { return matches!(self, RegistryError::NoVariant(_)) };
        let text = text.to_ascii_lowercase();
        *status == StatusCode::NOT_FOUND || ["not found", "not_found", "unknown"].iter().any(|word| text.contains(word))
    }
}

/// An authenticated client for one repository of a registry.
pub struct Repository {
    client: reqwest::Client,
    reach: AddressPolicy,
    /// `https://registry.example/v2`
    base: Url,
    repository: String,
    credentials: Option<Credentials>,
    authorization: Mutex<Option<HeaderValue>>,
    /// The token scope's actions: `pull` or `pull,push`.
    actions: &'static str,
    /// Notified for each uploaded chunk.
    progress: Arc<Notify>,
}

impl Repository {
    pub fn new(at: &Endpoint, credentials: Option<Credentials>) -> Result<Repository, RegistryError> {
        // Another provider may be installed already; any will do.
        let _ = rustls::crypto::ring::default_provider().install_default();
        // Docker Hub's actual registry host.
        let host = if at.host == "docker.io" { "index.docker.io" } else { &at.host };
        let base = Url::parse(&format!("{}://{host}/v2", if at.plain { "http" } else { "https" }));
        let base = base.map_err(|error| RegistryError::Malformed("name", error.to_string()))?;
        let reach = AddressPolicy::of(&base);
        let builder = || {
            reqwest::Client::builder()
                .redirect(reqwest::redirect::Policy::none())
                .dns_resolver(reach.clone())
                .connect_timeout(CONNECT_TIMEOUT)
                .user_agent(concat!("skiff/", env!("CARGO_PKG_VERSION")))
        };
        let client = match at.ca_certs.is_empty() {
            // The default fails on a machine without CA certificates, which a registry without TLS does not need.
            true => builder().build().or_else(|_| builder().tls_certs_only([]).build())?,
            false => builder().tls_backend_preconfigured(client_config(&at.ca_certs)?).build()?,
        };

        Ok(Repository {
            client,
            reach,
            base,
            repository: at.repository.clone(),
            credentials,
            authorization: Mutex::default(),
            actions: "pull",
            progress: Arc::default(),
        })
    }

    /// Requests push access as well.
    pub fn for_pushing(self) -> Repository {
        Repository { actions: "pull,push", ..self }
    }

    /// Whether credentials are used, so that the content may be private.
    pub fn has_password(&self) -> bool {
        self.credentials.is_some()
    }

    /// The credentials that it was given, if any.
    pub fn credentials(&self) -> &[Credentials] {
        self.credentials.as_slice()
    }

    /// The digest of a manifest by a HEAD request; none if the registry does not report it.
    pub async fn manifest_digest(&self, reference: &str, accepted: &[&str]) -> Option<Digest> {
        let url = self.url(&format!("manifests/{reference}"));
        let response = self.call(|| self.client.head(&url).header(ACCEPT, accepted.join(", "))).await.ok()?;
        Digest::parse(response.headers().get("docker-content-digest")?.to_str().ok()?).ok()
    }

    /// Authenticates if the registry requires it.
    pub async fn authenticate(&self) -> Result<(), RegistryError> {
        let response = self.send(self.client.get(format!("{}/", self.base))).await?;
        self.handle_challenge(&response).await
    }

    /// Fetches the raw manifest of a tag or digest, up to `bytes_max`.
    pub async fn manifest(
        &self,
        reference: &str,
        accepted: &[&str],
        bytes_max: usize,
    ) -> Result<Vec<u8>, RegistryError> {
        let url = self.url(&format!("manifests/{reference}"));
        let response =
            self.call(|| self.client.get(&url).header(ACCEPT, accepted.join(", ")).timeout(BODY_TIMEOUT)).await?;
        read(response, bytes_max, "a manifest").await
    }

    /// Requests a blob, from an offset if the registry supports ranges. The caller must limit how much it reads.
    pub async fn blob(&self, digest: &str, from: u64) -> Result<Response, RegistryError> {
        let get = || self.client.get(self.url(&format!("blobs/{digest}")));
        self.call(|| if from == 0 { get() } else { get().header(RANGE, format!("bytes={from}-")) }).await
    }

    /// Whether the repository has a blob.
    pub async fn has_blob(&self, digest: &str) -> Result<bool, RegistryError> {
        match self.call(|| self.client.head(self.url(&format!("blobs/{digest}")))).await {
            Ok(_) => Ok(true),
            // A HEAD response has no body with the reason, so the upload is attempted to get the real error.
            Err(RegistryError::Status(..)) => Ok(false),
            Err(fault) => Err(fault),
        }
    }

    /// Sends a blob of `length` bytes, in one part. `on_bytes` receives the size of each piece.
    pub async fn push_blob(
        &self,
        digest: &str,
        length: u64,
        file: std::fs::File,
        on_bytes: impl Fn(u64) + Send + Sync + 'static,
    ) -> Result<(), RegistryError> {
        let progress = self.progress.clone();
        let pieces = ReaderStream::with_capacity(tokio::fs::File::from_std(file), CHUNK_BYTES);
        let pieces = pieces.inspect_ok(move |piece| on_bytes(piece.len() as u64));
        let pieces = pieces.inspect_ok(move |_| progress.notify_one()).map_ok(Frame::data);
        let body = reqwest::Body::wrap(StreamBody::new(pieces));
        let started = self.call(|| self.client.post(self.url("blobs/uploads/")).header(CONTENT_LENGTH, 0)).await?;
        let part = self.client.patch(location(&started)?).header(CONTENT_TYPE, "application/octet-stream");
        let sent =
            self.send(self.authorize_upload(part.header(CONTENT_LENGTH, length).body(body), &started).await).await?;
        let sent = accepted(sent).await?;
        let mut end = location(&sent)?;
        end.query_pairs_mut().append_pair("digest", digest);
        let end = self.client.put(end).header(CONTENT_LENGTH, 0);
        accepted(self.send(self.authorize_upload(end, &sent).await).await?).await.map(drop)
    }

    /// Uploads a manifest under a tag or digest. Its blobs must already be uploaded.
    pub async fn push_manifest(&self, reference: &str, media_type: &str, text: &[u8]) -> Result<(), RegistryError> {
        let url = self.url(&format!("manifests/{reference}"));
        let put = || self.client.put(&url).header(CONTENT_TYPE, media_type).body(text.to_vec());
        self.call(put).await.map(drop)
    }

    /// Adds the authorization header only if the upload goes to the registry itself. Other locations (object stores)
    /// use signed URLs.
    async fn authorize_upload(&self, request: RequestBuilder, last: &Response) -> RequestBuilder {
        let is_here = location(last).is_ok_and(|to| to.origin() == self.base.origin());
        match self.authorization.lock().await.clone().filter(|_| is_here) {
            Some(authorization) => request.header(AUTHORIZATION, authorization),
            None => request,
        }
    }

    fn url(&self, path: &str) -> String {
        format!("{}/{}/{path}", self.base, self.repository)
    }

    /// Sends a request and follows redirects to permitted addresses. All requests go through here. Credentials are
    /// never forwarded to another origin.
    async fn send(&self, request: RequestBuilder) -> Result<Response, RegistryError> {
        let mut request = request.build()?;
        let forbidden = |url: &Url, reason| {
            RegistryError::ForbiddenRedirect(
                format!("{}://{}", url.scheme(), url.host_str().unwrap_or_default()),
                reason,
            )
        };
        for _ in 0..=REDIRECTS_MAX {
            if let Some(reason) = self.reach.block_reason(request.url()) {
                return Err(forbidden(request.url(), reason));
            }
            // A form carries a refresh token, which a redirect must not pass on.
            let is_form = request.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == FORM);
            if (is_form || request.headers().contains_key(AUTHORIZATION))
                && (self.base.scheme(), request.url().scheme()) == ("https", "http")
            {
                return Err(forbidden(request.url(), "the password would be sent without TLS"));
            }
            let again = request.try_clone();
            let response = unless_stalled(self.client.execute(request), &self.progress).await??;
            let is_redirect = response.status().is_redirection() && response.headers().contains_key(LOCATION);
            let Some(again) = again.filter(|_| is_redirect && !is_form) else { return Ok(response) };
            request = again;
            *request.url_mut() = location(&response)?;
            if request.url().origin() != response.url().origin() {
                request.headers_mut().remove(AUTHORIZATION);
            }
        }
        Err(forbidden(request.url(), "too many redirects"))
    }

    /// Sends an authenticated request, renewing an expired token and retrying when rate-limited.
    async fn call(&self, request: impl Fn() -> RequestBuilder) -> Result<Response, RegistryError> {
        let call = async || {
            let mut request = request();
            if let Some(authorization) = self.authorization.lock().await.clone() {
                request = request.header(AUTHORIZATION, authorization);
            }
            self.send(request).await
        };
        let mut response = call().await?;
        if response.status() == StatusCode::UNAUTHORIZED && response.headers().contains_key(WWW_AUTHENTICATE) {
            self.handle_challenge(&response).await?;
            response = call().await?;
        }
        for _ in 0..RETRIES_MAX {
            let Some(pause) = retry_after(&response) else { break };
            tokio::time::sleep(pause).await;
            response = call().await?;
        }
        accepted(response).await
    }

    async fn handle_challenge(&self, response: &Response) -> Result<(), RegistryError> {
        let challenges = response.headers().get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
        let challenges: Vec<&str> = challenges.collect();
        // A redirect target must not control where the credentials are sent.
        if challenges.is_empty() || response.url().origin() != self.base.origin() {
            return Ok(());
        }
        let bearer = challenges.iter().find_map(|text| Challenge::read(text));
        let authorization = match (bearer, &self.credentials) {
            (Some(challenge), _) => Some(self.token(&challenge).await?),
            (None, Some(credentials)) => Some(basic(credentials)?),
            (None, None) => None,
        };
        *self.authorization.lock().await = authorization;
        Ok(())
    }

    /// A token for this repository.
    async fn token(&self, challenge: &Challenge) -> Result<HeaderValue, RegistryError> {
        let malformed = |reason: String| RegistryError::Malformed("token server", reason);
        let mut url = Url::parse(&challenge.realm).map_err(|error| malformed(error.to_string()))?;
        let endpoint = url.clone();
        url.query_pairs_mut().append_pair("scope", &format!("repository:{}:{}", self.repository, self.actions));
        if !challenge.service.is_empty() {
            url.query_pairs_mut().append_pair("service", &challenge.service);
        }
        let request = match &self.credentials {
            Some(credentials) if credentials.username == IDENTITY_TOKEN => {
                let grant = [("grant_type", "refresh_token"), ("client_id", "skiff")];
                url.query_pairs_mut().extend_pairs(grant).append_pair("refresh_token", &credentials.password);
                let form = url.query().unwrap_or_default().to_owned();
                self.client.post(endpoint).header(CONTENT_TYPE, FORM).body(form)
            }
            Some(credentials) => self.client.get(url).header(AUTHORIZATION, basic(credentials)?),
            None => self.client.get(url),
        };
        let response = self.send(request.timeout(BODY_TIMEOUT)).await?;
        if !response.status().is_success() {
            return Err(status_error(response.status(), response).await);
        }
        let text = read(response, TOKEN_BYTES_MAX, "a token").await?;
        let body: serde_json::Value =
            serde_json::from_slice(&text).map_err(|error| RegistryError::Malformed("token", error.to_string()))?;
        let token = ["token", "access_token"].iter().find_map(|name| body[*name].as_str());
        let token = token.ok_or_else(|| RegistryError::Malformed("token", "the response contains no token".into()))?;
        secret(format!("Bearer {token}"))
    }
}

/// Waits for a response for as long as the request's body makes progress.
async fn unless_stalled<T>(response: impl Future<Output = T>, progress: &Notify) -> Result<T, RegistryError> {
    let stalled = async { while tokio::time::timeout(STALL_TIMEOUT, progress.notified()).await.is_ok() {} };
    tokio::select! {
        response = response => Ok(response),
        () = stalled => Err(RegistryError::Stalled),
    }
}

/// The pause before a rate-limited request is repeated; none if it should fail now.
fn retry_after(response: &Response) -> Option<Duration> {
    let seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    let seconds = match response.status() {
        StatusCode::TOO_MANY_REQUESTS => seconds.unwrap_or(1),
        StatusCode::SERVICE_UNAVAILABLE => seconds?,
        _ => return None,
    };
    Some(Duration::from_secs(seconds)).filter(|pause| *pause <= RETRY_AFTER_MAX)
}

async fn accepted(response: Response) -> Result<Response, RegistryError> {
    match response.status() {
        status if status.is_success() => Ok(response),
        status => Err(status_error(status, response).await),
    }
}

/// Resolves the `Location` header, which may be absolute or relative.
fn location(response: &Response) -> Result<Url, RegistryError> {
    let text_value = response.headers().get(LOCATION).and_then(|value| value.to_str().ok()).unwrap_or_default();
    response.url().join(text_value).map_err(|error| RegistryError::Malformed("Location", error.to_string()))
}

/// A bearer token challenge: `Bearer realm="https://auth.example/token",service="registry.example"`.
#[derive(Debug, PartialEq, Eq)]
struct Challenge {
    realm: String,
    service: String,
}

impl Challenge {
    fn read(text: &str) -> Option<Challenge> {
        let (scheme, rest) = text.trim().split_once(' ')?;
        if !scheme.eq_ignore_ascii_case("bearer") {
            return None;
        }
        let value = |name: &str| {
            let at = rest.find(&format!("{name}=\""))? + name.len() + 2;
            rest[at..].split('"').next().map(String::from)
        };
        Some(Challenge { realm: value("realm")?, service: value("service").unwrap_or_default() })
    }
}

fn basic(credentials: &Credentials) -> Result<HeaderValue, RegistryError> {
    use base64::Engine as _;
    let pair = format!("{}:{}", credentials.username, credentials.password);
    secret(format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(pair)))
}

/// A header value marked as sensitive, so that it is never logged.
fn secret(text: String) -> Result<HeaderValue, RegistryError> {
    let value = HeaderValue::from_str(&text);
    let mut value = value
        .map_err(|_| RegistryError::Malformed("token", "it contains characters that are invalid in a header".into()))?;
    value.set_sensitive(true);
    Ok(value)
}

async fn read(mut response: Response, limit: usize, what: &'static str) -> Result<Vec<u8>, RegistryError> {
    if response.content_length().is_some_and(|length| length > limit as u64) {
        return Err(RegistryError::TooLong(limit, what));
    }
    let mut all = Vec::new();
    while let Some(piece) = response.chunk().await? {
        if all.len() + piece.len() > limit {
            return Err(RegistryError::TooLong(limit, what));
        }
        all.extend_from_slice(&piece);
    }
    Ok(all)
}

/// Builds an error from the status and the start of the body.
async fn status_error(status: StatusCode, mut response: Response) -> RegistryError {
    let (mut text, deadline) = (Vec::new(), tokio::time::Instant::now() + BODY_TIMEOUT);
    while text.len() < ERROR_BYTES_MAX
        && let Ok(Ok(Some(piece))) = tokio::time::timeout_at(deadline, response.chunk()).await
    {
        text.extend_from_slice(&piece[..piece.len().min(ERROR_BYTES_MAX - text.len())]);
    }
    // The specified error format has a code and a human-readable message.
    let text_value: Option<String> = serde_json::from_slice::<serde_json::Value>(&text).ok().and_then(|envelope| {
        let errors = envelope["errors"].as_array()?.iter();
        let each = errors.map(|error| {
            format!("{}: {}", error["code"].as_str().unwrap_or_default(), error["message"].as_str().unwrap_or_default())
        });
        Some(each.collect::<Vec<_>>().join("; "))
    });
    let text_value = text_value.unwrap_or_else(|| String::from_utf8_lossy(&text).into_owned());
    // Removes control characters, because the message is printed to terminals.
    let mut text_value: String =
        text_value.trim().chars().map(|c| if c.is_control() { ' ' } else { c }).take(500).collect();
    if let Some(seconds) =
        response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse::<u32>().ok())
    {
        text_value += &format!(" (retry in {seconds} s)");
    }
    RegistryError::Status(status, text_value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenges() {
        let check = |text: &str, expect: Option<(&str, &str)>| {
            let found = Challenge::read(text);
            let found = found.as_ref().map(|c| (c.realm.as_str(), c.service.as_str()));
            assert_eq!(found, expect, "{text}");
        };
        let full =
            r#"Bearer realm="https://auth.example/token",service="registry.example",scope="repository:a/b:pull""#;
        check(full, Some(("https://auth.example/token", "registry.example")));
        check(r#"bearer service="s", realm="r""#, Some(("r", "s")));
        check(r#"Bearer realm="r"#, Some(("r", "")));
        check(r#"Basic realm="r""#, None);
        check("Bearer", None);
        check(r#"Bearer service="s""#, None);
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_times_out_only_without_progress() {
        let progress = Notify::new();
        let upload = async |pause: Duration| {
            for _ in 0..10 {
                tokio::time::sleep(pause).await;
                progress.notify_one();
            }
        };
        assert!(unless_stalled(upload(STALL_TIMEOUT / 2), &progress).await.is_ok());
        assert!(matches!(unless_stalled(upload(STALL_TIMEOUT * 3), &progress).await, Err(RegistryError::Stalled)));
    }
}
