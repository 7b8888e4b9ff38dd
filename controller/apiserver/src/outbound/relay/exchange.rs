//! Proxies one HTTP/1.1 request over an existing connection, streaming both bodies. When either side disconnects, the
//! other is closed too.

use crate::outbound::dialer::Connection;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::{Request, StatusCode};
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::client::conn::http1;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::AsyncWriteExt as _;
use tokio_util::task::AbortOnDropHandle;

/// Maximum size of response headers, the same as for requests.
const HEADERS_BYTES_MAX: usize = 64 * 1024;

/// The connection task, aborted when the response is dropped.
type ConnectionTask = AbortOnDropHandle<()>;

/// Sends the request and returns once the response headers arrive. On a protocol upgrade, the client's connection (from
/// the request's extensions) is spliced to this one.
///
/// # Errors
/// A message that describes why there is no response.
pub async fn exchange(connection: Connection, mut request: Request<Body>) -> Result<Response, String> {
    let client = request.extensions_mut().remove::<OnUpgrade>();

    let mut builder = http1::Builder::new();
    builder.max_buf_size(HEADERS_BYTES_MAX);
    let (mut sender, driver) = builder.handshake(TokioIo::new(connection)).await.map_err(|error| cause(&error))?;
    let connection_task = ConnectionTask::new(tokio::spawn(async move {
        if let Err(error) = driver.with_upgrades().await {
            tracing::debug!("proxy backend connection failed: {}", cause(&error));
        }
    }));

    let response = sender.send_request(request).await.map_err(|error| cause(&error))?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let client = client.ok_or("the client's connection does not support protocol upgrades")?;
        return Ok(join(client, response, connection_task));
    }

    Ok(response.map(|body| Body::new(ConnectionBody { body, _task: connection_task })))
}

/// The root cause of an error.
fn cause(error: &dyn Error) -> String {
    let mut root = error;
    while let Some(source) = root.source() {
        root = source;
    }
    root.to_string()
}

/// A body that keeps its connection alive.
struct ConnectionBody {
    body: Incoming,
    _task: ConnectionTask,
}

impl hyper::body::Body for ConnectionBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

fn join(client: OnUpgrade, mut response: http::Response<Incoming>, connection_task: ConnectionTask) -> Response {
    let server = hyper::upgrade::on(&mut response);
    tokio::spawn(async move {
        let upgraded = tokio::try_join!(client, server);
        // The connection task is finished after the upgrade.
        drop(connection_task);
        match upgraded {
            Ok((client, server)) => copy(client, server).await,
            Err(error) => tracing::debug!("failed to upgrade the proxied connection: {}", cause(&error)),
        }
    });
    response.map(|_| Body::empty())
}

/// Copies in both directions until one side closes. The server's remaining data is still delivered.
async fn copy(client: Upgraded, server: Upgraded) {
    let (mut from_client, mut to_client) = tokio::io::split(TokioIo::new(client));
    let (mut from_server, mut to_server) = tokio::io::split(TokioIo::new(server));
    let downstream = async {
        let _ = tokio::io::copy(&mut from_server, &mut to_client).await;
        let _ = to_client.shutdown().await;
    };
    tokio::select! {
        () = downstream => {}
        _ = tokio::io::copy(&mut from_client, &mut to_server) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt as _;
    use skiff_test_support::assert_rests;
    use tokio::io::AsyncReadExt as _;

    #[tokio::test(start_paused = true)]
    async fn body_rests_while_the_backend_is_silent() {
        let (connection, mut backend) = tokio::io::duplex(1024);
        let respond = async {
            backend.read_u8().await.unwrap();
            backend.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na").await.unwrap();
        };
        let (response, ()) = tokio::join!(exchange(Box::new(connection), Request::new(Body::empty())), respond);

        let mut body = response.unwrap().into_body();
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "a");
        assert_rests(body.frame()).await;
    }
}
