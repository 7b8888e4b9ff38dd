//! Connections to pods: which pod is next, and which connections are kept for the next request.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::header::HOST;
use http::uri::{Authority, Scheme};
use http::{Request, Response, Uri, Version};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::connector::Connector;
use crate::table::Speaks;
use crate::trust::Numbered;
use crate::upload::Upload;

/// Within a cluster a pod takes a connection at once. Who does not within this time is given up, and another asked.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// A handshake of TLS is work for the pod's program, which may be busy.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// Unused connections that are kept to one pod, and for how long.
const IDLE_MAX: usize = 256;
const IDLE_FOR: Duration = Duration::from_secs(60);
/// How often a pod that is asked in HTTP/2 must show that it is there.
const PING_EVERY: Duration = Duration::from_secs(20);

/// Pods that are asked for one request or connection before it is given up.
pub const TRIES: usize = 3;

/// How pods are spoken to; None: without TLS.
pub type Security<'t> = Option<&'t Arc<Numbered<Connector>>>;

/// A connection to a pod, with TLS or without.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// The pods that are known.
#[derive(Default)]
pub struct Pool {
    /// By address and the number of the connector, or 0: a connection is for those only who would have made it the same way.
    pods: Mutex<HashMap<(SocketAddr, u64), Arc<Pod>>>,
}

/// A port of a pod.
pub struct Pod {
    pub at: SocketAddr,
    tls: Option<Arc<Numbered<Connector>>>,
    /// Requests that it has not answered whole yet.
    under_way: AtomicUsize,
    idle: Mutex<Vec<(Instant, http1::SendRequest<Upload>)>>,
    /// One connection carries all requests.
    shared: Mutex<Option<http2::SendRequest<Upload>>>,
}

/// A request that is under way, for as long as this is kept.
pub struct Busy(Arc<Pod>);

/// Why a pod gave no answer.
pub enum Failure {
    /// It has seen nothing of the request, which may go to another.
    NotSent { request: Box<Request<Upload>>, why: String },
    /// It may have begun to work on it.
    Lost { why: String },
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Busy {
    pub fn new(pod: Arc<Pod>) -> Busy {
        pod.under_way.fetch_add(1, Ordering::Relaxed);
        Busy(pod)
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.under_way.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Two of those that were not tried yet, beginning at two places; the same one twice where no other is left.
fn two(all: &[SocketAddr], tried: &[SocketAddr], begin: [usize; 2]) -> Option<[SocketAddr; 2]> {
    let from = |begin: usize, but: Option<SocketAddr>| {
        let round = (0..all.len()).map(|n| all[(begin + n) % all.len()]);
        round.into_iter().find(|at| !tried.contains(at) && Some(*at) != but)
    };
    let first = from(begin[0], None)?;
    Some([first, from(begin[1], Some(first)).unwrap_or(first)])
}

impl Pool {
    /// The less busy of two that are drawn: as even as looking at all, without everybody running to the same one. None where all were tried.
    pub fn next(&self, all: &[SocketAddr], tried: &[SocketAddr], tls: Security<'_>) -> Option<Arc<Pod>> {
        let begin = [rand::random_range(0..all.len().max(1)), rand::random_range(0..all.len().max(1))];
        let drawn = two(all, tried, begin)?;
        let (number, mut pods) = (tls.map_or(0, |tls| tls.number), lock(&self.pods));
        let mut pod = |at| pods.entry((at, number)).or_insert_with(|| Arc::new(Pod::new(at, tls))).clone();
        let (first, second) = (pod(drawn[0]), (drawn[1] != drawn[0]).then(|| pod(drawn[1])));
        drop(pods);
        Some(second.filter(|second| second.under_way() < first.under_way()).unwrap_or(first))
    }

    /// Forgets pods to which no request goes any more, with what is kept to them, and connections that nobody has used for long. What is under way ends by itself.
    pub fn tidy(&self, wanted: impl Iterator<Item = SocketAddr>, connectors: impl Iterator<Item = u64>) {
        let wanted: HashSet<_> = wanted.collect();
        let connectors: HashSet<_> = connectors.chain([0]).collect();
        lock(&self.pods).retain(|(at, connector), pod| {
            lock(&pod.idle).retain(|(since, kept)| since.elapsed() < IDLE_FOR && !kept.is_closed());
            wanted.contains(at) && connectors.contains(connector)
        });
    }
}

impl Pod {
    fn new(at: SocketAddr, tls: Security<'_>) -> Pod {
        Pod { at, tls: tls.cloned(), under_way: AtomicUsize::new(0), idle: Mutex::default(), shared: Mutex::default() }
    }

    pub fn under_way(&self) -> usize {
        self.under_way.load(Ordering::Relaxed)
    }

    /// A new connection. `protocol` is what TLS is to announce, if there is TLS.
    pub async fn dial(&self, protocol: Option<&str>) -> Result<Box<dyn Stream>, String> {
        let stream = timeout(CONNECT_MAX, TcpStream::connect(self.at)).await;
        let stream = stream.map_err(|_| "it takes no connection".to_owned())?.map_err(|error| error.to_string())?;
        let _ = stream.set_nodelay(true);
        let Some(tls) = &self.tls else { return Ok(Box::new(stream)) };
        match timeout(HANDSHAKE_MAX, tls.made.connect(stream, protocol)).await.unwrap_or_else(|late| Err(late.into())) {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => {
                // No status can tell that a pod's certificate is not the one that its policy expects.
                tracing::info!(pod = %self.at, %error, "TLS to a pod fails");
                Err(error.to_string())
            }
        }
    }

    /// Sends a request, over a connection that was kept or a new one; gives the answer as soon as its head is there. Dialling is rare and large, so it is boxed: each request
    /// would carry its room.
    pub async fn send(
        self: &Arc<Pod>,
        request: Request<Upload>,
        speaks: Speaks,
    ) -> Result<Response<Incoming>, Failure> {
        match speaks {
            Speaks::Http1 => self.send_http1(request).await,
            Speaks::Http2 => self.send_http2(request).await,
        }
    }

    async fn send_http1(self: &Arc<Pod>, mut request: Request<Upload>) -> Result<Response<Incoming>, Failure> {
        *request.version_mut() = Version::HTTP_11;
        loop {
            let kept = self.kept();
            let is_kept = kept.is_some();
            let mut connection = match kept {
                Some(kept) => kept,
                None => match Box::pin(self.dial_http1()).await {
                    Ok(new) => new,
                    Err(why) => return Err(Failure::NotSent { request: Box::new(request), why }),
                },
            };
            match connection.try_send_request(request).await {
                Ok(response) => {
                    self.keep(connection);
                    return Ok(response);
                }
                Err(error) => match failure(error) {
                    // The pod has closed it meanwhile.
                    Failure::NotSent { request: back, .. } if is_kept => request = *back,
                    failure => return Err(failure),
                },
            }
        }
    }

    fn kept(&self) -> Option<http1::SendRequest<Upload>> {
        let mut idle = lock(&self.idle);
        loop {
            let (since, kept) = idle.pop()?;
            if since.elapsed() < IDLE_FOR && kept.is_ready() {
                return Some(kept);
            }
        }
    }

    async fn dial_http1(&self) -> Result<http1::SendRequest<Upload>, String> {
        let stream = TokioIo::new(self.dial(Some("http/1.1")).await?);
        let (sender, connection) = http1::handshake(stream).await.map_err(|error| error.to_string())?;
        // How it ended is told to who waits for an answer.
        tokio::spawn(async move { drop(connection.with_upgrades().await) });
        Ok(sender)
    }

    /// Keeps a connection once its answer was read to the end.
    fn keep(self: &Arc<Pod>, mut connection: http1::SendRequest<Upload>) {
        // A short answer has come whole with its head.
        if connection.is_ready() {
            return self.put_back(connection);
        }
        let pod = self.clone();
        tokio::spawn(async move {
            if connection.ready().await.is_ok() {
                pod.put_back(connection);
            }
        });
    }

    fn put_back(&self, connection: http1::SendRequest<Upload>) {
        let mut idle = lock(&self.idle);
        if idle.len() < IDLE_MAX {
            idle.push((Instant::now(), connection));
        }
    }

    async fn send_http2(&self, mut request: Request<Upload>) -> Result<Response<Incoming>, Failure> {
        *request.version_mut() = Version::HTTP_2;
        let Some(whole) = self.whole_uri(&request) else {
            return Err(Failure::NotSent { request: Box::new(request), why: "the request names no host".into() });
        };
        *request.uri_mut() = whole;
        loop {
            let kept = lock(&self.shared).clone().filter(|kept| !kept.is_closed());
            let is_kept = kept.is_some();
            let mut connection = match kept {
                Some(kept) => kept,
                None => match Box::pin(self.dial_http2()).await {
                    Ok(new) => new,
                    Err(why) => return Err(Failure::NotSent { request: Box::new(request), why }),
                },
            };
            match connection.try_send_request(request).await.map_err(failure) {
                Ok(response) => return Ok(response),
                Err(Failure::NotSent { request: back, .. }) if is_kept => {
                    *lock(&self.shared) = None;
                    request = *back;
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// HTTP/2 says there what HTTP/1 says in the Host header.
    fn whole_uri(&self, request: &Request<Upload>) -> Option<Uri> {
        let mut parts = request.uri().clone().into_parts();
        parts.scheme = Some(if self.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP });
        parts.authority = Some(Authority::try_from(request.headers().get(HOST)?.as_bytes()).ok()?);
        Uri::from_parts(parts).ok()
    }

    async fn dial_http2(&self) -> Result<http2::SendRequest<Upload>, String> {
        let stream = TokioIo::new(self.dial(Some("h2")).await?);
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.timer(TokioTimer::new()).keep_alive_interval(PING_EVERY).adaptive_window(true);
        let (sender, connection) = builder.handshake(stream).await.map_err(|error| error.to_string())?;
        tokio::spawn(async move { drop(connection.await) });
        *lock(&self.shared) = Some(sender.clone());
        Ok(sender)
    }
}

fn failure(mut error: TrySendError<Request<Upload>>) -> Failure {
    let request = error.take_message().map(Box::new);
    let why = words(&error.into_error());
    match request {
        Some(request) => Failure::NotSent { request, why },
        None => Failure::Lost { why },
    }
}

/// An error with its causes.
fn words(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_are_drawn_of_those_that_are_left() {
        let at = |n: u8| SocketAddr::from(([10, 42, 0, n], 80));
        let all: Vec<_> = (0..4).map(at).collect();
        let check = |tried: &[u8], begin: [usize; 2], expect: Option<[u8; 2]>| {
            let tried: Vec<_> = tried.iter().copied().map(at).collect();
            assert_eq!(two(&all, &tried, begin), expect.map(|both| both.map(at)), "{tried:?} {begin:?}");
        };
        check(&[], [0, 2], Some([0, 2]));
        check(&[], [3, 3], Some([3, 0]));
        check(&[0, 1], [0, 0], Some([2, 3]));
        check(&[0, 1, 3], [3, 1], Some([2, 2]));
        check(&[0, 1, 2, 3], [0, 0], None);
        assert_eq!(two(&[], &[], [0, 0]), None);
    }
}
