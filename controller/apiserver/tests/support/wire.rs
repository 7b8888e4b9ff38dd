//! TLS and HTTP/2 client connections to a test server.

use super::Cluster;
use axum::body::Body;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::ServerName;
use skiff_identity::CertPair;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// TLS for one protocol, such as `h2`.
pub async fn tls(cluster: &Cluster, alpn: &[u8], pair: Option<&CertPair>) -> anyhow::Result<TlsStream<TcpStream>> {
    let mut config = skiff_identity::client(cluster.ca.certificate(), pair)?;
    config.alpn_protocols = vec![alpn.to_vec()];
    let socket = TcpStream::connect(cluster.address).await?;
    socket.set_nodelay(true)?;
    Ok(TlsConnector::from(Arc::new(config)).connect(ServerName::try_from("localhost")?, socket).await?)
}

/// An HTTP/2 connection. `window_bytes` sets its receive window, which defaults to that of typical clients.
pub async fn h2(
    cluster: &Cluster,
    pair: Option<&CertPair>,
    window_bytes: Option<u32>,
) -> anyhow::Result<SendRequest<Body>> {
    let stream = TokioIo::new(tls(cluster, b"h2", pair).await?);
    let mut builder = Builder::new(TokioExecutor::new());
    let (sender, connection) = builder.initial_stream_window_size(window_bytes).handshake(stream).await?;
    tokio::spawn(connection);
    Ok(sender)
}
