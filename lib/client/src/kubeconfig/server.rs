//! The address, proxy and TLS settings of a kubeconfig cluster.

use super::files::Entry;
use anyhow::{Context as _, ensure};
use rustls::CertificateError::{NotValidForName, NotValidForNameContext};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use skiff_identity::{ReloadableCert, Trust};
use skiff_tls::proxy::{Proxies, Proxy, Stream};
use skiff_tls::trust::ServerTrust;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio_rustls::TlsConnector;

/// Covers DNS, a proxy and TLS. The kernel alone waits two minutes for a dead host, and forever for a hung process.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a proxy of the environment has before a direct connection is tried too.
const DIRECT_AFTER: Duration = Duration::from_secs(2);

pub type TlsStream = tokio_rustls::client::TlsStream<Stream>;

/// The route to an API server.
#[derive(Clone)]
pub struct Server {
    /// `host:port`.
    pub host: String,
    /// The path under which a gateway serves the API; usually empty.
    pub prefix: String,
    /// The URL is `http://`, as for `kubectl proxy`.
    pub is_plain: bool,
    tls_name: Option<String>,
    proxy_url: Option<Proxy>,
    /// They apply without a `proxy-url`.
    pub proxies: Arc<Proxies>,
    /// The last connection succeeded without those.
    prefers_direct: Arc<AtomicBool>,
}

impl Server {
    pub fn of(cluster: &Entry) -> anyhow::Result<Server> {
        let url = cluster.text("server").ok_or_else(|| cluster.error("server", "not set"))?;
        let server = Server::parse(url.trim()).map_err(|error| cluster.error("server", error))?;

        let proxy_url = cluster.text("proxy-url").map(|url| Proxy::parse(&url)).transpose();
        let proxy_url = proxy_url.map_err(|error| cluster.error("proxy-url", error))?;
        Ok(Server { tls_name: cluster.text("tls-server-name"), proxy_url, ..server })
    }

    fn parse(url: &str) -> anyhow::Result<Server> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("https", url));
        let is_plain = scheme.eq_ignore_ascii_case("http");
        ensure!(is_plain || scheme.eq_ignore_ascii_case("https"), "the scheme {scheme}:// is not supported");

        let uri: http::Uri = format!("https://{rest}").parse().context("not a URL")?;
        let authority = uri.authority().context("the URL has no host")?;
        let address = authority.as_str().rsplit('@').next().unwrap_or_default();
        ensure!(authority.port().is_some() || address == authority.host(), "the port is not a number up to 65535");

        let port = authority.port_u16().unwrap_or(if is_plain { 80 } else { 443 });
        Ok(Server {
            host: format!("{}:{port}", authority.host()),
            prefix: uri.path().trim_end_matches('/').to_owned(),
            is_plain,
            tls_name: None,
            proxy_url: None,
            proxies: Arc::default(),
            prefers_direct: Arc::default(),
        })
    }

    pub fn is_loopback(&self) -> bool {
        skiff_tls::proxy::is_loopback(self.name_and_port().0)
    }

    /// The name that the server's certificate must have.
    pub fn tls_name(&self) -> anyhow::Result<ServerName<'static>> {
        let name = self.tls_name.as_deref().unwrap_or(self.name_and_port().0);
        ServerName::try_from(name.to_owned()).with_context(|| format!("{name:?} is not a valid TLS server name"))
    }

    fn name_and_port(&self) -> (&str, u16) {
        let (name, port) = self.host.rsplit_once(':').unwrap_or((&self.host, ""));
        (name.trim_matches(['[', ']']), port.parse().unwrap_or(443))
    }

    /// Opens a connection, through the proxy if there is one. It has no TLS yet.
    pub async fn dial(&self) -> io::Result<Stream> {
        self.by_any_route(|route| async move { route.within_timeout(route.open()).await }).await
    }

    pub async fn dial_tls(&self, tls: Arc<ClientConfig>, name: ServerName<'static>) -> io::Result<TlsStream> {
        let connector = &TlsConnector::from(tls);
        let name = &name;
        let connected = self.by_any_route(|route| async move {
            route.within_timeout(async { connector.connect(name.clone(), route.open().await?).await }).await
        });
        connected.await.map_err(|error| explain_wrong_name(error, &name.to_str()))
    }

    /// A proxy in the environment often leads only to the internet, so a direct connection is its fallback.
    async fn by_any_route<T, F: Future<Output = io::Result<T>>>(&self, connect: impl Fn(Server) -> F) -> io::Result<T> {
        let mut routes = vec![self.clone()];
        if self.proxy_url.is_none() && self.proxy().is_some() {
            routes.push(Server { proxies: Arc::default(), ..self.clone() });
        }
        if self.prefers_direct.load(Ordering::Relaxed) {
            routes.reverse();
        }

        let mut attempts = Vec::new();
        for route in routes {
            let is_direct = route.proxy().is_none();
            let attempt = connect(route);
            attempts.push(async move { attempt.await.map(|stream| (stream, is_direct)) });
        }

        let connected = crate::dial::first_success(attempts, DIRECT_AFTER).await;
        let (stream, is_direct) = connected.map_err(|error| error.unwrap_or(io::ErrorKind::NotConnected.into()))?;
        self.prefers_direct.store(is_direct, Ordering::Relaxed);
        Ok(stream)
    }

    fn proxy(&self) -> Option<&Proxy> {
        let (name, port) = self.name_and_port();
        self.proxy_url.as_ref().or_else(|| self.proxies.choose(!self.is_plain, name, port))
    }

    async fn open(&self) -> io::Result<Stream> {
        let connect = async {
            let proxy = self.proxy();
            let tcp = crate::dial::tcp(&proxy.map_or_else(|| self.host.clone(), Proxy::address)).await?;
            tcp.set_nodelay(true)?;

            let (name, port) = self.name_and_port();
            match proxy {
                Some(proxy) => proxy.tunnel(tcp, name, port).await,
                None => Ok(Box::new(tcp) as Stream),
            }
        };
        connect.await.map_err(|error| self.name_proxy(error))
    }

    async fn within_timeout<T>(&self, connect: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        tokio::time::timeout(CONNECT_TIMEOUT, connect).await.unwrap_or_else(|_| {
            let seconds = CONNECT_TIMEOUT.as_secs();
            let message = format!("timed out after {seconds} s; check that the server runs, and that its port is open");
            Err(self.name_proxy(io::Error::new(io::ErrorKind::TimedOut, message)))
        })
    }

    fn name_proxy(&self, error: io::Error) -> io::Error {
        let Some(address) = self.proxy().map(Proxy::address) else { return error };
        if self.proxy_url.is_some() {
            return io::Error::other(format!("through the proxy-url {address}: {error}"));
        }

        let variable = if self.is_plain { "HTTP_PROXY" } else { "HTTPS_PROXY" };
        io::Error::other(format!("through the proxy {address} of {variable}: {error}; a direct connection failed too"))
    }
}

fn explain_wrong_name(error: io::Error, name: &str) -> io::Error {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }))
            if name != skiff_identity::SERVER_NAME =>
        {
            let fix = format!("restart the servers with --tls-san {name}, or use an address that the certificate has");
            io::Error::new(error.kind(), format!("{error}; {fix}"))
        }
        _ => error,
    }
}

/// The TLS configuration of a cluster. Without a CA, the system's trust store applies.
pub fn tls(cluster: &Entry, ca: Option<&str>, identity: Option<&ReloadableCert>) -> anyhow::Result<ClientConfig> {
    let trust = match (ca, cluster.value["insecure-skip-tls-verify"] == true) {
        (Some(_), true) => {
            return Err(cluster.error("insecure-skip-tls-verify", "conflicts with certificate-authority; remove one"));
        }
        (None, true) => return Ok(skiff_identity::insecure_client(identity)?),
        (Some(ca), false) => Trust::new(ca).map_err(|error| cluster.error("certificate-authority", error))?,
        (None, false) => {
            let roots = skiff_tls::roots::system();
            if roots.is_empty() {
                let cause = "not set, and the system's trust store is unusable: it has no certificate";
                return Err(cluster.error("certificate-authority", cause));
            }
            return Ok(skiff_identity::client_trusting(ServerTrust::Cas(roots.into()), identity));
        }
    };
    Ok(skiff_identity::client_with(&trust, identity)?)
}
