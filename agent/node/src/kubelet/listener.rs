//! The TLS listener of the kubelet API (port 10250), and the renewal of its certificate.

use super::auth::Authorizer;
use crate::link::Link;
use crate::membership::enrol;
use crate::metrics;
use anyhow::Context as _;
use axum::Router;
use axum::body::Body;
use axum::response::IntoResponse as _;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use skiff_daemon::limiter::{Limiter, source_of};
use skiff_daemon::tasks::{self, TaskResult};
use skiff_identity::{CertPair, ReloadableCert};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt as _;

const CONNECTIONS_MAX: usize = 256;
const CONNECTIONS_PER_SOURCE_MAX: usize = 32;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Also the idle timeout. It is longer than the usual scrape intervals.
const HEADER_TIMEOUT: Duration = Duration::from_secs(90);
const HEADER_BYTES_MAX: usize = 64 << 10;
/// Interval of attempts to bind a taken port, and of checks of the certificate.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Delay after a failed `accept`, usually caused by file descriptor exhaustion.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub struct Listener {
    pub link: Link,
    pub node: String,
    pub addresses: Vec<IpAddr>,
    pub port: u16,
    /// The node's client certificate, until a server has issued one for serving.
    pub certificate: ReloadableCert,
    pub routes: Router,
}

impl Listener {
    /// Serves `routes` until the agent exits.
    pub async fn run(self) -> TaskResult {
        let tls = skiff_identity::server_with(self.link.identity().0, &self.certificate)?;
        // HTTP/2 would need its own idle and stream limits, and every client falls back.
        let mut tls = Arc::unwrap_or_clone(tls);
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let tls = TlsAcceptor::from(Arc::new(tls));

        let listener = self.bind().await;
        tasks::report_success();
        self.link.change_state(|state| state.kubelet_port = self.port);
        let limiter = Limiter::new("kubelet API connections", CONNECTIONS_MAX, CONNECTIONS_PER_SOURCE_MAX);
        let authorizer = Arc::new(Authorizer::new(self.link.clone(), self.node.clone()));

        loop {
            let report = |error: &std::io::Error| tasks::report_item_error(&format!("accepting a connection: {error}"));
            let Ok((tcp, from)) = listener.accept().await.inspect_err(report) else {
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            if self.link.is_in_drill() {
                continue;
            }
            let Some(slot) = limiter.try_acquire(source_of(from.ip())) else { continue };

            let connection = serve(tcp, tls.clone(), authorizer.clone(), self.routes.clone());
            tokio::spawn(async move {
                if let Err(error) = connection.await {
                    tracing::debug!(%from, "kubelet API connection failed: {error:#}");
                }
                drop(slot);
            });
        }
    }

    /// Waits until the port is free. Pods do not need it.
    async fn bind(&self) -> TcpListener {
        let has_ipv6 = self.addresses.iter().any(IpAddr::is_ipv6);
        let unspecified: IpAddr = if has_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
        let port = self.port;

        let mut has_warned = false;
        loop {
            match TcpListener::bind((unspecified, port)).await {
                Ok(listener) => return listener,
                Err(error) if !has_warned => {
                    has_warned = true;
                    let message = format!(
                        "cannot serve the kubelet API on port {port}: {error}; free the port or set --kubelet-port"
                    );
                    tasks::report_error(&message);
                    self.link.warn("KubeletPortUnavailable", message);
                }
                Err(_) => {}
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Requests a new certificate whenever the node's own changes, which covers expiry and CA rotation.
    pub async fn renew(self) -> TaskResult {
        let mut issued_with = String::new();
        loop {
            let node_cert = self.link.identity().1.pair();
            // A server with a wrong clock may have issued this one alone.
            if node_cert.certificate != issued_with || self.certificate.pair().renewal_due() {
                let renewed = self.request(&node_cert).await.context("could not get a certificate for the kubelet API");
                match self.link.report_round(renewed) {
                    Some(true) => issued_with = node_cert.certificate,
                    _ if issued_with.is_empty() => {}
                    _ => metrics::SERVER_RENEW_ERRORS.add(&[], 1),
                }
            }
            skiff_daemon::polling::next_round(RETRY_INTERVAL).await;
        }
    }

    /// COMPAT(0.1): returns false with those servers, which issue no such certificates.
    async fn request(&self, node_cert: &CertPair) -> anyhow::Result<bool> {
        // The address of `--server` is last. A server's own node needs that one: no other signs for its address.
        let servers = self.link.addresses();
        let local = servers.last().filter(|server| server.starts_with("127.0.0.1:"));

        let mut result = Ok(false);
        for server in local.map_or_else(|| self.link.servers(), |local| vec![local.clone()]) {
            let Ok(channel) = self.link.channel(&server) else { continue };
            match timeout(
                RETRY_INTERVAL,
                enrol::serving_certificate(channel, &self.node, &node_cert.key, &self.addresses),
            )
            .await
            {
                Ok(Ok(Some(pair))) => {
                    self.certificate.replace(pair)?;
                    return Ok(true);
                }
                Ok(Ok(None)) => tracing::debug!(server, "the server issues no certificates for the kubelet API"),
                Ok(Err(error)) => result = Err(error).context(server),
                Err(elapsed) => result = Err(elapsed).context(server),
            }
        }
        result
    }
}

async fn serve(tcp: TcpStream, tls: TlsAcceptor, authorizer: Arc<Authorizer>, routes: Router) -> anyhow::Result<()> {
    let stream = timeout(HANDSHAKE_TIMEOUT, tls.accept(tcp)).await??;
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| Some(chain.first()?.to_vec()));

    let service = hyper::service::service_fn(|request: http::Request<hyper::body::Incoming>| async {
        let (head, _) = request.into_parts();
        match authorizer.check(&head, certificate.as_deref()).await {
            Ok(()) => routes.clone().oneshot(http::Request::from_parts(head, Body::empty())).await,
            // A rejected caller does not get to hold a connection.
            Err((code, message)) => Ok((code, [(http::header::CONNECTION, "close")], message).into_response()),
        }
    });

    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(HEADER_BYTES_MAX);
    Ok(http.serve_connection(TokioIo::new(stream), service).await?)
}
