//! Opens gRPC client channels to Skiff's control plane servers. TLS verifies the cluster CA and the server role name,
//! never the address.

use anyhow::Context as _;
use futures_util::TryFutureExt as _;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use skiff_identity::{CertPair, ReloadableCert, Trust};
use skiff_proto::fleet::fleet_client::FleetClient;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpSocket, TcpStream};
use tonic::transport::{Channel, Endpoint};

pub type TlsStream = tokio_rustls::client::TlsStream<TcpStream>;

/// The default port of a server's API (`--listen`).
pub const DEFAULT_PORT: u16 = 6443;

const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// HTTP/2 flow-control windows. The connection window holds thousands of full stream windows, so an unread stream
/// cannot block the others.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// Keepalive interval and timeout. A partitioned server is detected within twice this time.
pub const FAST_KEEPALIVE: Duration = Duration::from_secs(1);
/// Keepalive for CLI commands and long streams, which should wait for an overloaded host instead of failing.
pub const SLOW_KEEPALIVE: Duration = Duration::from_secs(15);

/// Creates a channel that connects to `addr` (`host:port`) on first use.
pub fn channel(addr: &str, ca: &str, identity: Option<&ReloadableCert>) -> anyhow::Result<Channel> {
    with_trust(addr, &Trust::new(ca)?, identity)
}

/// Like [`channel`], with a CA bundle that can be replaced at runtime.
pub fn with_trust(addr: &str, trust: &Trust, identity: Option<&ReloadableCert>) -> anyhow::Result<Channel> {
    with_tls(addr, skiff_identity::client_with(trust, identity)?, FAST_KEEPALIVE)
}

/// Like [`channel`], with any TLS configuration.
pub fn with_tls(addr: &str, tls: ClientConfig, keep_alive: Duration) -> anyhow::Result<Channel> {
    from_address(None, addr, tls, keep_alive)
}

/// Like [`with_tls`], bound to a local address. With `None`, the route selects it.
pub fn from_address(
    local_ip: Option<Ipv4Addr>,
    addr: &str,
    tls: ClientConfig,
    keep_alive: Duration,
) -> anyhow::Result<Channel> {
    let addr: Arc<str> = addr.into();
    Ok(with_dialer(tls, keep_alive, move |tls| {
        let addr = addr.clone();
        async move { dial(local_ip, &addr, tls).await }
    }))
}

/// Opens one TLS connection to a server.
pub async fn dial(local_ip: Option<Ipv4Addr>, addr: &str, tls: Arc<ClientConfig>) -> std::io::Result<TlsStream> {
    let tcp = match local_ip {
        None => crate::dial::tcp(addr).await?,
        Some(local_ip) => {
            let remote = addr.parse().map_err(std::io::Error::other)?;
            let socket = TcpSocket::new_v4()?;
            socket.bind(SocketAddr::new(local_ip.into(), 0))?;
            socket.connect(remote).await?
        }
    };
    tcp.set_nodelay(true)?;
    tokio_rustls::TlsConnector::from(tls).connect(skiff_identity::server_name(), tcp).await
}

/// A channel whose connections `dial` opens.
pub fn with_dialer<S: skiff_tls::proxy::Io + 'static, F: Future<Output = std::io::Result<S>> + Send + 'static>(
    mut tls: ClientConfig,
    keep_alive: Duration,
    dial: impl Fn(Arc<ClientConfig>) -> F + Send + 'static,
) -> Channel {
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let tls = Arc::new(tls);
    let connect = tower::service_fn(move |_: http::Uri| dial(tls.clone()).map_ok(TokioIo::new));

    let endpoint = Endpoint::from_static("http://server.skiff.internal")
        .connect_timeout(keep_alive.max(Duration::from_secs(2)))
        .http2_keep_alive_interval(keep_alive)
        .keep_alive_timeout(keep_alive)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    endpoint.connect_with_connector_lazy(connect)
}

pub fn client(channel: Channel) -> FleetClient<Channel> {
    FleetClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX)
}

/// Converts a gRPC status to an error that names the server.
pub fn status_to_error(addr: &str, status: &tonic::Status) -> anyhow::Error {
    // The layers of a transport error repeat each other; only the innermost one names the cause.
    let innermost = std::iter::successors(std::error::Error::source(status), |error| error.source()).last();
    let text = innermost.map_or_else(|| status.message().to_owned(), ToString::to_string);
    anyhow::anyhow!("{text}").context(format!("calling the server at {addr}"))
}

/// `host:port` from the value of `--server` or `--join`: `HOST`, `HOST:PORT` or `https://HOST[:PORT]`.
pub fn server_address(text: &str) -> anyhow::Result<String> {
    let invalid = |reason: &str| {
        anyhow::anyhow!("{text:?} is not a server address ({reason}); write HOST, HOST:PORT or https://HOST:PORT")
    };

    let rest = match text.trim().split_once("://") {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => rest,
        Some(_) => return Err(invalid("servers support HTTPS only")),
        None => text.trim(),
    };
    let rest = rest.trim_end_matches('/');
    let unbracketed = rest.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(rest);
    if let Ok(ip) = unbracketed.parse::<IpAddr>() {
        return Ok(SocketAddr::new(ip, DEFAULT_PORT).to_string());
    }

    let (host, port) = match rest.rsplit_once(':') {
        Some((host, port)) => (host, port.parse().ok().filter(|port| *port != 0)),
        None => (rest, Some(DEFAULT_PORT)),
    };
    let port: u16 = port.ok_or_else(|| invalid("the port must be a number from 1 to 65535, with nothing after it"))?;
    if let Ok(address) = rest.parse::<SocketAddr>() {
        return Ok(address.to_string());
    }

    let is_hostname = !host.is_empty()
        && host.chars().all(|character| character.is_ascii_alphanumeric() || "-._".contains(character));
    is_hostname.then(|| format!("{host}:{port}")).ok_or_else(|| invalid("the host is neither a name nor an IP address"))
}

/// Reads a PEM certificate and key, if both files exist.
pub fn read_pair(certificate: &std::path::Path, key: &std::path::Path) -> anyhow::Result<Option<CertPair>> {
    if !certificate.exists() || !key.exists() {
        return Ok(None);
    }
    let read =
        |path: &std::path::Path| std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()));
    Ok(Some(CertPair { certificate: read(certificate)?, key: read(key)? }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_addresses_are_normalized_or_rejected() {
        for (text, expected) in [
            ("192.0.2.1:7443", "192.0.2.1:7443"),
            ("192.0.2.1", "192.0.2.1:6443"),
            ("https://s1.example:443/", "s1.example:443"),
            ("HTTPS://s1", "s1:6443"),
            ("2001:db8::1", "[2001:db8::1]:6443"),
            ("https://[2001:db8::1]", "[2001:db8::1]:6443"),
            ("[2001:db8:0::1]:7443", "[2001:db8::1]:7443"),
        ] {
            assert_eq!(server_address(text).unwrap(), expected);
        }

        for text in ["", ":6443", "http://s1:6443", "s1:", "s1:0", "s1:65536", "s1:6443/api", "s1/api", "a,b", "me@s1"]
        {
            assert!(server_address(text).is_err(), "{text}");
        }
    }
}
