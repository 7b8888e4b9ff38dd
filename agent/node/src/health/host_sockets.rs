//! Serves the ports that programs of this machine hold, which a deploy must not publish.

use crate::context::Agent;
use crate::serve::Serve as _;
use axum::{Json, Router};
use http::StatusCode;
use skiff_routes::agent::kubelet::LISTENERS;
use skiff_routing::Socket;
use std::net::{Ipv6Addr, SocketAddr};

type Sockets = Vec<(&'static str, SocketAddr)>;

pub fn route(agent: &'static Agent) -> Router {
    Router::new().serve(&LISTENERS, move || list(agent))
}

async fn list(agent: &Agent) -> Result<Json<Sockets>, (StatusCode, String)> {
    let mut relayed = agent.dataplane.relayed_ports();
    let listed = tokio::task::spawn_blocking(skiff_network::listeners::read).await.map_err(std::io::Error::other);
    let mut sockets =
        listed.flatten().map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("reading /proc/net: {error}")))?;
    relayed.extend(agent.dataplane.relayed_ports());

    // A relay is part of a published port, and no program beside it.
    sockets.retain(|(protocol, address)| {
        let socket = Socket { port: address.port(), is_udp: *protocol == "UDP" };
        address.ip() != Ipv6Addr::UNSPECIFIED || !relayed.contains(&socket)
    });
    Ok(Json(sockets))
}
