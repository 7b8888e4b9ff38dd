//! Forwards the page's requests to the API.
//!
//! A browser opens at most six HTTP/1.1 connections to a host, so everything long-lived travels over WebSockets, which
//! do not count. On those, binary messages are data, and a text message is the Status of a failure.

use crate::failure::Failure;
use crate::upstream::Upstream;
use axum::body::{Body, Bytes};
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{Request, State};
use axum::http::header::{CONTENT_TYPE, WARNING};
use axum::http::{HeaderMap, Method, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures_util::{SinkExt as _, StreamExt as _};
use http_body_util::BodyExt as _;
use skiff_client::Api;
use tokio_tungstenite::tungstenite;

/// The path and query after the route's first segment.
fn api_path(uri: &Uri) -> &str {
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    path[1..].find('/').map_or("/", |index| &path[index + 1..])
}

fn server_lost() -> Failure {
    Failure::new(503, "lost the connection to the API server")
}

/// Middleware that cancels a read when its server fails. Other methods may be actions that outlast a server.
pub async fn cancel_reads(State(upstream): State<Upstream>, request: Request, next: Next) -> Response {
    let is_read = request.method() == Method::GET;
    tokio::select! {
        response = next.run(request) => response,
        () = upstream.lost(), if is_read => server_lost().into_response(),
    }
}

/// Only JSON keeps its media type, and no other header but `Warning` passes, since a proxied pod chooses its own.
pub async fn request(
    State(upstream): State<Upstream>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Failure> {
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("application/json");
    let api = upstream.api();
    let lost = upstream.lost();
    let response = tokio::select! {
        response = api.send(method.as_str(), api_path(&uri), content_type, body) => response?,
        () = lost => return Err(server_lost()),
    };

    let is_json = response.headers().get(CONTENT_TYPE).is_some_and(|content_type| content_type == "application/json");
    let content_type = if is_json { "application/json" } else { "text/plain; charset=utf-8" };
    let builder = Response::builder().status(response.status()).header(CONTENT_TYPE, content_type);
    let builder =
        response.headers().get_all(WARNING).iter().fold(builder, |builder, value| builder.header(WARNING, value));
    Ok(builder.body(Body::from_stream(response.into_body().into_data_stream().take_until(upstream.lost())))?)
}

/// Upgrades before it calls the API, because a browser performs one WebSocket handshake at a time.
pub async fn websocket(State(upstream): State<Upstream>, uri: Uri, upgrade: WebSocketUpgrade) -> Response {
    upgrade.protocols(["skiff"]).on_upgrade(move |mut page| async move {
        let api = upstream.api();
        let lost = upstream.lost();
        let relay = async {
            if uri.path().starts_with("/socket/") {
                relay_socket(&api, api_path(&uri), &mut page).await
            } else {
                relay_stream(&api, api_path(&uri), &mut page).await
            }
        };

        let result = tokio::select! {
            result = relay => result,
            () = lost => Err(server_lost()),
        };
        if let Err(failure) = result {
            let _ = page.send(Message::text(failure.status().to_string())).await;
        }
        let _ = page.close().await;
    })
}

async fn relay_stream(api: &Api, path: &str, page: &mut WebSocket) -> Result<(), Failure> {
    let mut chunks = api.stream(path, "application/json, */*").await?.into_data_stream();
    loop {
        tokio::select! {
            chunk = chunks.next() => match chunk {
                Some(chunk) => page.send(Message::Binary(chunk?)).await?,
                None => return Ok(()),
            },
            // The page sends nothing but its close.
            _ = page.recv() => return Ok(()),
        }
    }
}

async fn relay_socket(api: &Api, path: &str, page: &mut WebSocket) -> Result<(), Failure> {
    let (mut to_pod, mut from_pod) = api.websocket(path, "v5.channel.k8s.io").await?.split();
    let (mut to_page, mut from_page) = page.split();

    let input = async {
        while let Some(Ok(message)) = from_page.next().await {
            if let Message::Binary(data) = message {
                to_pod.send(tungstenite::Message::Binary(data)).await?;
            }
        }
        Ok(())
    };

    let output = async {
        while let Some(message) = from_pod.next().await {
            match message? {
                tungstenite::Message::Binary(data) => to_page.send(Message::Binary(data)).await?,
                tungstenite::Message::Close(_) => break,
                _ => {}
            }
        }
        Ok(())
    };

    tokio::select! {
        result = input => result,
        result = output => result,
    }
}

/// Sends the state of the connection to the cluster, and then each change.
pub async fn connection(State(upstream): State<Upstream>, upgrade: WebSocketUpgrade) -> Response {
    upgrade.protocols(["skiff"]).on_upgrade(move |mut page| async move {
        let mut changes = upstream.0.subscribe();
        loop {
            let summary = changes.borrow_and_update().summary().to_string();
            let _ = page.send(Message::text(summary)).await;
            tokio::select! {
                _ = changes.changed() => {}
                _ = page.recv() => return,
            }
        }
    })
}
