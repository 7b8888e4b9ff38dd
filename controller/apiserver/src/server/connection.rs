//! Lifecycle of one API connection: TLS handshake, HTTP/2 flow control, timeouts and shutdown. The limits depend on the
//! client certificate, because any client that reaches the port can open thousands of connections.

use crate::components::auth::authenticate::user_of_certificate;
use crate::components::auth::user::{SERVERS, UserInfo};
use crate::protocol::connection_limiter::ConnectionPermit;
use crate::protocol::connection_limiter::PeerSource;
use crate::protocol::in_flight::InFlight;
use crate::protocol::memory_budget::{Connection, MeteredSocket};
use crate::server::{ApiServer, PeerCertificate};
use axum::body::Body;
use http::Request;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use skiff_daemon::limiter::Limited;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

/// Maximum size of request headers over HTTP/1; HTTP/2 allows 16 KiB.
const HEADERS_BYTES_MAX: usize = 64 * 1024;
/// Interval of HTTP/2 keep-alive pings.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// How long a connection stays open after its certificate becomes invalid, so that the client receives the error.
const REVOCATION_GRACE: Duration = Duration::from_secs(1);

/// HTTP/2 limits of one connection: concurrent streams and buffered unread bytes. These bytes are not counted in
/// [`crate::protocol::memory_budget`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Http2Limits {
    streams: u32,
    stream_bytes: u32,
    connection_bytes: u32,
}

/// For agents and servers. All logs, execs and port forwards of a node share a few connections, and one stalled stream
/// must not block the others, so the connection window covers all stream windows.
const MACHINE_LIMITS: Http2Limits = Http2Limits { streams: 4096, stream_bytes: 256 << 10, connection_bytes: 1 << 30 };
/// For other clients with a certificate. A body waits only seconds for memory, so a full window soon drains.
const USER_LIMITS: Http2Limits = Http2Limits { streams: 250, stream_bytes: 256 << 10, connection_bytes: 16 << 20 };
/// For clients without a certificate, which are anonymous until a request carries a token. The stream limit matches
/// upstream.
const ANONYMOUS_LIMITS: Http2Limits = Http2Limits { streams: 100, stream_bytes: 64 << 10, connection_bytes: 1 << 20 };

impl Http2Limits {
    /// `user` is the certificate's user, if it has one.
    fn of(certificate: Option<&PeerCertificate>, user: Option<&UserInfo>) -> Http2Limits {
        match user {
            Some(user) if user.node().is_some() || user.is_in(SERVERS) => MACHINE_LIMITS,
            _ if certificate.is_some() => USER_LIMITS,
            _ => ANONYMOUS_LIMITS,
        }
    }

    /// Configures HTTP/1 and HTTP/2 with these limits. `header_timeout` applies to HTTP/1.
    fn protocols(self, header_timeout: Duration) -> auto::Builder<TokioExecutor> {
        let mut builder = auto::Builder::new(TokioExecutor::new());
        builder
            .http2()
            .max_concurrent_streams(self.streams)
            .initial_stream_window_size(self.stream_bytes)
            .initial_connection_window_size(self.connection_bytes)
            .max_send_buf_size(self.stream_bytes as usize)
            .keep_alive_interval(Some(PING_INTERVAL))
            .timer(TokioTimer::new());
        builder
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(Some(header_timeout))
            .max_buf_size(HEADERS_BYTES_MAX);
        builder
    }
}

/// Connection details that are attached to each request.
struct Origin {
    source: PeerSource,
    peer: Option<PeerCertificate>,
    /// Lets a request handler close the connection.
    close_handle: Connection,
}

impl Origin {
    fn mark(&self, request: Request<Incoming>) -> Request<Body> {
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(self.close_handle.clone());
        request.extensions_mut().insert(self.source);
        if let Some(peer) = &self.peer {
            request.extensions_mut().insert(peer.clone());
        }
        request
    }
}

/// Returns if no request arrives within `wait`. The HTTP timeouts only start after the first request.
async fn first_request_timeout(timeout: Duration, has_request: &AtomicBool) {
    tokio::time::sleep(timeout).await;
    if has_request.load(Ordering::Relaxed) {
        std::future::pending().await
    }
}

impl ApiServer {
    /// Performs the TLS handshake and serves the connection. `permit` holds its slot in the connection limit.
    pub(crate) async fn accept_connection(
        &self,
        stream: tokio::net::TcpStream,
        mut permit: ConnectionPermit,
        acceptor: Option<TlsAcceptor>,
        address: String,
        shutdown: CancellationToken,
    ) {
        let source = permit.source();
        let Some(acceptor) = acceptor else {
            // Without TLS there are no certificates, so no slots are reserved for them.
            if permit.finish_handshake(true) {
                self.connection(Limited::new(stream, permit), source, None, address, shutdown).await;
            }
            return;
        };

        match tokio::time::timeout(self.limits().handshake, acceptor.accept(stream)).await {
            Ok(Ok(stream)) => {
                let peer = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
                let peer = peer.map(|certificate| PeerCertificate { der: certificate.to_vec() });
                if let Some(peer) = &peer {
                    self.state.metrics.client_certificate(&peer.der);
                }
                if permit.finish_handshake(peer.is_some()) {
                    self.connection(Limited::new(stream, permit), source, peer, address, shutdown).await;
                }
            }
            Ok(Err(error)) => tracing::debug!(%error, "TLS handshake failed"),
            Err(_) => tracing::debug!("TLS handshake timed out"),
        }
    }

    async fn connection<S>(
        &self,
        stream: S,
        source: PeerSource,
        peer: Option<PeerCertificate>,
        address: String,
        shutdown: CancellationToken,
    ) where
        S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static,
    {
        let user = peer
            .as_ref()
            .filter(|certificate| !self.is_proxy(certificate))
            .and_then(|certificate| user_of_certificate(&certificate.der));
        let has_request = AtomicBool::new(false);
        let in_flight = InFlight::default();
        let first_request = self.limits().first_request;
        let idle_timeout = self.limits().idle;
        let protocols = Http2Limits::of(peer.as_ref(), user.as_ref()).protocols(first_request);
        let origin = Origin { source, peer, close_handle: Connection::default() };

        let service = hyper::service::service_fn(|request| {
            has_request.store(true, Ordering::Relaxed);
            let guard = in_flight.begin();
            let request = origin.mark(request);
            let server = self.clone();
            let user = user.clone();
            let address = address.clone();
            async move { Ok::<_, Infallible>(guard.attach_to(server.handle(request, user.as_ref(), &address).await)) }
        });

        let stream = MeteredSocket::new(stream, origin.close_handle.clone());
        let connection = protocols.serve_connection_with_upgrades(TokioIo::new(stream), service);
        tokio::pin!(connection);
        let request_timeout = first_request_timeout(first_request, &has_request);
        let revoked = self.wait_until_revoked(origin.peer.as_ref());
        tokio::pin!(request_timeout, revoked);

        let mut is_closing = false;
        let result = loop {
            tokio::select! {
                result = connection.as_mut() => break result,
                () = &mut request_timeout => {
                    tracing::debug!("closed connection: timed out waiting for the first request");
                    return;
                }
                () = origin.close_handle.close.cancelled() => return,
                () = &mut revoked => {
                    tracing::info!("closed connection: client certificate expired or revoked");
                    return;
                }
                // Shut down gracefully first, so that no request in transit is lost. Close on the second timeout.
                () = in_flight.idle(idle_timeout), if origin.peer.is_none() => {
                    tracing::debug!(is_leaving = is_closing, "closing idle connection");
                    if is_closing {
                        return;
                    }
                    is_closing = true;
                    connection.as_mut().graceful_shutdown();
                }
                () = shutdown.cancelled() => {
                    connection.as_mut().graceful_shutdown();
                    break connection.await;
                }
            }
        };

        if let Err(error) = result {
            tracing::debug!(%error, "connection failed");
        }
    }

    /// Returns once the connection's certificate is invalid and in-flight requests have had time to report that.
    async fn wait_until_revoked(&self, peer: Option<&PeerCertificate>) {
        if let (Some(peer), Some(check)) = (peer, &self.state.config.certificates) {
            let mut revocations = check.revocations.clone();
            revocations.mark_unchanged();
            while revocations.changed().await.is_ok() {
                if self.check_certificate(Some(peer)).is_err() {
                    return tokio::time::sleep(REVOCATION_GRACE).await;
                }
            }
        }
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_windows_are_for_machines() {
        let certificate = PeerCertificate { der: Vec::new() };
        for (name, group, expected) in [
            ("system:node:a", "system:nodes", MACHINE_LIMITS),
            ("system:skiff-server:a", "system:skiff-servers", MACHINE_LIMITS),
            ("system:node:a", "devs", USER_LIMITS),
            ("ann", "system:nodes", USER_LIMITS),
            ("root", "system:masters", USER_LIMITS),
        ] {
            let user = UserInfo::new(name, [group]);
            assert_eq!(Http2Limits::of(Some(&certificate), Some(&user)), expected, "{name} in {group}");
        }

        assert_eq!(Http2Limits::of(Some(&certificate), None), USER_LIMITS);
        assert_eq!(Http2Limits::of(None, None), ANONYMOUS_LIMITS);
    }
}
