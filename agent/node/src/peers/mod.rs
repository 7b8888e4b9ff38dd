//! Nodes give each other layers of images (docs/decisions/0034). A connection is TLS with the asking node's certificate, and is about one layer:
//!
//! ```text
//!   ask   ─ ticket ─►  give      which layer, to who has it; to others it says nothing
//!         ◄─ YES ───             or the connection ends
//!         ── YES ──►             to the first who answered, only
//!         ◄─ tar ───
//! ```

mod ask;
mod give;
mod protocol;

use super::link::Link;
use protocol::{AGREED_WITHIN, YES, ticket};
use sha2::Digest as _;
use skiff_runtime::ImageStore;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::net::TcpListener;

/// Lets the store ask other nodes at this port, and answers them there. With the port 0 it does neither.
pub async fn start(store: &ImageStore, link: &Link, node: &str, at: (IpAddr, u16)) -> anyhow::Result<()> {
    let ((trust, own), (address, port)) = (link.identity(), at);
    if port == 0 {
        return Ok(());
    }
    store.share_with(Arc::new(ask::Neighbours::new(link, node, port)?));
    match TcpListener::bind(at).await {
        Ok(listener) => {
            let tls = skiff_identity::server_with(trust, own)?.into();
            tokio::spawn(give::serve(listener, tls, store.clone(), link.clone()));
        }
        Err(error) => tracing::warn!(
            "other nodes get no layers from this one: listening at {address}:{port}: {error}; give all nodes another --layer-port"
        ),
    }
    Ok(())
}
