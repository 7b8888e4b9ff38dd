//! The client's side of the OCI distribution protocol. Whatever a registry sends has a bound before it is read: manifests, tokens and
//! errors come from whoever runs the registry, who may be anybody.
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
use super::reach::Reach;
use super::tls::trusting;
use crate::error::Error;

/// Bytes of an error's text; more is cut off.
const ERROR_BYTES_MAX: usize = 16 << 10;
/// Bytes of a token and what surrounds it.
const TOKEN_BYTES_MAX: usize = 256 << 10;
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// How long a request may wait for its response without any upload progress.
const SILENT_MAX: Duration = Duration::from_secs(60);
/// How long it may take over a manifest, a token or an error, byte by byte.
const TEXT_MAX: Duration = Duration::from_secs(120);
const FORM: &str = "application/x-www-form-urlencoded";
const REDIRECTS_MAX: usize = 10;
/// Retries of a request that was rate-limited, and the longest `Retry-After` that is waited for.
const RETRIES_MAX: usize = 3;
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);
/// Bytes of a blob that are read and sent at once.
const PIECE_BYTES: usize = 64 << 10;

/// Why a registry did not give something.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    #[error("asking the registry failed")]
    Transport(#[source] reqwest::Error),
    #[error("the registry has not responded for {} s; check the network, and try again", SILENT_MAX.as_secs())]
    Stalled,
    /// What it said, with the status that it said it by.
    #[error("the registry answers {0}: {1}")]
    Refused(StatusCode, String),
    #[error("the registry sends more than {0} bytes of {1}")]
    TooLong(usize, &'static str),
    #[error("the registry's {0} cannot be read: {1}")]
    Malformed(&'static str, String),
    #[error("the registry sends {0} bytes of a blob that has {1} by its manifest; push the image again")]
    Length(String, u64),
    #[error("a blob breaks off or stalls again and again, after {0} of {1} bytes; check the network, and try again")]
    Broken(u64, u64),
    #[error("the registry leads to {0}, which is not asked: {1}")]
    Misled(String, &'static str),
    #[error("its manifest names {0}")]
    Unfit(String),
    #[error("the registry has no variant for linux/{0}; build the image for that platform too")]
    NoVariant(&'static str),
    #[error("an authority that was named for the registry cannot be used")]
    Authority(#[from] rustls::Error),
    /// What it sent was not taken.
    #[error(transparent)]
    Store(#[from] Error),
}

impl From<reqwest::Error> for Fault {
    fn from(mut error: reqwest::Error) -> Fault {
        // A store of objects has its signature there, which is as good as a password.
        if let Some(url) = error.url_mut() {
            url.set_query(None);
        }
        Fault::Transport(error)
    }
}

impl Fault {
    /// Whether it means that there is no such image.
    pub fn is_not_found(&self) -> bool {
        let Fault::Refused(status, text) = self else { return matches!(self, Fault::NoVariant(_)) };
        let text = text.to_ascii_lowercase();
        *status == StatusCode::NOT_FOUND || ["not found", "not_found", "unknown"].iter().any(|word| text.contains(word))
    }
}

/// One repository of a registry, and how to sign in there.
pub struct Repository {
    client: reqwest::Client,
    reach: Reach,
    /// `https://registry.example/v2`
    base: Url,
    repository: String,
    credentials: Option<Credentials>,
    authorization: Mutex<Option<HeaderValue>>,
    /// What tokens are asked for: `pull` or `pull,push`.
    actions: &'static str,
    /// Notified for each piece of a blob that is sent.
    progress: Arc<Notify>,
}

impl Repository {
    pub fn new(at: &Endpoint, credentials: Option<Credentials>) -> Result<Repository, Fault> {
        // Another provider may be installed already; any will do.
        let _ = rustls::crypto::ring::default_provider().install_default();
        // Where the registry of that name is.
        let host = if at.host == "docker.io" { "index.docker.io" } else { &at.host };
        let base = Url::parse(&format!("{}://{host}/v2", if at.plain { "http" } else { "https" }));
        let base = base.map_err(|error| Fault::Malformed("name", error.to_string()))?;
        let reach = Reach::of(&base);
        let mut client = reqwest::Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .dns_resolver(reach.clone())
            .connect_timeout(CONNECT_MAX)
            .user_agent(concat!("skiff/", env!("CARGO_PKG_VERSION")));
        if !at.authorities.is_empty() {
            client = client.tls_backend_preconfigured(trusting(&at.authorities)?);
        }
        let (client, repository, authorization) = (client.build()?, at.repository.clone(), Mutex::default());
        Ok(Repository {
            client,
            reach,
            base,
            repository,
            credentials,
            authorization,
            actions: "pull",
            progress: Arc::default(),
        })
    }

    /// The same, to be written to.
    pub fn for_pushing(self) -> Repository {
        Repository { actions: "pull,push", ..self }
    }

    /// Whether what it gives may be for somebody's eyes only.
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
        let response = self.ask(|| self.client.head(&url).header(ACCEPT, accepted.join(", "))).await.ok()?;
        Digest::parse(response.headers().get("docker-content-digest")?.to_str().ok()?).ok()
    }

    /// Signs in, where the registry wants that.
    pub async fn sign_in(&self) -> Result<(), Fault> {
        let response = self.send(self.client.get(format!("{}/", self.base))).await?;
        self.answer_challenge(&response).await
    }

    /// The manifest of a tag or digest, of at most `bytes_max`, as it is.
    pub async fn manifest(&self, reference: &str, accepted: &[&str], bytes_max: usize) -> Result<Vec<u8>, Fault> {
        let url = self.url(&format!("manifests/{reference}"));
        let response = self.ask(|| self.client.get(&url).header(ACCEPT, accepted.join(", ")).timeout(TEXT_MAX)).await?;
        read(response, bytes_max, "a manifest").await
    }

    /// A blob, from a byte on if the registry can do that. How much of it is taken is for the caller to say.
    pub async fn blob(&self, digest: &str, from: u64) -> Result<Response, Fault> {
        let get = || self.client.get(self.url(&format!("blobs/{digest}")));
        self.ask(|| if from == 0 { get() } else { get().header(RANGE, format!("bytes={from}-")) }).await
    }

    /// Whether the repository has a blob.
    pub async fn has_blob(&self, digest: &str) -> Result<bool, Fault> {
        match self.ask(|| self.client.head(self.url(&format!("blobs/{digest}")))).await {
            Ok(_) => Ok(true),
            // Why it refuses, it says in a body, which this answer has not: so it is asked again by sending the blob.
            Err(Fault::Refused(..)) => Ok(false),
            Err(fault) => Err(fault),
        }
    }

    /// Sends a blob of `length` bytes, in one part.
    pub async fn push_blob(&self, digest: &str, length: u64, file: std::fs::File) -> Result<(), Fault> {
        let progress = self.progress.clone();
        let pieces = ReaderStream::with_capacity(tokio::fs::File::from_std(file), PIECE_BYTES);
        let pieces = pieces.inspect_ok(move |_| progress.notify_one()).map_ok(Frame::data);
        let body = reqwest::Body::wrap(StreamBody::new(pieces));
        let begun = self.ask(|| self.client.post(self.url("blobs/uploads/")).header(CONTENT_LENGTH, 0)).await?;
        let part = self.client.patch(place(&begun)?).header(CONTENT_TYPE, "application/octet-stream");
        let sent = self.send(self.signed(part.header(CONTENT_LENGTH, length).body(body), &begun).await).await?;
        let sent = accepted(sent).await?;
        let mut end = place(&sent)?;
        end.query_pairs_mut().append_pair("digest", digest);
        let end = self.client.put(end).header(CONTENT_LENGTH, 0);
        accepted(self.send(self.signed(end, &sent).await).await?).await.map(drop)
    }

    /// Lets a tag or digest stand for a manifest whose blobs are there.
    pub async fn push_manifest(&self, reference: &str, media_type: &str, text: &[u8]) -> Result<(), Fault> {
        let url = self.url(&format!("manifests/{reference}"));
        let put = || self.client.put(&url).header(CONTENT_TYPE, media_type).body(text.to_vec());
        self.ask(put).await.map(drop)
    }

    /// With what one has signed in by, as long as it goes to the registry itself: a place elsewhere (a store of objects) has its own signature.
    async fn signed(&self, request: RequestBuilder, last: &Response) -> RequestBuilder {
        let is_here = place(last).is_ok_and(|to| to.origin() == self.base.origin());
        match self.authorization.lock().await.clone().filter(|_| is_here) {
            Some(authorization) => request.header(AUTHORIZATION, authorization),
            None => request,
        }
    }

    fn url(&self, path: &str) -> String {
        format!("{}/{}/{path}", self.base, self.repository)
    }

    /// Every request goes through here, and on to where it is redirected, within the registry's reach. Passwords and tokens stay with whom they were for.
    async fn send(&self, request: RequestBuilder) -> Result<Response, Fault> {
        let mut request = request.build()?;
        let misled =
            |url: &Url, why| Fault::Misled(format!("{}://{}", url.scheme(), url.host_str().unwrap_or_default()), why);
        for _ in 0..=REDIRECTS_MAX {
            if let Some(why) = self.reach.refusal(request.url()) {
                return Err(misled(request.url(), why));
            }
            // A form carries a refresh token, which a redirect must not pass on.
            let is_form = request.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == FORM);
            if (is_form || request.headers().contains_key(AUTHORIZATION))
                && (self.base.scheme(), request.url().scheme()) == ("https", "http")
            {
                return Err(misled(request.url(), "the password would go there without TLS"));
            }
            let again = request.try_clone();
            let response = unless_stalled(self.client.execute(request), &self.progress).await??;
            let leads_on = response.status().is_redirection() && response.headers().contains_key(LOCATION);
            let Some(again) = again.filter(|_| leads_on && !is_form) else { return Ok(response) };
            request = again;
            *request.url_mut() = place(&response)?;
            if request.url().origin() != response.url().origin() {
                request.headers_mut().remove(AUTHORIZATION);
            }
        }
        Err(misled(request.url(), "there have been too many redirects"))
    }

    /// Asks something of the registry; signs in again where a token has ended.
    async fn ask(&self, request: impl Fn() -> RequestBuilder) -> Result<Response, Fault> {
        let ask = async || {
            let mut request = request();
            if let Some(authorization) = self.authorization.lock().await.clone() {
                request = request.header(AUTHORIZATION, authorization);
            }
            self.send(request).await
        };
        let mut response = ask().await?;
        if response.status() == StatusCode::UNAUTHORIZED && response.headers().contains_key(WWW_AUTHENTICATE) {
            self.answer_challenge(&response).await?;
            response = ask().await?;
        }
        for _ in 0..RETRIES_MAX {
            let Some(pause) = retry_after(&response) else { break };
            tokio::time::sleep(pause).await;
            response = ask().await?;
        }
        accepted(response).await
    }

    async fn answer_challenge(&self, response: &Response) -> Result<(), Fault> {
        let challenges = response.headers().get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
        let challenges: Vec<&str> = challenges.collect();
        // Whom the registry only leads to has no say in where its password goes.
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
    async fn token(&self, challenge: &Challenge) -> Result<HeaderValue, Fault> {
        let malformed = |why: String| Fault::Malformed("token server", why);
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
        let response = self.send(request.timeout(TEXT_MAX)).await?;
        if !response.status().is_success() {
            return Err(refusal(response.status(), response).await);
        }
        let text = read(response, TOKEN_BYTES_MAX, "a token").await?;
        let answer: serde_json::Value =
            serde_json::from_slice(&text).map_err(|error| Fault::Malformed("token", error.to_string()))?;
        let token = ["token", "access_token"].iter().find_map(|name| answer[*name].as_str());
        let token = token.ok_or_else(|| Fault::Malformed("token", "there is none in it".into()))?;
        secret(format!("Bearer {token}"))
    }
}

/// Waits for a response for as long as the request's body makes progress.
async fn unless_stalled<T>(response: impl Future<Output = T>, progress: &Notify) -> Result<T, Fault> {
    let stalled = async { while tokio::time::timeout(SILENT_MAX, progress.notified()).await.is_ok() {} };
    tokio::select! {
        response = response => Ok(response),
        () = stalled => Err(Fault::Stalled),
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

async fn accepted(response: Response) -> Result<Response, Fault> {
    match response.status() {
        status if status.is_success() => Ok(response),
        status => Err(refusal(status, response).await),
    }
}

/// Where an upload or a request goes on: registries say it in full, or from their own root.
fn place(response: &Response) -> Result<Url, Fault> {
    let said = response.headers().get(LOCATION).and_then(|value| value.to_str().ok()).unwrap_or_default();
    response.url().join(said).map_err(|error| Fault::Malformed("Location", error.to_string()))
}

/// Where a token is to be had: `Bearer realm="https://auth.example/token",service="registry.example"`.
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

fn basic(credentials: &Credentials) -> Result<HeaderValue, Fault> {
    use base64::Engine as _;
    let pair = format!("{}:{}", credentials.username, credentials.password);
    secret(format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(pair)))
}

/// A header that shows in no log.
fn secret(text: String) -> Result<HeaderValue, Fault> {
    let value = HeaderValue::from_str(&text);
    let mut value = value.map_err(|_| Fault::Malformed("token", "it has characters that no header may have".into()))?;
    value.set_sensitive(true);
    Ok(value)
}

async fn read(mut response: Response, most: usize, what: &'static str) -> Result<Vec<u8>, Fault> {
    if response.content_length().is_some_and(|length| length > most as u64) {
        return Err(Fault::TooLong(most, what));
    }
    let mut all = Vec::new();
    while let Some(piece) = response.chunk().await? {
        if all.len() + piece.len() > most {
            return Err(Fault::TooLong(most, what));
        }
        all.extend_from_slice(&piece);
    }
    Ok(all)
}

/// The beginning of what it says.
async fn refusal(status: StatusCode, mut response: Response) -> Fault {
    let (mut text, deadline) = (Vec::new(), tokio::time::Instant::now() + TEXT_MAX);
    while text.len() < ERROR_BYTES_MAX
        && let Ok(Ok(Some(piece))) = tokio::time::timeout_at(deadline, response.chunk()).await
    {
        text.extend_from_slice(&piece[..piece.len().min(ERROR_BYTES_MAX - text.len())]);
    }
    // The specification's form names a code and says a word for people.
    let said: Option<String> = serde_json::from_slice::<serde_json::Value>(&text).ok().and_then(|envelope| {
        let errors = envelope["errors"].as_array()?.iter();
        let each = errors.map(|error| {
            format!("{}: {}", error["code"].as_str().unwrap_or_default(), error["message"].as_str().unwrap_or_default())
        });
        Some(each.collect::<Vec<_>>().join("; "))
    });
    let said = said.unwrap_or_else(|| String::from_utf8_lossy(&text).into_owned());
    // It is shown on terminals, which obey what is no text.
    let mut said: String = said.trim().chars().map(|c| if c.is_control() { ' ' } else { c }).take(500).collect();
    if let Some(seconds) =
        response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse::<u32>().ok())
    {
        said += &format!(" (it may be asked again in {seconds} s)");
    }
    Fault::Refused(status, said)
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
        assert!(unless_stalled(upload(SILENT_MAX / 2), &progress).await.is_ok());
        assert!(matches!(unless_stalled(upload(SILENT_MAX * 3), &progress).await, Err(Fault::Stalled)));
    }
}
