//! An HTTP/1.1 client with a connection pool, for registries and buckets. It uses the environment's proxies.
//!
//! It follows no redirect, and limits only the time to connect.

use crate::proxy::{Proxies, Proxy, Stream};
use crate::trust::ServerTrust;
use http::header::{ACCEPT, PROXY_AUTHORIZATION, USER_AGENT};
use http::{HeaderValue, Request, Response, Uri};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector, dns::Name};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::pki_types::ServerName;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tower::ServiceExt as _;

pub use hyper_util::client::legacy::Error;

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
pub type Body = http_body_util::combinators::UnsyncBoxBody<Bytes, BoxError>;

/// Selects the addresses of a name that may be dialled. It does not apply to a proxy, which the administrator chose.
pub type AddressFilter = Arc<dyn Fn(&str, Vec<SocketAddr>) -> Result<Vec<SocketAddr>, BoxError> + Send + Sync>;

const KEEPALIVE: Duration = Duration::from_secs(15);

/// A body in memory.
pub fn full(bytes: Bytes) -> Body {
    Full::new(bytes).map_err(BoxError::from).boxed_unsync()
}

/// Clones share their connections.
#[derive(Clone, Debug)]
pub struct Client {
    pool: hyper_util::client::legacy::Client<Connector, Body>,
    proxies: Arc<Proxies>,
}

impl Client {
    pub fn new(trust: ServerTrust, connect_timeout: Duration, filter: Option<AddressFilter>) -> Client {
        Client::with_proxies(trust, connect_timeout, filter, Arc::new(Proxies::from_env().like_curl()))
    }

    fn with_proxies(
        trust: ServerTrust,
        timeout: Duration,
        filter: Option<AddressFilter>,
        proxies: Arc<Proxies>,
    ) -> Client {
        let mut tls = trust.client(None);
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];

        let connector = Connector { tls: Arc::new(tls).into(), proxies: proxies.clone(), timeout, filter };
        let mut builder = hyper_util::client::legacy::Client::builder(TokioExecutor::new());
        Client { pool: builder.pool_timer(TokioTimer::new()).build(connector), proxies }
    }

    /// Sends a request with an absolute URI.
    pub async fn send(&self, mut request: Request<Body>) -> Result<Response<Incoming>, Error> {
        let login = match route(&self.proxies, &Target::of(request.uri())) {
            Route::Forwarded(proxy) => proxy.authorization().and_then(|text| HeaderValue::try_from(text).ok()),
            Route::Direct | Route::Tunnel(_) => None,
        };

        let headers = request.headers_mut();
        headers.extend(login.map(|login| (PROXY_AUTHORIZATION, login)));
        headers.entry(ACCEPT).or_insert(HeaderValue::from_static("*/*"));
        headers.entry(USER_AGENT).or_insert(HeaderValue::from_static(concat!("skiff/", env!("CARGO_PKG_VERSION"))));
        self.pool.request(request).await
    }
}

struct Target<'a> {
    is_tls: bool,
    host: &'a str,
    port: u16,
}

impl Target<'_> {
    fn of(uri: &Uri) -> Target<'_> {
        let is_tls = uri.scheme_str() != Some("http");
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        Target { is_tls, host, port: uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 }) }
    }
}

enum Route<'a> {
    Direct,
    /// The proxy receives the request itself.
    Forwarded(&'a Proxy),
    Tunnel(&'a Proxy),
}

fn route<'a>(proxies: &'a Proxies, target: &Target<'_>) -> Route<'a> {
    match proxies.choose(target.is_tls, target.host, target.port) {
        None => Route::Direct,
        Some(proxy) if !target.is_tls && proxy.forwards_requests() => Route::Forwarded(proxy),
        Some(proxy) => Route::Tunnel(proxy),
    }
}

#[derive(Debug, thiserror::Error)]
#[error("through the proxy {0}")]
struct ProxyError(String, #[source] BoxError);

#[derive(Clone)]
struct Connector {
    tls: TlsConnector,
    proxies: Arc<Proxies>,
    timeout: Duration,
    filter: Option<AddressFilter>,
}

impl Connector {
    async fn connect(self, uri: Uri) -> Result<Pooled, BoxError> {
        let target = Target::of(&uri);
        let route = route(&self.proxies, &target);
        let is_forwarded = matches!(route, Route::Forwarded(_));

        let mut stream: Stream = match route {
            Route::Direct => Box::new(self.tcp(uri.clone(), self.filter.clone()).await?),
            Route::Forwarded(proxy) | Route::Tunnel(proxy) => {
                let opened = self.through(proxy, (!is_forwarded).then_some(&target)).await;
                opened.map_err(|error| ProxyError(proxy.address(), error))?
            }
        };

        if target.is_tls {
            stream = Box::new(self.tls.connect(ServerName::try_from(target.host.to_owned())?, stream).await?);
        }
        Ok(Pooled { io: TokioIo::new(stream), is_forwarded })
    }

    async fn through(&self, proxy: &Proxy, tunnel_to: Option<&Target<'_>>) -> Result<Stream, BoxError> {
        let tcp = self.tcp(format!("http://{}", proxy.address()).parse()?, None).await?;
        Ok(match tunnel_to {
            Some(target) => proxy.tunnel(tcp, target.host, target.port).await?,
            None => proxy.secure(tcp).await?,
        })
    }

    async fn tcp(&self, uri: Uri, filter: Option<AddressFilter>) -> Result<TcpStream, BoxError> {
        let mut connector =
            HttpConnector::new_with_resolver(tower::service_fn(move |name| resolve(name, filter.clone())));
        connector.enforce_http(false);
        connector.set_nodelay(true);
        // The addresses of a name share this time.
        connector.set_connect_timeout(Some(self.timeout));
        connector.set_keepalive(Some(KEEPALIVE));
        connector.set_keepalive_interval(Some(KEEPALIVE));
        connector.set_keepalive_retries(Some(3));
        #[cfg(target_os = "linux")]
        connector.set_tcp_user_timeout(Some(KEEPALIVE * 2));

        let connecting: BoxFuture<_> = Box::pin(connector.oneshot(uri));
        Ok(connecting.await?.into_inner())
    }
}

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

async fn resolve(name: Name, filter: Option<AddressFilter>) -> Result<std::vec::IntoIter<SocketAddr>, BoxError> {
    let mut addresses = tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
    if let Some(filter) = filter {
        addresses = filter(name.as_str(), addresses)?;
    }
    Ok(addresses.into_iter())
}

impl tower::Service<Uri> for Connector {
    type Response = Pooled;
    type Error = BoxError;
    type Future = BoxFuture<Result<Pooled, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = tokio::time::timeout(self.timeout, self.clone().connect(uri));
        Box::pin(async { connecting.await.map_err(io::Error::from)? })
    }
}

/// A connection in the pool.
struct Pooled {
    io: TokioIo<Stream>,
    is_forwarded: bool,
}

impl Connection for Pooled {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_forwarded)
    }
}

impl Read for Pooled {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buffer)
    }
}

impl Write for Pooled {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_test_support::assert_rests;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test]
    async fn a_proxy_gets_plain_requests_and_tunnels_the_others() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("u:p@{}", listener.local_addr().unwrap());
        let proxies = Proxies::read(&|name| name.starts_with("HTTP").then(|| url.clone()));
        let client = Client::with_proxies(ServerTrust::Anyone, Duration::from_secs(60), None, proxies.into());

        for (scheme, expected) in [("http", "GET http://a.invalid/x "), ("https", "CONNECT a.invalid:443 ")] {
            let request = Request::get(format!("{scheme}://a.invalid/x")).body(Body::default()).unwrap();
            let receive = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") {
                    head.push(stream.read_u8().await.unwrap().into());
                }
                head
            };

            let (_, head) = tokio::join!(client.send(request), receive);
            assert!(head.starts_with(expected) && head.contains("Basic dTpw"), "{head}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_rests_while_the_peer_neither_sends_nor_reads() {
        let (stream, mut peer) = tokio::io::duplex(8);
        let mut stream = TokioIo::new(Pooled { io: TokioIo::new(Box::new(stream)), is_forwarded: false });
        peer.write_all(b"PRI").await.unwrap();

        assert_rests(stream.read_exact(&mut [0; 64])).await;
        assert_rests(stream.write_all(&[0; 64])).await;
        assert_rests(stream.write_vectored(&[io::IoSlice::new(&[0])])).await;
    }
}
