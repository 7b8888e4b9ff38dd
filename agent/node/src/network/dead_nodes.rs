//! Avoids the pods of dead nodes while no leader can withdraw their endpoints.
//!
//! Only servers' nodes in a cluster with a virtual IP do this, because all requests to that address pass through one of
//! them. They always probe each other, since the loss of one may cause an election, and they probe all nodes while most
//! servers are unreachable. Nothing is reported or stored, and the endpoints return when their node responds.

use crate::context::Agent;
use crate::tables::Tables;
use futures_util::{StreamExt as _, stream};
use k8s_openapi::api::discovery::v1::Endpoint;
use skiff_daemon::tasks::TaskResult;
use skiff_network::{Peer, virtual_ip};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

const INTERVAL: Duration = Duration::from_millis(300);
/// Allows for one retransmission.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1200);
const PROBES_AT_ONCE: usize = 128;

pub async fn detect(agent: &Agent) -> TaskResult {
    // Hosts' firewalls are open to other nodes on these ports.
    let Some(port) = agent.ports().into_iter().find(|port| *port != 0) else { return Ok(()) };

    if !agent.options.data_dir.join("server").exists() {
        return Ok(());
    }

    let mut has_responded = BTreeSet::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let has_majority = agent.link.reaches_majority();
        let peers = targets(agent, has_majority);
        let probes: Vec<_> = peers.iter().map(|peer| name_if_dead(peer, port)).collect();
        let results: Vec<_> = stream::iter(probes).buffer_unordered(PROBES_AT_ONCE).collect().await;

        // A firewall may close the port, and that must not affect a healthy cluster.
        let mut dead: BTreeSet<_> = results.into_iter().flatten().collect();
        has_responded.extend(peers.into_iter().map(|peer| peer.name).filter(|name| !dead.contains(name)));
        dead.retain(|name| !has_majority || has_responded.contains(name));

        if *agent.dead_nodes.borrow() != dead {
            tracing::info!(nodes = ?dead, "the unreachable nodes whose pods this node avoids have changed");
            agent.dead_nodes.send_replace(dead);
        }
    }
}

fn targets(agent: &Agent, has_majority: bool) -> Vec<Peer> {
    if virtual_ip::recorded(&agent.options.data_dir).is_none() {
        return Vec::new();
    }

    let servers: Vec<SocketAddr> = agent.link.advertised().iter().filter_map(|server| server.parse().ok()).collect();
    let is_server = |peer: &Peer| servers.iter().any(|server| peer.node_ips.contains(&server.ip()));
    let peers = agent.routed_peers.borrow().clone().unwrap_or_default();
    peers.iter().filter(|peer| !has_majority || is_server(peer)).cloned().collect()
}

/// A refused connection shows that the machine runs, and pods outlive their agent.
async fn name_if_dead(peer: &Peer, port: u16) -> Option<String> {
    match tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect((*peer.node_ips.first()?, port))).await {
        Ok(Ok(_)) => None,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => None,
        _ => Some(peer.name.clone()),
    }
}

/// Removes the endpoints on `dead` nodes from each slice that has another ready endpoint.
pub fn without_endpoints(mut tables: Arc<Tables>, dead: &BTreeSet<String>) -> Arc<Tables> {
    if dead.is_empty() {
        return tables;
    }

    let is_alive = |endpoint: &Endpoint| endpoint.node_name.as_ref().is_none_or(|node| !dead.contains(node));
    let is_ready = |endpoint: &Endpoint| endpoint.conditions.as_ref().is_none_or(|state| state.ready != Some(false));
    let slices = tables.slices.clone();
    for (key, slice) in slices.keys().zip(slices.values()) {
        let endpoints = slice.endpoints.as_deref().unwrap_or_default();
        let alive: Vec<_> = endpoints.iter().filter(|endpoint| is_alive(endpoint)).cloned().collect();
        if alive.len() < endpoints.len() && alive.iter().any(is_ready) {
            let mut slice = slice.clone();
            Arc::make_mut(&mut slice).endpoints = Some(alive);
            Arc::make_mut(&mut tables).slices.insert(key.clone(), slice);
        }
    }
    tables
}
