//! Calls a node's agent about its volumes. Data flows through this server, because nodes may not reach each other.

use crate::ServerState;
use crate::messaging::tunnel;
use anyhow::{Context as _, anyhow, bail};
use axum::body::{Body, to_bytes};
use axum::response::Response;
use http::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;
use skiff_api::status::Status;
use skiff_routes::agent::volumes as routes;
use skiff_routes::{Endpoint, Route, Stream};
use skiff_storage::volume_classes::Class;
use skiff_storage::volume_moves::{Move, MovedVolume, Step, StepRequest};
use skiff_view::{Key, View};
use std::time::{Duration, Instant};

const RESPONSE_BYTES_MAX: usize = 16 << 20;
const ERROR_BYTES_MAX: usize = 1000;
/// A call can take hours, so it has no timeout. It fails once its node has sent no heartbeat for this long.
const SILENCE_MAX: Duration = Duration::from_secs(8);
/// Work that any node can do is not given to one that has been silent for this long.
const LIVE_SILENCE_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The agent does not have the route. COMPAT(0.4): those agents lack `/layers`, and earlier ones more.
#[derive(Debug, thiserror::Error)]
#[error("node {0} runs an older release; run `skiff upgrade`")]
pub struct OlderRelease(String);

/// One end of a move.
#[derive(Clone, Copy, PartialEq)]
pub enum Side {
    Source,
    Target,
}

impl Side {
    pub fn node(self, moving: &Move) -> &str {
        if self == Side::Source { &moving.from } else { &moving.to }
    }

    pub fn is_replicated(self, moving: &Move) -> bool {
        moving.class == Some(if self == Side::Source { Class::LocalPath } else { Class::Replicated })
    }

    pub fn volume(self, moving: &Move, volume: &MovedVolume) -> MovedVolume {
        if self == Side::Source { volume.clone() } else { moving.copy_of(volume) }
    }
}

fn is_live(server: &ServerState, view: &View, node: &str) -> bool {
    let is_ready = view.nodes.get(&Key::new("", node)).is_some_and(|node| skiff_reconcile::is_node_ready(node));
    is_ready && server.heartbeats.silence(node, Instant::now()).is_some_and(|silence| silence < LIVE_SILENCE_MAX)
}

/// A live machine that holds a copy of the replicated storage. The choice is stable, as incremental backups need.
pub fn storage_machine(server: &ServerState, view: &View, preferred: &str) -> anyhow::Result<String> {
    let live = view.storage_machines().into_iter().filter(|node| is_live(server, view, node));
    live.min_by_key(|node| (view.is_excluded_from_storage(node), node != preferred))
        .context("no machine of the replicated storage is ready; see `skiff storage status`")
}

/// The node that takes snapshots of a replicated volume. That of its pod can flush the file system and run hooks.
pub fn snapshot_reader(server: &ServerState, view: &View, claim: &Key) -> anyhow::Result<String> {
    let pods = view.pods_with_claim(claim).map(|(_, pod)| pod).filter(|pod| !pod.is_finished());
    let reachable = pods.filter(|pod| pod.node.as_deref().is_some_and(|node| is_live(server, view, node)));

    match reachable.min_by_key(|pod| &*pod.phase != "Running").and_then(|pod| pod.node.as_deref()) {
        Some(node) => Ok(node.into()),
        None => storage_machine(server, view, ""),
    }
}

pub async fn call<Q: Serialize, R: DeserializeOwned>(
    server: &ServerState,
    node: &str,
    route: &Route<Q, R>,
    request: &Q,
) -> anyhow::Result<R> {
    call_opaque(server, node, &route.endpoint, request).await
}

/// Like [`call`] with other types, for JSON that passes through this server.
pub async fn call_opaque<T: DeserializeOwned>(
    server: &ServerState,
    node: &str,
    endpoint: &Endpoint,
    request: &impl Serialize,
) -> anyhow::Result<T> {
    let request = tunnel::encode(endpoint, request)?;
    let exchange = async {
        let body = body_of(node, tunnel::send(server, node, request).await).await?;
        let body = to_bytes(body, RESPONSE_BYTES_MAX).await?;
        skiff_json::from_slice(&body).with_context(|| format!("decoding the response of node {node}"))
    };
    while_alive(server, node, exchange).await
}

/// Takes a step for each volume of a move. Returns whether no pod on the node uses any of them.
pub async fn step(server: &ServerState, side: Side, moving: &Move, step: Step) -> anyhow::Result<bool> {
    let route = if side.is_replicated(moving) { &routes::IMAGE_STEP } else { &routes::STEP };
    let mut is_unused = true;
    for volume in &moving.volumes {
        let request = StepRequest { id: moving.id, volume: side.volume(moving, volume), step };
        is_unused &= call(server, side.node(moving), route, &request).await?;
    }
    Ok(is_unused)
}

/// Copies one pass of each volume. The target has verified and synced it when this returns.
pub async fn copy(server: &ServerState, moving: &Move, is_last: bool) -> anyhow::Result<()> {
    for volume in &moving.volumes {
        let pass = |side: Side| (moving.id, side.volume(moving, volume).directory, is_last);
        let image_pass =
            |side: Side| (moving.id, side.volume(moving, volume).directory, is_last, server.store.revision());

        let send = match Side::Source {
            side if side.is_replicated(moving) => routes::SEND_IMAGE.at(image_pass(side)),
            side => routes::SEND.at(pass(side)),
        };
        let receive = match Side::Target {
            side if side.is_replicated(moving) => routes::RECEIVE_IMAGE.at(image_pass(side)),
            side => routes::RECEIVE.at(pass(side)),
        };

        let relayed = relay(server, (&moving.from, &send), (&moving.to, &receive)).await;
        relayed.with_context(|| format!("copying {volume} from {}", moving.from))?;
    }
    Ok(())
}

/// Streams the response of one node to another.
pub async fn relay(
    server: &ServerState,
    (source, send): (&str, &Route<(), Stream>),
    (target, receive): (&str, &Route<Stream, ()>),
) -> anyhow::Result<()> {
    let relay = async {
        let pass = body_of(source, tunnel::request(server, source, send, &()).await).await?;
        upload(server, target, receive, pass).await.map(drop)
    };
    while_alive(server, source, while_alive(server, target, relay)).await
}

pub async fn upload<R>(server: &ServerState, node: &str, route: &Route<Stream, R>, body: Body) -> anyhow::Result<Body> {
    body_of(node, tunnel::upload(server, node, route, body).await).await
}

async fn body_of(node: &str, response: Result<Response, Status>) -> anyhow::Result<Body> {
    let response = response.map_err(|status| anyhow!(status.message))?;

    match response.status() {
        StatusCode::OK => Ok(response.into_body()),
        StatusCode::NOT_FOUND => Err(OlderRelease(node.into()).into()),
        _ => {
            let message = to_bytes(response.into_body(), RESPONSE_BYTES_MAX).await?;
            let message = String::from_utf8_lossy(&message[..message.len().min(ERROR_BYTES_MAX)]);
            bail!("node {node}: {}", message.replace(char::is_control, " "))
        }
    }
}

pub async fn while_alive<T>(
    server: &ServerState,
    node: &str,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let started = Instant::now();
    let mut work = std::pin::pin!(work);

    loop {
        if let Ok(result) = tokio::time::timeout(POLL_INTERVAL, &mut work).await {
            return result;
        }
        if server.heartbeats.silence(node, Instant::now()).unwrap_or(started.elapsed()) > SILENCE_MAX {
            bail!("node {node} sends no heartbeats");
        }
    }
}
