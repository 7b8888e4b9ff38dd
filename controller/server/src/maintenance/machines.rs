//! Requests to agents about reboots, and probes of the other servers.

use crate::ServerState;
use crate::messaging::{relay, tunnel};
use anyhow::{Context as _, Result, ensure};
use axum::body::to_bytes;
use futures_util::{StreamExt as _, stream};
use http::StatusCode;
use skiff_routes::Route;
use skiff_routes::agent::{REBOOT, REBOOT_STATUS, RebootStatus};
use skiff_routes::capabilities::Capabilities;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

pub const USER: &str = "system:skiff-reboot";
const NODE_TIMEOUT: Duration = Duration::from_secs(10);
const SERVER_TIMEOUT: Duration = Duration::from_secs(3);
const NODES_AT_ONCE: usize = 64;
const RESPONSE_BYTES_MAX: usize = 4 << 10;

async fn call<R>(server: &ServerState, node: &str, route: &Route<(), R>) -> Result<bytes::Bytes> {
    let exchange = async {
        let (head, body) = tunnel::request(server, node, route, &()).await?.into_parts();
        let body = to_bytes(body, RESPONSE_BYTES_MAX).await?;

        ensure!(head.status != StatusCode::NOT_FOUND, "its agent runs an older release; run `skiff upgrade`");
        ensure!(head.status.is_success(), "{}", String::from_utf8_lossy(&body));
        Ok(body)
    };
    timeout(NODE_TIMEOUT, exchange).await.ok().context("its agent does not respond")?
}

async fn agent(server: &ServerState, node: &str) -> Result<RebootStatus> {
    let body = call(server, node, &REBOOT_STATUS).await?;
    Ok(skiff_json::from_slice(&body)?)
}

pub async fn agents(server: &ServerState, nodes: Vec<String>) -> BTreeMap<String, Result<RebootStatus, String>> {
    let queries = stream::iter(nodes).map(|node: String| async move {
        let response = agent(server, &node).await.map_err(|error| format!("{error:#}"));
        (node, response)
    });
    queries.buffer_unordered(NODES_AT_ONCE).collect().await
}

pub async fn request_reboot(server: &ServerState, node: &str, boot_id: &str) -> Result<()> {
    call(server, node, &REBOOT.at(boot_id)).await.map(drop)
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Probe {
    Well,
    Down,
    /// It rejects the route, so it would not continue that work as the leader.
    Unable,
}

pub async fn probe<R>(server: &ServerState, name: &str, route: &Route<(), R>) -> Probe {
    if name == server.options.name {
        return Probe::Well;
    }

    match timeout(SERVER_TIMEOUT, relay::request(server, name, USER, route, &())).await {
        Ok(Ok(response)) if response.status().is_success() => Probe::Well,
        Ok(Ok(response)) if response.status() == StatusCode::NOT_FOUND => Probe::Unable,
        _ => Probe::Down,
    }
}

/// `None` if the server does not respond.
pub async fn capabilities(server: &ServerState, name: &str) -> Option<Capabilities> {
    if name == server.options.name {
        return Some(Capabilities::of_this_binary());
    }

    let query =
        async { anyhow::Ok(timeout(SERVER_TIMEOUT, relay::client(server, name, USER)?.capabilities()).await??) };
    query.await.inspect_err(|error| tracing::debug!(server = name, "cannot read its capabilities: {error:#}")).ok()
}
