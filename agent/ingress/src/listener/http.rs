//! Serves the HTTP requests of one client connection, until the client closes it or it has been idle for too long.

use crate::backend::http1::connection::Input;
use crate::backend::http1::inbound::Inbound;
use crate::listener::batch::Batched;
use crate::listener::head_timer::HeadTimer;
use crate::listener::leaving::Tracked;
use crate::request::client_body::ClientBody;
use crate::request::headers::ClientInfo;
use crate::request::proxy::Proxy;
use crate::request::relay;
use crate::request::response::ResponseBody;
use http::header::{CONNECTION, HeaderValue};
use http::{Request, Response, StatusCode};
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::convert::Infallible;
use std::io;
use std::os::fd::AsRawFd;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

/// Maximum size of the request headers.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Concurrent streams per HTTP/2 connection, and the keep-alive ping interval.
const STREAMS_MAX: u32 = 128;
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// How much of a response may wait for a slow client in each layer: in an HTTP/2 stream, and in TLS.
pub const SEND_BUFFER_BYTES: usize = 33 << 10;

/// What the requests of a connection share.
pub struct HttpConnection {
    proxy: Arc<Proxy>,
    origin: ClientInfo,
    head_timeout: Duration,
    /// Whether a part of an HTTP/1 request's body has not been read yet.
    is_uploading: Arc<AtomicBool>,
}

impl HttpConnection {
    pub fn new(proxy: Arc<Proxy>, origin: ClientInfo, head_timeout: Duration) -> Arc<HttpConnection> {
        Arc::new(HttpConnection { proxy, origin, head_timeout, is_uploading: Arc::default() })
    }

    pub async fn serve_http1<S>(self: Arc<Self>, stream: S) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + AsRawFd + Unpin + Send + 'static,
    {
        let mut tracked = self.proxy.leaving.track(self.origin.local);
        let relayed = relay::serve(&self.proxy, &self.origin, stream, self.head_timeout, &mut tracked).await?;
        let Some((stream, input, deadline)) = relayed else { return Ok(()) };

        self.attribute(&input.bytes);
        Box::pin(self.serve_general(stream, input, deadline, tracked)).await
    }

    /// Counts the connection for the site that it names, because its request may never be complete.
    fn attribute(&self, head: &[u8]) {
        let table = self.proxy.table.borrow();
        let host = host_in(head).unwrap_or_default();
        let site = table.routes.at(self.origin.local).site(self.origin.entry, &host);
        if let Some(rule) = site.and_then(|site| site.first(&host)) {
            self.proxy.limiter.attribute(&self.origin.activity, rule);
        }
    }

    /// Continues an HTTP/1 connection with hyper. `deadline` is for the head that begins in `input`.
    async fn serve_general<S>(
        self: Arc<Self>,
        stream: S,
        input: Input,
        deadline: Instant,
        mut tracked: Tracked,
    ) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let stream = TokioIo::new(Inbound::new(stream, input, self.is_uploading.clone()));
        let service = service_fn(|request| self.clone().respond(request, false));
        let mut connection = pin!(
            http1::Builder::new()
                .timer(HeadTimer::new(deadline))
                .header_read_timeout(self.head_timeout)
                .max_buf_size(HEAD_BYTES_MAX)
                .serve_connection(stream, service)
                .with_upgrades()
        );

        tokio::select! {
            biased;
            result = connection.as_mut() => return result.map_err(io::Error::other),
            () = tracked.due(|| self.origin.activity.idle_since()) => connection.as_mut().graceful_shutdown(),
        }
        connection.await.map_err(io::Error::other)
    }

    pub async fn serve_http2<S>(self: Arc<Self>, stream: S) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let activity = &self.origin.activity;
        let mut tracked = self.proxy.leaving.track(self.origin.local);
        let mut draining = self.proxy.draining.subscribe();

        let [stream, batch] = Batched::pair(stream);
        let service = service_fn(|request| self.clone().respond(request, true));
        let mut connection = Box::pin(
            http2::Builder::new(TokioExecutor::new())
                .timer(TokioTimer::new())
                .max_concurrent_streams(STREAMS_MAX)
                .keep_alive_interval(PING_INTERVAL)
                .max_header_list_size(HEAD_BYTES_MAX as u32)
                .max_send_buf_size(SEND_BUFFER_BYTES)
                .adaptive_window(true)
                .serve_connection(TokioIo::new(stream), service),
        );

        // Pings would hold the connection open forever, so only requests count as activity.
        tokio::select! {
            biased;
            result = batch.drive(connection.as_mut()) => return result,
            () = activity.idle(self.head_timeout) => {}
            _ = draining.wait_for(|is_draining| *is_draining) => {}
            () = tracked.due(|| activity.idle_since()) => {}
        }

        connection.as_mut().graceful_shutdown();
        // A client that ignores GOAWAY is disconnected after a second timeout.
        tokio::select! {
            result = batch.drive(connection.as_mut()) => result,
            () = activity.idle(2 * self.head_timeout) => Ok(()),
        }
    }

    /// Boxed once, to avoid copying the future at each step before it is spawned.
    fn respond(
        self: Arc<Self>,
        request: Request<Incoming>,
        is_http2: bool,
    ) -> Pin<Box<impl Future<Output = Result<Response<ResponseBody>, Infallible>>>> {
        let activity_guard = self.origin.activity.begin();
        Box::pin(async move {
            let HttpConnection { proxy, origin, is_uploading, .. } = &*self;
            // hyper cannot skip unread chunks, even if they have all arrived.
            let is_chunked = !is_http2 && request.body().size_hint().exact().is_none();
            let request = request.map(|body| ClientBody::new(body, is_http2, origin.activity.clone()));
            let mut response = proxy.serve(origin, request).await;

            let status = response.status();
            let is_over_quota = status == StatusCode::SERVICE_UNAVAILABLE && !origin.activity.is_charged();
            let is_rejected_early = status.as_u16() >= 300 && (is_chunked || is_uploading.load(Ordering::Relaxed));
            let is_last = !is_http2 && (is_over_quota || is_rejected_early || proxy.is_closing(origin));
            // Closing an idle connection would race with the client's next request. This way the client knows first.
            if is_last && status != StatusCode::SWITCHING_PROTOCOLS {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok(response.map(|body| body.with_guard(activity_guard)))
        })
    }
}

/// The host name in the beginning of an HTTP/1 request. It is not validated, and routes nothing.
fn host_in(head: &[u8]) -> Option<String> {
    let lines = head.split(|byte| *byte == b'\n').take_while(|line| !line.trim_ascii().is_empty());
    let (_, value) = lines
        .filter_map(|line| line.split_at_checked("host:".len()))
        .find(|(name, _)| name.eq_ignore_ascii_case(b"host:"))?;

    let name = value.trim_ascii().split(|byte| *byte == b':').next()?;
    Some(str::from_utf8(name).ok()?.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_head_names_its_host() {
        for (head, expected) in [
            ("GET / HTTP/1.1\r\nHOST: Shop.test:80\r\nx", Some("shop.test")),
            ("GET / HTTP/1.1\r\nx-host: a\r\nhost:b", Some("b")),
            ("POST / HTTP/1.1\r\n\r\nhost: body", None),
            ("GET / HT", None),
        ] {
            assert_eq!(host_in(head.as_bytes()).as_deref(), expected, "{head}");
        }
    }
}
