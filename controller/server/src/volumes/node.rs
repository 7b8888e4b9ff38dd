//! Calls a node's agent about its volumes. Data flows through this server, because nodes may not reach each other.

use crate::ServerState;
use crate::messaging::tunnel;
use anyhow::{Context as _, anyhow, bail};
use axum::body::{Body, to_bytes};
use http::header::CONTENT_TYPE;
use http::{Request, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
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

/// The agent does not have the route.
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

pub async fn call<T: DeserializeOwned>(
    server: &ServerState,
    node: &str,
    path: &str,
    body: &impl Serialize,
) -> anyhow::Result<T> {
    let request =
        Request::post(path).header(CONTENT_TYPE, "application/json").body(skiff_json::to_vec(body)?.into())?;
    let exchange = async {
        let body = to_bytes(send(server, node, request).await?, RESPONSE_BYTES_MAX).await?;
        skiff_json::from_slice(&body).with_context(|| format!("decoding the response of node {node}"))
    };
    while_alive(server, node, exchange).await
}

/// Takes a step for each volume of a move. Returns whether no pod on the node uses any of them.
pub async fn step(server: &ServerState, side: Side, moving: &Move, step: Step) -> anyhow::Result<bool> {
    let path = if side.is_replicated(moving) { "/replicated/moves" } else { "/moves" };
    let mut is_unused = true;
    for volume in &moving.volumes {
        let request = StepRequest { id: moving.id, volume: side.volume(moving, volume), step };
        is_unused &= call::<bool>(server, side.node(moving), path, &request).await?;
    }
    Ok(is_unused)
}

/// Copies one pass of each volume. The target has verified and synced it when this returns.
pub async fn copy(server: &ServerState, moving: &Move, is_last: bool) -> anyhow::Result<()> {
    for volume in &moving.volumes {
        let path = |side: Side| {
            let path = format!("/moves/{}/{}/{is_last}", moving.id, side.volume(moving, volume).directory);
            if side.is_replicated(moving) { format!("/replicated{path}/{}", server.store.revision()) } else { path }
        };
        let relay = async {
            let pass = send(server, &moving.from, Request::get(path(Side::Source)).body(Body::empty())?).await?;
            send(server, &moving.to, Request::post(path(Side::Target)).body(pass)?).await.map(drop)
        };

        let relayed = while_alive(server, &moving.from, while_alive(server, &moving.to, relay)).await;
        relayed.with_context(|| format!("copying {volume} from {}", moving.from))?;
    }
    Ok(())
}

pub async fn send(server: &ServerState, node: &str, request: Request<Body>) -> anyhow::Result<Body> {
    let response = tunnel::request(server, node, request).await.map_err(|status| anyhow!(status.message))?;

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
