//! Opens a client connection: does its TLS handshake, and then serves HTTP or proxies the raw stream to a pod.

use crate::backend::pool::{ATTEMPTS_MAX, InFlightGuard, PodEndpoint};
use crate::features::filters;
use crate::listener::client_stream::ClientStream;
use crate::listener::http::{HttpConnection, SEND_BUFFER_BYTES};
use crate::request::forwarded;
use crate::request::headers::ClientInfo;
use crate::request::proxy::Proxy;
use crate::routing::routes::ListenPort;
use crate::routing::site::RouteRule;
use crate::tls::accept;
use crate::tls::optional::Unverified;
use crate::tls::trust::{ClientCertificate, Verifier};
use skiff_routing::{Protocol, Transport};
use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_rustls::StartHandshake;

pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Start of the HTTP/2 connection preface (RFC 9113, section 3.4). No HTTP/1 method has this prefix.
const HTTP2_PREFACE_START: &[u8] = b"PRI";

/// Serves a connection until it closes. Each kind has its own allocation, which is no larger than it needs, because
/// most connections spend their time waiting.
pub type Serving<'h> = Pin<Box<dyn Future<Output = io::Result<()>> + Send + 'h>>;

/// Handles the connections of one port.
pub struct ConnectionHandler {
    pub proxy: Arc<Proxy>,
    pub entry: ListenPort,
    pub tls: accept::ServerConfigs,
    pub head_timeout: Duration,
}

/// What the requested site needs of a TLS handshake.
#[derive(Default)]
struct Handshake {
    protocol: Option<Protocol>,
    /// Set if the site requires a client certificate.
    verifier: Option<Arc<Verifier>>,
    /// Set if it only asks for one.
    optional_verifier: Option<Arc<Verifier>>,
    /// Whether its Gateway has its own address.
    is_dedicated: bool,
}

impl ConnectionHandler {
    /// Waits until the connection's protocol is known.
    pub async fn open(&self, conn: ClientStream, client: IpAddr) -> io::Result<Serving<'_>> {
        let _ = conn.stream.set_nodelay(true);
        let local = conn.stream.local_addr()?.ip();
        let entry = self.proxy.table.borrow().routes.port_at(local, self.entry);
        let mut origin = ClientInfo::new(client, local, entry);
        origin.activity = conn.place.activity.clone();
        origin.is_proxied = forwarded::is_trusted(&self.proxy.headers.forwarded_from, client);

        match entry.transport {
            Transport::Opaque | Transport::Datagram => Ok(Box::pin(self.proxy_stream(conn, origin, None))),
            Transport::Plain => {
                let mut prefix = [0; HTTP2_PREFACE_START.len()];
                let length = timeout(self.head_timeout, conn.stream.peek(&mut prefix)).await??;
                Ok(self.serve_http(conn, origin, prefix[..length] == *HTTP2_PREFACE_START))
            }
            Transport::Tls => Box::pin(self.open_tls(conn, origin)).await,
        }
    }

    async fn open_tls(&self, mut conn: ClientStream, mut origin: ClientInfo) -> io::Result<Serving<'_>> {
        let (hello, client_hello) = timeout(HANDSHAKE_TIMEOUT, accept::hello(&mut conn.stream)).await??;
        origin.server_name = Some(accept::name(&hello.client_hello()));

        let Handshake { protocol, verifier, optional_verifier, is_dedicated } = self.handshake_for(&origin)?;
        let mut config = match (protocol, &verifier, optional_verifier) {
            (Some(Protocol::Tls), ..) => return Ok(Box::pin(self.proxy_stream(conn, origin, Some(client_hello)))),
            (Some(Protocol::TlsTerminated), ..) => self.tls.opaque.clone(),
            (_, Some(verifier), _) => self.tls.with_client_auth(verifier.value.clone()),
            (_, None, Some(optional)) => self.tls.with_client_auth(Arc::new(Unverified(optional.value.clone()))),
            (_, None, None) => self.tls.http.clone(),
        };
        if is_dedicated {
            config = accept::for_dedicated(&config, self.proxy.table.clone(), origin.entry, origin.local);
        }
        drop(client_hello);

        let stream = timeout(HANDSHAKE_TIMEOUT, StartHandshake::from_parts(hello, conn).into_stream(config)).await??;
        let mut stream = Box::new(stream);
        if protocol == Some(Protocol::TlsTerminated) {
            return Ok(Box::pin(self.proxy_stream(stream, origin, None)));
        }

        let (_, session) = stream.get_mut();
        session.set_buffer_limit(Some(SEND_BUFFER_BYTES));
        if let Some(verifier) = verifier {
            origin.client_cert = ClientCertificate::new(session.peer_certificates().unwrap_or_default(), &verifier);
        }
        let is_http2 = session.alpn_protocol() == Some(b"h2");
        Ok(self.serve_http(stream, origin, is_http2))
    }

    fn handshake_for(&self, origin: &ClientInfo) -> io::Result<Handshake> {
        let table = self.proxy.table.borrow();
        let is_dedicated = table.routes.dedicated(origin.local).is_some();
        let name = origin.server_name.as_deref().unwrap_or_default();
        let site = match table.routes.at(origin.local).site(origin.entry, name) {
            Some(site) => site,
            None if is_dedicated => return Err(io::Error::other("its Gateway has no listener for this name")),
            None => return Ok(Handshake::default()),
        };
        if !site.serves_address(origin.local) {
            return Err(io::Error::other("its Gateway does not listen on this address"));
        }

        if let Some(rule) = site.first(name) {
            self.proxy.limiter.attribute(&origin.activity, rule);
        }

        let verifier = site.clients.as_ref().map(|authorities| {
            let verifier = table.certificates.trust.verifier(authorities).cloned();
            verifier.ok_or_else(|| io::Error::other("its listener has no CA for client certificates"))
        });
        let optional_verifier = site
            .optional_clients
            .as_ref()
            .and_then(|authorities| table.certificates.trust.verifier(authorities))
            .cloned();
        Ok(Handshake { protocol: site.protocol, verifier: verifier.transpose()?, optional_verifier, is_dedicated })
    }

    /// The connection's rule, and the pods to try in order.
    fn pods(&self, origin: &ClientInfo, is_passed_through: bool) -> Option<(Arc<RouteRule>, Vec<Arc<PodEndpoint>>)> {
        let table = self.proxy.table.borrow();
        let host = origin.server_name.as_deref().unwrap_or_default();
        let site =
            table.routes.at(origin.local).site(origin.entry, host).filter(|site| site.serves_address(origin.local))?;
        // The site may have changed during the handshake to one whose pods must not receive raw bytes.
        site.protocol.filter(|protocol| matches!(protocol, Protocol::Tcp | Protocol::Tls | Protocol::TlsTerminated))?;

        let rule = site.first(host)?;
        let share = filters::pick_weighted(&rule.action.shares)?;
        let backend = table.backend(share.target.as_ref()?)?;
        let tls = table.backend_connector(site, share.tls.as_ref().filter(|_| !is_passed_through))?;

        let mut tried = Vec::new();
        let mut pods = Vec::new();
        for _ in 0..ATTEMPTS_MAX {
            let Some(pod) = self.proxy.pool.next(&backend.endpoints, &tried, tls) else { break };
            tried.push(pod.address);
            pods.push(pod);
        }
        Some((rule.clone(), pods))
    }

    /// Proxies raw bytes. For TLS passthrough, `client_hello` holds the bytes already read, which are sent first.
    async fn proxy_stream(
        &self,
        conn: impl AsyncRead + AsyncWrite,
        origin: ClientInfo,
        client_hello: Option<Vec<u8>>,
    ) -> io::Result<()> {
        let routed = self.pods(&origin, client_hello.is_some());
        let (rule, pods) = routed.ok_or_else(|| io::Error::other("no route has a backend for it"))?;
        let route = &rule.action.source;

        // It never counts as answered. A quiet stream may wait for a database's reply, so a full proxy leaves it open.
        let _activity_guard = origin.activity.begin();
        if !self.proxy.limiter.admit_request(&origin.activity, &rule) {
            return Err(io::Error::other(format!("{route} has too many connections")));
        }

        for pod in pods {
            let _in_flight = InFlightGuard::new(pod.clone());
            let Ok(mut stream) = Box::pin(pod.dial(None)).await else { continue };
            let client = origin.client;
            let host = origin.server_name.as_deref().unwrap_or_default();
            tracing::debug!(target: "access", %client, port = self.entry.port, host, route, pod = %pod.address);
            stream.write_all(&client_hello.unwrap_or_default()).await?;
            return copy_both(conn, stream, self.head_timeout).await;
        }
        Err(io::Error::other(format!("no pod of {route} accepted the connection")))
    }

    fn serve_http<S>(&self, stream: S, origin: ClientInfo, is_http2: bool) -> Serving<'static>
    where
        S: AsyncRead + AsyncWrite + AsRawFd + Unpin + Send + 'static,
    {
        let connection = HttpConnection::new(self.proxy.clone(), origin, self.head_timeout);
        if is_http2 { Box::pin(connection.serve_http2(stream)) } else { Box::pin(connection.serve_http1(stream)) }
    }
}

/// Copies in both directions until both close. After the pod closes, the client has `linger` to do the same, because it
/// holds a connection slot.
async fn copy_both(
    client: impl AsyncRead + AsyncWrite,
    pod: impl AsyncRead + AsyncWrite,
    linger: Duration,
) -> io::Result<()> {
    let (from_client, to_client) = tokio::io::split(client);
    let (from_pod, to_pod) = tokio::io::split(pod);

    let mut upload = pin!(copy_one(from_client, to_pod));
    let mut download = pin!(copy_one(from_pod, to_client));
    tokio::select! {
        result = &mut upload => { result?; download.await }
        result = &mut download => { result?; timeout(linger, upload).await? }
    }
}

async fn copy_one(mut reader: impl AsyncRead + Unpin, mut writer: impl AsyncWrite + Unpin) -> io::Result<()> {
    tokio::io::copy(&mut reader, &mut writer).await?;
    writer.shutdown().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn client_is_disconnected_after_pod_closes() {
        let (_silent, client) = tokio::io::duplex(8);
        let (_, pod) = tokio::io::duplex(8);
        let result = timeout(Duration::from_secs(30), copy_both(client, pod, Duration::from_millis(10))).await;

        assert_eq!(result.unwrap().unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
