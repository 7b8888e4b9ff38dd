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

use super::link::Link;
use protocol::{HANDSHAKE_TIMEOUT, YES, ticket};
use skiff_runtime::ImageStore;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::net::TcpListener;

/// Enables fetching layers from peers and serving layers to them on this port. Port 0 disables both.
pub async fn start(store: &ImageStore, link: &Link, node: &str, at: (IpAddr, u16)) -> anyhow::Result<()> {
    let ((trust, own), (address, port)) = (link.identity(), at);
    if port == 0 {
        return Ok(());
    }
    store.share_with(Arc::new(client::LayerClient::new(link, node, port)?));
    match TcpListener::bind(at).await {
        Ok(listener) => {
            let tls = skiff_identity::server_with(trust, own)?.into();
            tokio::spawn(server::serve(listener, tls, store.clone(), link.clone()));
        }
        Err(error) => tracing::warn!(
            "cannot serve layers to other nodes: listening at {address}:{port}: {error}; set another --layer-port on all nodes"
        ),
    }
    Ok(())
}
