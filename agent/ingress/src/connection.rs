//! One client's connection: its requests are served, or it is joined to a pod as it is.
//!
//! What a client may hold up by being slow is bounded: the time for a head, its size, the time for a handshake, and the time without a request.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use http::header::{CONNECTION, HeaderValue};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use skiff_routing::{Protocol, Transport};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_rustls::StartHandshake;

use crate::gate::Guest;
use crate::headers::Origin;
use crate::pool::{Busy, Pod, TRIES};
use crate::proxy::Proxy;
use crate::routes::Entry;
use crate::trust::{Shown, Verifier};
use crate::visits::Visits;
use crate::{filters, tls};

pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The head of a request, in bytes.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Requests at once on one connection of HTTP/2, and how often such a client must show that it is there.
const STREAMS_MAX: u32 = 128;
const PING_EVERY: Duration = Duration::from_secs(30);
/// How a connection of HTTP/2 begins (RFC 9113, section 3.4): no method of HTTP/1 does.
const HTTP2: &[u8] = b"PRI";

/// What the connections of one port share.
pub struct Reception {
    pub proxy: Arc<Proxy>,
    pub entry: Entry,
    pub tls: tls::Configs,
    pub head_timeout: Duration,
}

impl Reception {
    /// Serves one client until it goes.
    pub async fn converse(&self, guest: Guest, client: IpAddr) -> io::Result<()> {
        let _ = guest.stream.set_nodelay(true);
        let origin = Origin::new(client, guest.stream.local_addr()?.ip(), self.entry);
        match self.entry.transport {
            Transport::Opaque | Transport::Datagram => self.join(guest, &origin, None).await,
            Transport::Plain => {
                let mut first = [0; HTTP2.len()];
                let length = timeout(self.head_timeout, guest.stream.peek(&mut first)).await??;
                self.speak(guest, origin, first[..length] == *HTTP2).await
            }
            Transport::Tls => self.converse_in_tls(guest, origin).await,
        }
    }

    async fn converse_in_tls(&self, mut guest: Guest, mut origin: Origin) -> io::Result<()> {
        let (hello, heard) = timeout(HANDSHAKE_TIMEOUT, tls::hello(&mut guest.stream)).await??;
        origin.server_name = Some(tls::name(&hello.client_hello()));
        let (protocol, verifier) = self.demands(&origin)?;
        let config = match (protocol, &verifier) {
            (Some(Protocol::Tls), _) => return self.join(guest, &origin, Some(&heard)).await,
            (Some(Protocol::TlsTerminated), _) => self.tls.opaque.clone(),
            (_, Some(verifier)) => self.tls.demanding(verifier),
            (_, None) => self.tls.http.clone(),
        };
        drop(heard);
        let stream = timeout(HANDSHAKE_TIMEOUT, StartHandshake::from_parts(hello, guest).into_stream(config)).await??;
        if protocol == Some(Protocol::TlsTerminated) {
            return self.join(stream, &origin, None).await;
        }
        let (_, session) = stream.get_ref();
        if let Some(verifier) = verifier {
            origin.shown = Shown::new(session.peer_certificates().unwrap_or_default(), &verifier);
        }
        let is_http2 = session.alpn_protocol() == Some(b"h2");
        self.speak(stream, origin, is_http2).await
    }

    /// The protocol of the site that a client asks for, and who checks the certificate that it must show.
    fn demands(&self, origin: &Origin) -> io::Result<(Option<Protocol>, Option<Arc<Verifier>>)> {
        let table = self.proxy.table.borrow();
        let Some(site) = table.routes.site(self.entry, origin.server_name.as_deref().unwrap_or_default()) else {
            return Ok((None, None));
        };
        if !site.is_at(origin.local) {
            return Err(io::Error::other("its Gateway is at other addresses"));
        }
        let verifier = site.clients.as_ref().map(|authorities| {
            let verifier = table.certificates.trust.verifier(authorities).cloned();
            verifier.ok_or_else(|| io::Error::other("its listener has no authority for clients' certificates"))
        });
        Ok((site.protocol, verifier.transpose()?))
    }

    /// The route of a connection, and the pods that are to be asked in turn.
    fn pods(&self, origin: &Origin, is_passed_through: bool) -> Option<(String, Vec<Arc<Pod>>)> {
        let (table, host) = (self.proxy.table.borrow(), origin.server_name.as_deref().unwrap_or_default());
        let site = table.routes.site(self.entry, host).filter(|site| site.is_at(origin.local))?;
        // It may have become another during the handshake, whose pods are not for just anybody's bytes.
        site.protocol.filter(|protocol| matches!(protocol, Protocol::Tcp | Protocol::Tls | Protocol::TlsTerminated))?;
        let action = &site.first(host)?.action;
        let share = filters::draw(&action.shares)?;
        let backend = table.backend(share.target.as_ref()?)?;
        let tls = table.security(site, share.tls.as_ref().filter(|_| !is_passed_through))?;
        let mut tried = Vec::new();
        let next = || self.proxy.pool.next(&backend.endpoints, &tried, tls).inspect(|pod| tried.push(pod.at));
        Some((action.source.clone(), std::iter::from_fn(next).take(TRIES).collect()))
    }

    /// Passes all bytes on. Where the client's own TLS goes through, they begin with those that were `heard` of it.
    async fn join(&self, guest: impl AsyncRead + AsyncWrite, origin: &Origin, heard: Option<&[u8]>) -> io::Result<()> {
        let found = self.pods(origin, heard.is_some());
        let (route, pods) = found.ok_or_else(|| io::Error::other("no route has a backend for it"))?;
        if !self.proxy.quota.admit(&origin.charge, &route) {
            return Err(io::Error::other(format!("the namespace of {route} has too many connections")));
        }
        for pod in pods {
            let _busy = Busy::new(pod.clone());
            let Ok(mut stream) = Box::pin(pod.dial(None)).await else { continue };
            let (client, host) = (origin.client, origin.server_name.as_deref().unwrap_or_default());
            tracing::debug!(target: "access", %client, port = self.entry.port, host, route, pod = %pod.at);
            stream.write_all(heard.unwrap_or_default()).await?;
            return carry(guest, stream, self.head_timeout).await;
        }
        Err(io::Error::other(format!("no pod of {route} takes it")))
    }

    async fn speak<S>(&self, stream: S, origin: Origin, is_http2: bool) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (visits, mut draining) = (Visits::new(), self.proxy.draining.subscribe());
        let (visited, shared) = (visits.clone(), Arc::new((self.proxy.clone(), origin)));
        let service = service_fn(move |request| {
            let (visit, shared) = (is_http2.then(|| visited.begin()), shared.clone());
            // Boxed once, or it is copied at each step of its way to a task.
            Box::pin(async move {
                let (proxy, origin) = &*shared;
                let mut response = proxy.serve(origin, request).await;
                let is_over_quota = response.status() == StatusCode::SERVICE_UNAVAILABLE && !origin.charge.is_held();
                let is_last = is_over_quota || *proxy.draining.borrow();
                // Closing an idle connection would race with the client's next request. This way the client knows first.
                if !is_http2 && is_last && response.status() != StatusCode::SWITCHING_PROTOCOLS {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                Ok::<_, Infallible>(response.map(|answer| answer.during(visit)))
            })
        });
        if !is_http2 {
            let mut builder = http1::Builder::new();
            builder.timer(TokioTimer::new()).header_read_timeout(self.head_timeout).max_buf_size(HEAD_BYTES_MAX);
            let connection = builder.serve_connection(TokioIo::new(stream), service).with_upgrades();
            return connection.await.map_err(io::Error::other);
        }
        let drain = async { drop(draining.wait_for(|is| *is).await) };
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.timer(TokioTimer::new()).max_concurrent_streams(STREAMS_MAX).keep_alive_interval(PING_EVERY);
        builder.max_header_list_size(HEAD_BYTES_MAX as u32).adaptive_window(true);
        let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
        tokio::select! {
            ended = &mut connection => return ended.map_err(io::Error::other),
            () = visits.idle(self.head_timeout) => {}
            () = drain => {}
        }
        connection.as_mut().graceful_shutdown();
        // Who does not go is cut off after the same time again.
        tokio::select! {
            ended = &mut connection => ended.map_err(io::Error::other),
            () = visits.idle(2 * self.head_timeout) => Ok(()),
        }
    }
}

/// Both ways until both have ended. A client whose pod has said its last has `patience` to do the same: it holds one of the node's places.
async fn carry(
    client: impl AsyncRead + AsyncWrite,
    pod: impl AsyncRead + AsyncWrite,
    patience: Duration,
) -> io::Result<()> {
    let ((from_client, to_client), (from_pod, to_pod)) = (tokio::io::split(client), tokio::io::split(pod));
    let (mut up, mut down) = (pin!(one_way(from_client, to_pod)), pin!(one_way(from_pod, to_client)));
    tokio::select! {
        ended = &mut up => { ended?; down.await }
        ended = &mut down => { ended?; timeout(patience, up).await? }
    }
}

async fn one_way(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    tokio::io::copy(&mut from, &mut to).await?;
    to.shutdown().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_does_not_stay_after_its_pod() {
        let ((_silent, client), (_, pod)) = (tokio::io::duplex(8), tokio::io::duplex(8));
        let ended = timeout(Duration::from_secs(30), carry(client, pod, Duration::from_millis(10))).await;
        assert_eq!(ended.unwrap().unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
