//! Tunnels connections through a node's agent, to its CSI drivers and its administration API. The node proxy of the
//! Kubernetes API cannot reach either.

use crate::ServerState;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::Request;
use http::header::{CONTENT_TYPE, HOST};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde::Serialize;
use skiff_api::status::Status;
use skiff_csi_controller::Dial;
use skiff_fleet::{CallError, CallStream, Calls};
use skiff_proto::fleet as pb;
use skiff_routes::{Endpoint, Route, Stream};
use std::sync::Arc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

const PIPE_BYTES: usize = 256 << 10;
/// Half of a stream's flow-control window.
const FRAME_BYTES: usize = 128 << 10;

pub fn dial(calls: Arc<Calls>) -> Dial {
    Arc::new(move |node, driver| {
        let calls = calls.clone();
        Box::pin(async move {
            let connection = connect(&calls, &node, pb::call::Kind::Driver(driver)).await;
            Ok(skiff_csi::calls::channel_over(connection.map_err(|error| error.to_string())?))
        })
    })
}

/// Calls a route of a node's administration API. The response is streamed.
pub(crate) async fn request<Q: Serialize, R>(
    server: &ServerState,
    node: &str,
    route: &Route<Q, R>,
    request: &Q,
) -> Result<Response, Status> {
    send(server, node, encode(&route.endpoint, request)?).await
}

/// Like [`request`], for a route whose request is a stream.
pub(crate) async fn upload<R>(
    server: &ServerState,
    node: &str,
    route: &Route<Stream, R>,
    body: Body,
) -> Result<Response, Status> {
    send(server, node, with_body(&route.endpoint, &route.endpoint.path, body)?).await
}

/// Builds the HTTP request for one of an agent's routes.
pub(crate) fn encode(endpoint: &Endpoint, request: &impl Serialize) -> Result<Request<Body>, Status> {
    let json = skiff_json::to_vec(request).map_err(Status::internal_error)?;
    let (path, body) = endpoint.encode(json).map_err(Status::internal_error)?;
    with_body(endpoint, &path, body.into())
}

fn with_body(endpoint: &Endpoint, path: &str, body: Body) -> Result<Request<Body>, Status> {
    let head = Request::builder().method(endpoint.method.as_str()).uri(path);
    head.header(HOST, "node").header(CONTENT_TYPE, "application/json").body(body).map_err(Status::internal_error)
}

pub(crate) async fn send(server: &ServerState, node: &str, request: Request<Body>) -> Result<Response, Status> {
    let connection = connect(&server.calls, node, pb::call::Kind::Admin(pb::Http {})).await;
    let connection =
        connection.map_err(|error| Status::service_unavailable(format!("{error}; check that its agent is running")))?;
    let failed = |error: hyper::Error| {
        let hint = "its agent has stopped, or is of a release that does not support this request";
        Status::failure(502, "BadGateway", format!("node {node} did not respond ({error}): {hint}"))
    };
    let (mut sender, connection) = http1::handshake(TokioIo::new(connection)).await.map_err(failed)?;
    tokio::spawn(connection);
    Ok(sender.send_request(request).await.map_err(failed)?.map(Body::new))
}

async fn connect(calls: &Calls, node: &str, kind: pb::call::Kind) -> Result<DuplexStream, CallError> {
    let stream = calls.open(node, kind).await?;
    let (local, remote) = tokio::io::duplex(PIPE_BYTES);
    tokio::spawn(relay(stream, remote));
    Ok(local)
}

/// Copies in both directions until one side closes.
async fn relay(CallStream { send, mut receive, cancel_handle }: CallStream, connection: DuplexStream) {
    let (mut read, mut write) = tokio::io::split(connection);

    let downstream = async {
        while let Some(frame) = receive.recv().await {
            if frame.channel != 0 || write.write_all(&frame.data).await.is_err() {
                return;
            }
        }
    };

    let upstream = async {
        let mut buffer = vec![0; FRAME_BYTES];
        while let Ok(count @ 1..) = read.read(&mut buffer).await {
            let frame = pb::Frame { data: Bytes::copy_from_slice(&buffer[..count]), ..Default::default() };
            if send.send(frame).await.is_err() {
                return;
            }
        }
    };

    tokio::select! { () = downstream => {}, () = upstream => {} }
    cancel_handle.cancel().await;
}
