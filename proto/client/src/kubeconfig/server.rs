//! The address, proxy and TLS settings of a kubeconfig cluster.

use super::files::Entry;
use anyhow::{Context as _, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use rustls::pki_types::ServerName;
use skiff_identity::{ReloadableCert, Trust};
use std::io;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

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
    proxy: Option<Url>,
}

#[derive(Clone)]
struct Url {
    scheme: String,
    /// `user:password`.
    userinfo: Option<String>,
    host: String,
    path: String,
}

/// Parses a URL with one of the schemes, which come with their default ports. The first scheme is the default.
fn url(text: &str, schemes: &[(&str, u16)]) -> anyhow::Result<Url> {
    let (scheme, rest) = text.trim().split_once("://").unwrap_or((schemes[0].0, text.trim()));
    let scheme_entry = schemes.iter().find(|(supported, _)| supported.eq_ignore_ascii_case(scheme));
    let (scheme, port) = scheme_entry.with_context(|| format!("the scheme {scheme}:// is not supported"))?;

    let uri: http::Uri = format!("{scheme}://{rest}").parse().context("not a URL")?;
    let authority = uri.authority().context("the URL has no host")?;
    let (userinfo, address) = authority.as_str().rsplit_once('@').unwrap_or(("", authority.as_str()));
    ensure!(authority.port().is_some() || address == authority.host(), "the port is not a number up to 65535");

    Ok(Url {
        scheme: (*scheme).to_owned(),
        userinfo: Some(userinfo.to_owned()).filter(|userinfo| !userinfo.is_empty()),
        host: format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(*port)),
        path: uri.path().trim_end_matches('/').to_owned(),
    })
}

impl Server {
    pub fn of(cluster: &Entry) -> anyhow::Result<Server> {
        let read = |field, schemes: &[(&str, u16)]| {
            cluster.text(field).map(|text| url(&text, schemes).map_err(|error| cluster.error(field, error))).transpose()
        };
        let server = read("server", &[("https", 443), ("http", 80)])?;
        let Url { scheme, host, path: prefix, .. } = server.ok_or_else(|| cluster.error("server", "not set"))?;
        let proxy = read("proxy-url", &[("http", 80), ("socks5", 1080)])?;
        Ok(Server { host, prefix, is_plain: scheme == "http", tls_name: cluster.text("tls-server-name"), proxy })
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

    /// Opens a TCP connection, through the proxy if there is one.
    pub async fn dial(&self) -> io::Result<TcpStream> {
        let tcp = match &self.proxy {
            None => crate::dial::tcp(&self.host).await?,
            Some(proxy) => self
                .tunnel(proxy)
                .await
                .map_err(|error| io::Error::other(format!("through the proxy-url {}: {error:#}", proxy.host)))?,
        };
        tcp.set_nodelay(true)?;
        Ok(tcp)
    }

    async fn tunnel(&self, proxy: &Url) -> anyhow::Result<TcpStream> {
        let mut tcp = TcpStream::connect(&proxy.host).await?;
        if proxy.scheme == "socks5" {
            // RFC 1928.
            let (name, port) = self.name_and_port();
            tcp.write_all(&[5, 1, 0]).await?;
            ensure!(tcp.read_u16().await? == 0x0500, "SOCKS5 authentication is not supported");

            let head = [5, 1, 0, 3, u8::try_from(name.len())?];
            tcp.write_all(&[&head, name.as_bytes(), &port.to_be_bytes()].concat()).await?;

            let [_, code, _, address_type] = tcp.read_u32().await?.to_be_bytes();
            ensure!(code == 0, "SOCKS5 error {code}");
            let address_bytes = match address_type {
                1 => 4,
                4 => 16,
                _ => usize::from(tcp.read_u8().await?),
            };
            tcp.read_exact(&mut vec![0; address_bytes + 2]).await?;
            return Ok(tcp);
        }

        let userinfo = proxy
            .userinfo
            .as_deref()
            .map(|userinfo| percent_encoding::percent_decode_str(userinfo).collect::<Vec<_>>());
        let auth_header =
            userinfo.map(|userinfo| format!("Proxy-Authorization: Basic {}\r\n", STANDARD.encode(userinfo)));
        let request =
            format!("CONNECT {0} HTTP/1.1\r\nHost: {0}\r\n{1}\r\n", self.host, auth_header.unwrap_or_default());
        tcp.write_all(request.as_bytes()).await?;

        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") && head.len() < 16 << 10 {
            head.push(tcp.read_u8().await?);
        }
        let head = String::from_utf8_lossy(&head);
        ensure!(head.split(' ').nth(1) == Some("200"), "{:?}", head.lines().next().unwrap_or_default());
        Ok(tcp)
    }
}

/// The TLS configuration of a cluster. Without a CA, the system's trust store applies.
pub fn tls(
    cluster: &Entry,
    ca: Option<&str>,
    identity: Option<&ReloadableCert>,
) -> anyhow::Result<rustls::ClientConfig> {
    let trust = match (ca, cluster.value["insecure-skip-tls-verify"] == true) {
        (Some(_), true) => {
            return Err(cluster.error("insecure-skip-tls-verify", "conflicts with certificate-authority; remove one"));
        }
        (None, true) => return Ok(skiff_identity::insecure_client(identity)?),
        (Some(ca), false) => Trust::new(ca).map_err(|error| cluster.error("certificate-authority", error))?,
        (None, false) => {
            let pem =
                |der| format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", STANDARD.encode(der));
            let system_roots: String = rustls_native_certs::load_native_certs().certs.into_iter().map(pem).collect();
            let cause = |error| format!("not set, and the system's trust store is unusable: {error}");
            Trust::new(&system_roots).map_err(|error| cluster.error("certificate-authority", cause(error)))?
        }
    };
    Ok(skiff_identity::client_with(&trust, identity)?)
}
