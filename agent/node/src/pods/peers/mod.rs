//! Peer-to-peer image layer sharing between nodes (docs/decisions/0030). Each connection uses TLS with the requesting
//! node's certificate and transfers one layer:
//!
//! ```text
//!   client ─ ticket ─►  server    identifies the layer only to a node that has it
//!          ◄─ YES ───             or the connection is closed
//!          ── YES ──►             only to the first node that responded
//!          ◄─ tar ───
//! ```

mod client;
mod protocol;
mod server;

use crate::context::Agent;
use anyhow::Context as _;
use protocol::{HANDSHAKE_TIMEOUT, YES, ticket};
use skiff_daemon::tasks::TaskResult;
use std::sync::Arc;
use tokio::net::TcpListener;

/// Lets pulls fetch layers from peers, unless the port is 0.
pub fn enable_fetching(agent: &Agent) -> anyhow::Result<()> {
    let port = agent.options.registries.layer_port();
    if port != 0 {
        let client = client::LayerClient::new(&agent.link, &agent.options.node, port)?;
        agent.runtime.images().share_with(Arc::new(client));
    }
    Ok(())
}

/// Serves layers to peers, unless the port is 0.
pub async fn serve(agent: &Agent) -> TaskResult {
    let address = std::net::SocketAddr::new(agent.node_ips[0], agent.options.registries.layer_port());
    if address.port() == 0 {
        return Ok(());
    }

    let listener = TcpListener::bind(address).await.with_context(|| {
        format!("cannot serve layers to other nodes at {address} (set another --layer-port on all nodes)")
    })?;
    let (trust, node_cert) = agent.link.identity();
    let tls = skiff_identity::server_with(trust, node_cert)?.into();
    server::serve(listener, tls, agent.runtime.images().clone(), agent.link.clone()).await
}
