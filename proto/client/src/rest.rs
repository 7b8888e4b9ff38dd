//! HTTPS client of the Kubernetes API for CLI commands, with streaming (logs, watches) and WebSocket upgrades.

use crate::addresses::{self, ClusterAddresses};
use crate::grpc::TlsStream;
use crate::known_servers::KnownServers;
use crate::kubeconfig::files::{self, ConfigFile, Selected};
use crate::kubeconfig::server::{self, Server};
use crate::kubeconfig::user;
use anyhow::Context as _;
use base64::Engine as _;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body, Incoming};
use rustls::pki_types::ServerName;
use skiff_identity::{CertPair, ReloadableCert};
use skiff_json::{Value, json};
use skiff_proto::fleet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::{handshake::client::generate_key, protocol::Role};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A command does not wait longer than this for the list of servers.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

/// Default directory of the cluster that `skiff up` starts.
pub const LOCAL_CLUSTER_DIR: &str = "/var/lib/skiff/local";

/// The context of that cluster in a user's kubeconfig.
pub const LOCAL_CONTEXT: &str = "skiff-local";

/// A WebSocket connection to the API server.
pub type Socket = WebSocketStream<hyper_util::rt::TokioIo<hyper::upgrade::Upgraded>>;

fn base64_of(text: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(text)
}

/// Builds a kubeconfig (JSON, which is valid YAML) for one server and one client certificate.
pub fn kubeconfig(server: &str, ca: &str, identity: &CertPair) -> String {
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "skiff",
        "clusters": [{"name": "skiff", "cluster": {"server": server, "certificate-authority-data": base64_of(ca)}}],
        "users": [{"name": "admin", "user": {
            "client-certificate-data": base64_of(&identity.certificate), "client-key-data": base64_of(&identity.key)}}],
        "contexts": [{"name": "skiff", "context": {"cluster": "skiff", "user": "admin", "namespace": "default"}}],
    });
    let mut text = skiff_json::to_string_pretty(&config).unwrap_or_default();
    text.push('\n');
    text
}

/// The kubeconfig and context to load.
#[derive(Clone, Debug, Default)]
pub struct ConfigSource {
    /// Defaults to the files in `KUBECONFIG`, or else to the kubeconfig of the local cluster, this host's server or the
    /// user, in that order.
    pub file: Option<PathBuf>,
    /// Used if none of those exists.
    pub fallback: Option<PathBuf>,
    /// Defaults to the current context.
    pub context: Option<String>,
    /// Fail instead of running an exec plugin, which may prompt for a login.
    pub no_plugins: bool,
    /// Remember the cluster's servers, and use another one if the kubeconfig's does not respond.
    pub failover: bool,
}

impl ConfigSource {
    fn files(&self) -> anyhow::Result<Vec<ConfigFile>> {
        if let Some(file) = &self.file {
            return Ok(vec![ConfigFile::read(file)?]);
        }
        if let Some(list) = std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty()) {
            return files::read_list(&list);
        }
        let has_context = |path: &Path| {
            let has_context = |name: &String| ConfigFile::read(path).is_ok_and(|file| file.has_context(name));
            self.context.as_ref().is_none_or(has_context)
        };
        let local_paths =
            [Path::new(LOCAL_CLUSTER_DIR).join("kubeconfig"), "/var/lib/skiff/server/admin.kubeconfig".into()];
        let user_config = PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".kube/config");

        // A path that only root can access is chosen if the user has no kubeconfig, so that the error names it.
        let inaccessible =
            local_paths.iter().rfind(|path| path.try_exists().is_err() && !user_config.exists()).cloned();
        let mut local_paths = local_paths.into_iter().filter(|path| path.exists());
        // Any other context may refer to a different cluster from the one that the user has just started.
        let is_merged =
            || ConfigFile::read(&user_config).is_ok_and(|file| file.current_context() == Some(LOCAL_CONTEXT));
        let is_replaced = |path: &Path| std::fs::File::open(path).is_err() && is_merged();
        let path = local_paths.find(|path| !user_config.exists() || (has_context(path) && !is_replaced(path)));
        let fallback = self.fallback.clone().filter(|path| path.exists() && !user_config.exists());
        Ok(vec![ConfigFile::read(&path.or(fallback).or(inaccessible).unwrap_or(user_config))?])
    }
}

/// An API server address and credentials. Each request opens a connection, since CLI commands send few.
#[derive(Clone)]
pub struct Api {
    server: Server,
    /// `None` for a client of exactly one server.
    known_servers: Option<Arc<KnownServers>>,
    tls: Arc<rustls::ClientConfig>,
    /// The bearer token.
    token: Option<String>,
    /// The `Impersonate-*` headers.
    impersonation: Vec<(String, String)>,
    certificate: Option<String>,
    /// The cluster's CA, PEM; empty if the kubeconfig has none.
    pub ca: String,
    pub namespace: String,
}

impl Api {
    /// Reads a kubeconfig's current context.
    pub fn from_kubeconfig(path: &Path) -> anyhow::Result<Api> {
        Api::load(&ConfigSource { file: Some(path.to_owned()), ..ConfigSource::default() })
    }

    /// Parses kubeconfig text. `path` is for relative file names and error messages.
    pub fn from_text(text: &str, path: &Path) -> anyhow::Result<Api> {
        Api::new(files::select(&[ConfigFile::parse(text, path)?], None)?)
    }

    /// Loads the default kubeconfig of [`ConfigSource`].
    pub fn from_environment() -> anyhow::Result<Api> {
        Api::load(&ConfigSource::default())
    }

    /// Loads a context, running its exec plugin if it has one.
    pub fn load(source: &ConfigSource) -> anyhow::Result<Api> {
        let selected = files::select(&source.files()?, source.context.as_deref())?;
        anyhow::ensure!(!source.no_plugins || selected.user.value["exec"].is_null(), "the user has an exec plugin");

        let mut api = Api::new(selected)?;
        if source.failover
            && api.server.prefix.is_empty()
            && let Ok(ca_hash) = skiff_identity::hash(&api.ca)
        {
            api.known_servers = Some(Arc::new(KnownServers::load(api.server.clone(), &ca_hash)));
        }
        Ok(api)
    }

    fn new(Selected { context, cluster, user }: Selected) -> anyhow::Result<Api> {
        let server = Server::of(&cluster)?;
        let ca = cluster.pem("certificate-authority")?;

        // As in kubectl, credentials are never sent without TLS.
        let credentials = if server.is_plain { Default::default() } else { user::credentials(&user, &cluster)? };
        let user::Credentials { token, certificate } = credentials;
        let identity = certificate.clone().map(ReloadableCert::new).transpose();
        let identity = identity.map_err(|error| user.error("client-certificate and client-key", error))?;

        Ok(Api {
            server,
            known_servers: None,
            tls: Arc::new(server::tls(&cluster, ca.as_deref(), identity.as_ref())?),
            token,
            impersonation: impersonation_headers(&user.value),
            certificate: certificate.map(|pair| pair.certificate),
            ca: ca.unwrap_or_default(),
            namespace: context.text("namespace").unwrap_or_else(|| "default".into()),
        })
    }

    /// A gRPC channel to the same server, with the same certificate.
    pub fn grpc(&self) -> anyhow::Result<tonic::transport::Channel> {
        let is_direct = !self.server.is_plain && self.server.prefix.is_empty();
        anyhow::ensure!(is_direct, "this command needs a kubeconfig with the https:// address of a Skiff server");
        let api = self.clone();
        Ok(crate::grpc::with_dialer((*self.tls).clone(), crate::grpc::SLOW_KEEPALIVE, move |tls| {
            let api = api.clone();
            async move { api.dial(tls, skiff_identity::server_name()).await }
        }))
    }

    /// Uploads an image archive (`docker save` or OCI) to the cluster. Returns one record per image name, at least one.
    pub async fn put_image(&self, archive: &Path) -> anyhow::Result<Vec<fleet::ImageRecord>> {
        self.put_image_with_progress(archive, |_| {}).await
    }

    /// Like [`Api::put_image`]. `on_bytes` receives the size of each chunk that is sent.
    pub async fn put_image_with_progress(
        &self,
        archive: &Path,
        on_bytes: impl Fn(u64) + Send + 'static,
    ) -> anyhow::Result<Vec<fleet::ImageRecord>> {
        use tokio::io::AsyncReadExt as _;
        let mut file = tokio::fs::File::open(archive)
            .await
            .with_context(|| format!("opening the archive {}", archive.display()))?;

        let (sender, chunks) = tokio::sync::mpsc::channel(4);
        let reader = tokio::spawn(async move {
            loop {
                let mut data = vec![0; 1 << 20];
                let count = file.read(&mut data).await?;
                data.truncate(count);
                let chunk = fleet::ImageChunk { data: data.into() };
                if count == 0 || sender.send(chunk).await.is_err() {
                    return Ok::<_, std::io::Error>(());
                }
            }
        });

        let response = self.put_chunks(chunks, on_bytes).await;
        reader.await?.with_context(|| format!("reading the archive {}", archive.display()))?;
        response
    }

    /// Uploads an image archive from a stream of chunks. `on_bytes` receives the size of each.
    pub async fn put_chunks(
        &self,
        chunks: tokio::sync::mpsc::Receiver<fleet::ImageChunk>,
        on_bytes: impl Fn(u64) + Send + 'static,
    ) -> anyhow::Result<Vec<fleet::ImageRecord>> {
        let stream = tokio_stream::wrappers::ReceiverStream::new(chunks);
        let stream = futures_util::StreamExt::inspect(stream, move |chunk| on_bytes(chunk.data.len() as u64));
        let response = crate::grpc::client(self.grpc()?).put_image(stream).await;
        Ok(response.map_err(|status| crate::grpc::status_to_error(self.host(), &status))?.into_inner().images)
    }

    /// Has a server pull an image from its registry and store it for the cluster. `docker_config` may be empty.
    pub async fn pull_image(
        &self,
        reference: &str,
        docker_config: Vec<u8>,
        mut on_progress: impl FnMut(&fleet::PullProgress),
    ) -> anyhow::Result<fleet::ImageRecord> {
        let request = fleet::PullRequest { reference: reference.to_owned(), docker_config: docker_config.into() };
        let response = crate::grpc::client(self.grpc()?).pull_image(request).await;
        let to_error = |status| crate::grpc::status_to_error(self.host(), &status);
        let mut updates = response.map_err(to_error)?.into_inner();

        loop {
            let progress = updates
                .message()
                .await
                .map_err(to_error)?
                .context("the server closed the stream before the pull finished")?;
            on_progress(&progress);
            if let Some(image) = progress.image {
                return Ok(image);
            }
        }
    }

    /// Lists the images stored in the cluster.
    pub async fn images(&self) -> anyhow::Result<Vec<fleet::ImageRecord>> {
        let response = crate::grpc::client(self.grpc()?).images(fleet::ImageRequest::default()).await;
        Ok(response.map_err(|status| crate::grpc::status_to_error(self.host(), &status))?.into_inner().images)
    }

    /// Removes an image name from the cluster.
    pub async fn remove_image(&self, reference: &str) -> anyhow::Result<fleet::ImageRecord> {
        let request = fleet::ImageRequest { reference: reference.to_owned(), ..Default::default() };
        let response = crate::grpc::client(self.grpc()?).remove_image(request).await;
        Ok(response.map_err(|status| crate::grpc::status_to_error(self.host(), &status))?.into_inner())
    }

    /// Lists the cluster's servers.
    pub async fn members(&self) -> anyhow::Result<Vec<fleet::Member>> {
        let response = crate::grpc::client(self.grpc()?).members(fleet::MembersRequest {}).await;
        Ok(response.map_err(|status| crate::grpc::status_to_error(self.host(), &status))?.into_inner().members)
    }

    /// Removes a server from the cluster and returns the remaining members.
    pub async fn remove_member(&self, name: &str) -> anyhow::Result<Vec<fleet::Member>> {
        let request = fleet::MemberName { name: name.to_owned() };
        let response = crate::grpc::client(self.grpc()?).remove_member(request).await;
        Ok(response.map_err(|status| crate::grpc::status_to_error(self.host(), &status))?.into_inner().members)
    }

    /// Runs a CA rotation step (none if `step` is empty) and returns the rotation status.
    pub async fn rotation(&self, step: &str) -> anyhow::Result<fleet::Rotation> {
        let request = fleet::RotationStep { step: step.to_owned() };
        let response = crate::grpc::client(self.grpc()?).rotate_authority(request).await;
        Ok(response.map_err(|status| crate::grpc::status_to_error(self.host(), &status))?.into_inner())
    }

    /// Returns the client certificate chain as PEM, or `None` with token authentication.
    pub fn certificate(&self) -> Option<&str> {
        self.certificate.as_deref()
    }

    /// Opens a persistent connection for sequential requests.
    pub async fn open_connection(&self) -> anyhow::Result<ApiConnection> {
        Ok(ApiConnection { api: self.clone(), sender: self.connect().await? })
    }

    async fn connect<B>(&self) -> anyhow::Result<hyper::client::conn::http1::SendRequest<B>>
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let context = || format!("connecting to the API at {}", self.host());
        if self.server.is_plain {
            return handshake(self.server.dial().await.with_context(context)?).await;
        }

        let stream = self.dial(self.tls.clone(), self.server.tls_name()?).await;
        let is_tls_error = stream.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::InvalidData);
        let hint =
            if is_tls_error && self.ca.is_empty() { " (the kubeconfig has no certificate-authority)" } else { "" };
        handshake(stream.with_context(|| context() + hint)?).await
    }

    /// Opens a TLS connection. The first one to a Skiff server also updates the known servers.
    async fn dial(&self, tls: Arc<rustls::ClientConfig>, name: ServerName<'static>) -> std::io::Result<TlsStream> {
        let Some(servers) = &self.known_servers else {
            return tokio_rustls::TlsConnector::from(tls).connect(name, self.server.dial().await?).await;
        };
        let stream = servers.connect(tls, name.clone()).await?;

        let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let group = certificate.and_then(|der| skiff_identity::organization(der));
        if group.as_deref() == Some("system:skiff-servers") && servers.begin_refresh() {
            let refreshed = tokio::time::timeout(REFRESH_TIMEOUT, Box::pin(self.refresh(servers, name))).await;
            if let Err(error) = refreshed.map_err(anyhow::Error::from).flatten() {
                tracing::debug!("cannot update the list of the cluster's servers: {error:#}");
            }
        }
        Ok(stream)
    }

    async fn refresh(&self, servers: &KnownServers, name: ServerName<'static>) -> anyhow::Result<()> {
        let request = self.request("GET", addresses::PATH, "application/json").body(Full::new(Bytes::new()))?;
        let mut sender = handshake(servers.connect(self.tls.clone(), name).await?).await?;
        let cluster = response_value(sender.send_request(request).await?).await?;
        Ok(servers.remember(&skiff_json::from_value(cluster)?)?)
    }

    /// Returns the servers' addresses and the virtual IP. Older servers report neither.
    pub async fn addresses(&self) -> anyhow::Result<ClusterAddresses> {
        match self.get(addresses::PATH).await {
            Err(error) if matches!(error.downcast_ref(), Some(ApiError { code: 403 | 404, .. })) => {
                Ok(ClusterAddresses::default())
            }
            response => Ok(skiff_json::from_value(response?)?),
        }
    }

    /// `host:port` of the server that responded last, which differs from [`Api::host`] after a failover.
    pub fn current_host(&self) -> String {
        self.known_servers.as_ref().map_or_else(|| self.host().to_owned(), |servers| servers.current())
    }

    /// Returns a client with the same credentials for one server of the cluster, without failover.
    pub fn at(&self, host: String) -> Api {
        let mut api = self.clone();
        api.server.host = host;
        api.known_servers = None;
        api
    }

    /// `host:port` of the server.
    pub fn host(&self) -> &str {
        &self.server.host
    }

    fn request(&self, method: &str, path: &str, accept: &str) -> http::request::Builder {
        let request = http::Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.server.prefix))
            .header("host", self.host())
            .header("accept", accept)
            .header("user-agent", concat!("skiff/", env!("CARGO_PKG_VERSION")));
        let request = self.impersonation.iter().fold(request, |request, (name, value)| request.header(name, value));
        match &self.token {
            Some(token) => request.header("authorization", format!("Bearer {token}")),
            None => request,
        }
    }

    /// Sends a request and returns the raw response.
    pub async fn send(
        &self,
        method: &str,
        path: &str,
        content_type: &str,
        body: Bytes,
    ) -> anyhow::Result<http::Response<Incoming>> {
        let mut request = self.request(method, path, "application/json");
        if !body.is_empty() {
            request = request.header("content-type", content_type);
        }
        let request = request.body(Full::new(body))?;
        Ok(self.connect().await?.send_request(request).await?)
    }

    /// Posts a streamed body and returns the raw response.
    pub async fn upload<B>(&self, path: &str, body: B) -> anyhow::Result<http::Response<Incoming>>
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let request = self.request("POST", path, "application/json").body(body)?;
        Ok(self.connect().await?.send_request(request).await?)
    }

    /// Streams a response body of media type `accept`. A failure Status becomes an error.
    pub async fn stream(&self, path: &str, accept: &str) -> anyhow::Result<Incoming> {
        let request = self.request("GET", path, accept).body(Full::new(Bytes::new()))?;
        let response = self.connect().await?.send_request(request).await?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }
        Err(response_error(response).await?)
    }

    /// Gets a JSON document of media type `accept`.
    pub async fn get_as(&self, path: &str, accept: &str) -> anyhow::Result<Value> {
        let bytes = self.stream(path, accept).await?.collect().await?.to_bytes();
        skiff_json::from_slice(&bytes).with_context(|| format!("the response to GET {path} is not JSON"))
    }

    /// Opens a WebSocket with subprotocol `protocol`.
    pub async fn websocket(&self, path: &str, protocol: &str) -> anyhow::Result<Socket> {
        let request = self
            .request("GET", path, "*/*")
            .header("connection", "Upgrade")
            .header("upgrade", "websocket")
            .header("sec-websocket-version", "13")
            .header("sec-websocket-key", generate_key())
            .header("sec-websocket-protocol", protocol)
            .body(Full::new(Bytes::new()))?;

        let response = self.connect().await?.send_request(request).await?;
        if response.status() != http::StatusCode::SWITCHING_PROTOCOLS {
            return Err(response_error(response).await?);
        }

        let upgraded = hyper::upgrade::on(response).await.context("upgrading the connection to a WebSocket")?;
        Ok(WebSocketStream::from_raw_socket(hyper_util::rt::TokioIo::new(upgraded), Role::Client, None).await)
    }

    /// Sends a request and parses the response. A failure Status becomes an error.
    pub async fn call(&self, method: &str, path: &str, content_type: &str, body: Bytes) -> anyhow::Result<Value> {
        response_value(self.send(method, path, content_type, body).await?).await
    }

    pub async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.call("GET", path, "", Bytes::new()).await
    }
    pub async fn post(&self, path: &str, body: &Value) -> anyhow::Result<Value> {
        self.call("POST", path, "application/json", body.to_string().into()).await
    }
    pub async fn put(&self, path: &str, body: &Value) -> anyhow::Result<Value> {
        self.call("PUT", path, "application/json", body.to_string().into()).await
    }
    pub async fn delete(&self, path: &str, body: &Value) -> anyhow::Result<Value> {
        self.call("DELETE", path, "application/json", body.to_string().into()).await
    }
    pub async fn patch(&self, path: &str, content_type: &str, body: &Value) -> anyhow::Result<Value> {
        self.call("PATCH", path, content_type, body.to_string().into()).await
    }
}

async fn handshake<B>(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> anyhow::Result<hyper::client::conn::http1::SendRequest<B>>
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    let (sender, connection) = hyper::client::conn::http1::handshake(hyper_util::rt::TokioIo::new(stream)).await?;
    tokio::spawn(async move {
        let _ = connection.with_upgrades().await;
    });
    Ok(sender)
}

/// A persistent connection for clients that send many requests.
pub struct ApiConnection {
    api: Api,
    sender: hyper::client::conn::http1::SendRequest<Full<Bytes>>,
}

impl ApiConnection {
    /// Sends a request and parses the response. A failure Status becomes an error.
    pub async fn call(&mut self, method: &str, path: &str, content_type: &str, body: Bytes) -> anyhow::Result<Value> {
        response_value(self.send(method, path, content_type, body).await?).await
    }

    /// Like `call`, but reads and discards the response body.
    pub async fn fetch(&mut self, method: &str, path: &str, content_type: &str, body: Bytes) -> anyhow::Result<()> {
        let response = self.send(method, path, content_type, body).await?;
        if !response.status().is_success() {
            return Err(response_error(response).await?);
        }
        let mut body = response.into_body();
        while let Some(frame) = body.frame().await {
            frame?;
        }
        Ok(())
    }

    async fn send(
        &mut self,
        method: &str,
        path: &str,
        content_type: &str,
        body: Bytes,
    ) -> anyhow::Result<http::Response<Incoming>> {
        let mut request = self.api.request(method, path, "application/json");
        if !body.is_empty() {
            request = request.header("content-type", content_type);
        }
        self.sender.ready().await.with_context(|| format!("the connection for {method} {path} is closed"))?;
        Ok(self.sender.send_request(request.body(Full::new(body))?).await?)
    }
}

/// Parses a response into a document or an error.
pub async fn response_value(response: http::Response<Incoming>) -> anyhow::Result<Value> {
    if !response.status().is_success() {
        return Err(response_error(response).await?);
    }
    let bytes = response.into_body().collect().await?.to_bytes();
    Ok(skiff_json::from_slice(&bytes).unwrap_or_else(|_| json!(String::from_utf8_lossy(&bytes))))
}

/// Converts a kubeconfig user's `as`, `as-uid`, `as-groups` and `as-user-extra` to impersonation headers.
fn impersonation_headers(user: &Value) -> Vec<(String, String)> {
    let texts = |value: &Value| -> Vec<String> {
        let list = value.as_array().cloned().unwrap_or_default();
        list.iter().filter_map(Value::as_str).map(String::from).collect()
    };

    let header_of = |field: &str, header: &str| files::scalar(&user[field]).map(|text| (header.to_owned(), text));
    let mut headers: Vec<_> = header_of("as", "impersonate-user").into_iter().collect();
    headers.extend(header_of("as-uid", "impersonate-uid"));
    headers.extend(texts(&user["as-groups"]).into_iter().map(|group| ("impersonate-group".to_owned(), group)));
    for (key, values) in user["as-user-extra"].as_object().into_iter().flatten() {
        let name = format!("impersonate-extra-{}", key.replace('%', "%25").replace('/', "%2f"));
        headers.extend(texts(values).into_iter().map(|value| (name.clone(), value)));
    }
    headers
}

/// Converts a failure response to an error.
async fn response_error(response: http::Response<Incoming>) -> anyhow::Result<anyhow::Error> {
    let code = response.status().as_u16();
    let bytes = response.into_body().collect().await?.to_bytes();
    let status = skiff_json::from_slice(&bytes).unwrap_or_else(|_| json!(String::from_utf8_lossy(&bytes)));
    Ok(ApiError { code, status }.into())
}

/// An error response from the API server.
#[derive(Debug)]
pub struct ApiError {
    pub code: u16,
    pub status: Value,
}

impl std::fmt::Display for ApiError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let reason = self.status["reason"].as_str().unwrap_or("Error");
        match self.status["message"].as_str() {
            Some(message) => write!(f, "from the server ({reason}): {message}"),
            None => write!(f, "from the server: {} {}", self.code, self.status),
        }
    }
}

impl std::error::Error for ApiError {}
