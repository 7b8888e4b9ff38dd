//! The ports on which a node serves Ingresses: taken while there is one, given back when there is none. A port that somebody else has is said, and tried again.
//!
//! What a client may hold up by being slow is bounded: the time for a head, its size, the time for a handshake, the time without a request, and the number of connections.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::gate::{Bounds, Gate, Guest, Place};
use crate::headers::Origin;
use crate::pool::Pool;
use crate::proxy::Proxy;
use crate::relayed::{self, Relays};
use crate::table::Table;
use crate::visits::Visits;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The head of a request, in bytes.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Requests at once on one connection of HTTP/2, and how often such a client must show that it is there.
const STREAMS_MAX: u32 = 128;
const PING_EVERY: Duration = Duration::from_secs(30);
/// A port that somebody else has is tried again after this.
const TAKE_AGAIN: Duration = Duration::from_secs(5);
/// How often connections to pods are looked through for those that nobody uses.
const TIDY_EVERY: Duration = Duration::from_secs(30);
/// How a connection of HTTP/2 begins (RFC 9113, section 3.4): no method of HTTP/1 does.
const HTTP2: &[u8] = b"PRI";

/// Where a node serves; None: not at all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ports {
    pub http: Option<u16>,
    pub https: Option<u16>,
}

/// What became of the ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listening {
    pub ports: Vec<u16>,
    /// Why the others are not served.
    pub refused: Vec<String>,
}

/// Serves until it is dropped.
pub struct Server {
    _tasks: JoinSet<()>,
    listening: watch::Receiver<Listening>,
    proxy: Arc<Proxy>,
}

/// Chooses the certificate by the name that a client asks for, from the newest table.
#[derive(Debug)]
struct ByName(watch::Receiver<Arc<Table>>);

impl ResolvesServerCert for ByName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().unwrap_or_default().to_ascii_lowercase();
        self.0.borrow().certificates.find(&name).cloned()
    }
}

fn tls(table: watch::Receiver<Arc<Table>>) -> Result<TlsAcceptor> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let versions = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let mut config = versions.with_no_client_auth().with_cert_resolver(Arc::new(ByName(table)));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    config.ticketer = rustls::crypto::ring::Ticketer::new()?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

impl Server {
    /// Serves what the newest table says.
    ///
    /// # Errors
    /// There is no randomness for TLS.
    pub fn start(ports: Ports, bounds: Bounds, relays: Relays, table: watch::Receiver<Arc<Table>>) -> Result<Server> {
        let acceptor = tls(table.clone()).context("preparing TLS for Ingresses")?;
        let wanted = ports.http.map(|port| (port, None)).into_iter();
        let wanted: Vec<_> = wanted.chain(ports.https.map(|port| (port, Some(acceptor)))).collect();
        let (pool, https_port) = (Pool::default(), ports.https);
        let proxy = Arc::new(Proxy { table, pool, https_port, answered: Default::default() });
        let (told, listening) = watch::channel(Listening::default());
        let mut tasks = JoinSet::new();
        tasks.spawn(keep_ports(proxy.clone(), wanted, (bounds, relays), told));
        tasks.spawn(tidy(proxy.clone()));
        Ok(Server { _tasks: tasks, listening, proxy })
    }

    /// What became of the ports, and what becomes of them.
    pub fn listening(&self) -> watch::Receiver<Listening> {
        self.listening.clone()
    }

    /// Answers so far, by the first digit of their status.
    pub fn answered(&self) -> [u64; 6] {
        std::array::from_fn(|class| self.proxy.answered[class].load(Ordering::Relaxed))
    }
}

async fn tidy(proxy: Arc<Proxy>) {
    let mut table = proxy.table.clone();
    loop {
        let now = table.borrow_and_update().clone();
        proxy.pool.tidy(now.endpoints());
        tokio::select! {
            changed = table.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(TIDY_EVERY) => {}
        }
    }
}

async fn keep_ports(
    proxy: Arc<Proxy>,
    wanted: Vec<(u16, Option<TlsAcceptor>)>,
    (bounds, relays): (Bounds, Relays),
    told: watch::Sender<Listening>,
) {
    let mut table = proxy.table.clone();
    let gate = Gate::new(&bounds);
    // By what was wanted: where it is (another one, if any port will do), and who takes clients in there.
    let mut open: BTreeMap<u16, (u16, JoinSet<()>)> = BTreeMap::new();
    loop {
        let mut refused = Vec::new();
        if table.borrow_and_update().routes.is_empty() {
            open.clear();
        } else {
            for (port, tls) in wanted.iter().filter(|(port, _)| !open.contains_key(port)).cloned().collect::<Vec<_>>() {
                match take_port(port).await {
                    Ok((listener, at)) => {
                        let mut task = JoinSet::new();
                        task.spawn(take_in(
                            proxy.clone(),
                            listener,
                            (at, tls),
                            (gate.clone(), relays.clone(), bounds.head_timeout),
                        ));
                        open.insert(port, (at, task));
                    }
                    Err(error) => refused.push(format!("port {port} cannot be taken: {error}")),
                }
            }
        }
        let again = !refused.is_empty();
        let now = Listening { ports: open.values().map(|(at, _)| *at).collect(), refused };
        told.send_if_modified(|before| std::mem::replace(before, now.clone()) != now);
        tokio::select! {
            changed = table.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(TAKE_AGAIN), if again => {}
        }
    }
}

/// Listens on a port of every address of this machine; also which, for who asks for any (0).
pub async fn take_port(port: u16) -> std::io::Result<(TcpListener, u16)> {
    // One socket for both families, where the kernel has IPv6.
    let listener = match tokio::net::TcpSocket::new_v6() {
        Ok(socket) => {
            nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::Ipv6V6Only, &false)?;
            socket.set_reuseaddr(true)?;
            socket.bind((std::net::Ipv6Addr::UNSPECIFIED, port).into())?;
            socket.listen(1024)?
        }
        Err(_) => TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?,
    };
    let at = listener.local_addr()?.port();
    Ok((listener, at))
}

async fn take_in(
    proxy: Arc<Proxy>,
    listener: TcpListener,
    (port, tls): (u16, Option<TlsAcceptor>),
    (gate, relays, head_timeout): (Gate, Relays, Duration),
) {
    loop {
        let Some(room) = gate.room().await else { return };
        match listener.accept().await {
            Ok((mut stream, from)) => {
                let (proxy, gate, tls, from) = (proxy.clone(), gate.clone(), tls.clone(), from.ip().to_canonical());
                if relays(from) {
                    // Each client behind it has a share of its own.
                    tokio::spawn(async move {
                        let Ok(Some(client)) = timeout(HANDSHAKE_TIMEOUT, relayed::client(&mut stream, from)).await
                        else {
                            return tracing::debug!(relay = %from, "a connection does not begin with the PROXY protocol");
                        };
                        converse(proxy, (stream, gate.enter(room, client)), client, (port, tls), head_timeout).await;
                    });
                } else {
                    tokio::spawn(converse(proxy, (stream, gate.enter(room, from)), from, (port, tls), head_timeout));
                }
            }
            Err(error) => {
                tracing::warn!(%error, port, "accepting a client of an Ingress failed");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// Serves one client, in the version of HTTP that it speaks.
async fn converse(
    proxy: Arc<Proxy>,
    (stream, place): (TcpStream, Option<Place>),
    from: IpAddr,
    (port, tls): (u16, Option<TlsAcceptor>),
    head_timeout: Duration,
) {
    let Some(guest) = place.map(|place| Guest::new(stream, place)) else {
        return tracing::debug!(client = %from, "a client is turned away: it has too many connections");
    };
    let _ = guest.stream.set_nodelay(true);
    let origin = Origin { client: from, is_tls: tls.is_some(), port };
    let Some(tls) = tls else {
        let mut first = [0; HTTP2.len()];
        if let Ok(Ok(length)) = timeout(head_timeout, guest.stream.peek(&mut first)).await {
            return speak(proxy, guest, origin, first[..length] == *HTTP2, head_timeout).await;
        }
        return;
    };
    match timeout(HANDSHAKE_TIMEOUT, tls.accept(guest)).await {
        Ok(Ok(stream)) => {
            let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
            speak(proxy, stream, origin, is_http2, head_timeout).await;
        }
        Ok(Err(error)) => tracing::debug!(client = %from, %error, "no TLS with a client"),
        Err(_) => tracing::debug!(client = %from, "a client did not finish its TLS handshake"),
    }
}

async fn speak<S>(proxy: Arc<Proxy>, stream: S, origin: Origin, is_http2: bool, head_timeout: Duration)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let visits = Visits::new();
    let visited = visits.clone();
    let service = service_fn(move |request| {
        let (visit, answer) = (visited.begin(), proxy.clone().serve(origin, request));
        async move { answer.await.map(|response| response.map(|answer| answer.during(visit))) }
    });
    let stream = TokioIo::new(stream);
    let ended = if is_http2 {
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.timer(TokioTimer::new()).max_concurrent_streams(STREAMS_MAX).keep_alive_interval(PING_EVERY);
        builder.max_header_list_size(HEAD_BYTES_MAX as u32).adaptive_window(true);
        let mut connection = pin!(builder.serve_connection(stream, service));
        tokio::select! {
            ended = &mut connection => ended,
            () = visits.idle(head_timeout) => {
                connection.as_mut().graceful_shutdown();
                // Who does not go is cut off after the same time again.
                tokio::select! {
                    ended = &mut connection => ended,
                    () = visits.idle(2 * head_timeout) => Ok(()),
                }
            }
        }
    } else {
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(head_timeout).max_buf_size(HEAD_BYTES_MAX);
        builder.serve_connection(stream, service).with_upgrades().await
    };
    if let Err(error) = ended {
        tracing::debug!(client = %origin.client, %error, "a client's connection broke");
    }
}
