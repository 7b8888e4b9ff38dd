//! Collects what a machine holds, before its removal begins.

use crate::messaging::tunnel;
use crate::state::features::Maintenance;
use crate::{ServerState, backup, images, storage};
use anyhow::{Context as _, Result, ensure};
use axum::body::to_bytes;
use futures_util::{StreamExt as _, stream};
use skiff_maintenance::losses::{Connections, Holdings};
use skiff_reconcile::is_node_ready;
use skiff_routes::agent::kubelet::NETWORK;
use skiff_routes::checkup::NodeNetwork;
use skiff_view::Key;
use std::net::SocketAddr;
use std::time::Duration;

const NODES_AT_ONCE: usize = 64;
const NODE_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

pub async fn of(server: &Maintenance, name: &str, is_running_server: bool) -> Result<Holdings> {
    let mut holdings = Holdings { folders: backup::folders_on(server, name).await?, ..Holdings::default() };

    if !server.view.read().storage_machines().is_empty() {
        holdings.storage = Some(storage::current_status(server).await?);
    }
    if is_running_server {
        holdings.images = images::copies::only_copies(&server.images).await?.remove(name).unwrap_or_default();
        holdings.connections = connections(server, name).await;
    }
    Ok(holdings)
}

async fn connections(server: &ServerState, name: &str) -> Connections {
    let view = server.view.read();
    let members = server.store.members();
    let mut connections = Connections::default();

    for member in &members {
        let Ok(address) = member.client_addr.parse::<SocketAddr>() else { continue };
        if member.name == name {
            connections.own_addresses.push(address.ip());
        } else if !member.learner {
            connections.other_servers.push(address);
        }
    }
    let status = view.nodes.get(&Key::new("", name)).and_then(|node| node.status.as_ref());
    let of_node = status.into_iter().flat_map(|status| status.addresses.iter().flatten());
    connections.own_addresses.extend(of_node.filter_map(|entry| entry.address.parse::<std::net::IpAddr>().ok()));

    let mut agents: Vec<_> =
        view.nodes.iter().filter(|(_, node)| is_node_ready(node)).map(|(key, _)| key.name.clone()).collect();
    agents.retain(|agent| members.iter().all(|member| member.name != *agent));

    let queries = stream::iter(agents).map(|agent: String| async move {
        let network =
            tokio::time::timeout(NODE_TIMEOUT, network_of(server, &agent)).await.context("timed out").flatten();
        let network = network.inspect_err(|error| tracing::debug!(agent, "cannot list its connections: {error:#}"));
        Some((agent, network.ok()?.servers))
    });
    connections.of_agents = queries.buffer_unordered(NODES_AT_ONCE).filter_map(std::future::ready).collect().await;
    connections
}

async fn network_of(server: &ServerState, node: &str) -> Result<NodeNetwork> {
    let api = server.api.get().context("this server is starting")?;
    let response = api.request_node(node, tunnel::encode(&NETWORK.endpoint, &())?).await?;
    ensure!(response.status().is_success(), "its agent responded with {}", response.status());

    Ok(skiff_json::from_slice(&to_bytes(response.into_body(), RESPONSE_BYTES_MAX).await?)?)
}
