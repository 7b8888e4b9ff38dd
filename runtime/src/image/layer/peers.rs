//! Interface for fetching layers from peer nodes. Discovery and transport are implemented outside the runtime.

use futures_util::future::BoxFuture;
use tokio::io::AsyncRead;

/// Other nodes, all untrusted.
pub trait Peers: Send + Sync {
    /// Finds, within a few seconds, a peer that claims to have this layer ([`crate::image::LayerRecord::dir_name`]).
    fn offer<'a>(&'a self, layer: &'a str) -> BoxFuture<'a, Option<LayerOffer>>;

    /// Reports that a peer failed to deliver an offered layer.
    fn failed(&self, peer: &str, reason: &str);
}

/// A layer stream from a peer.
pub struct LayerOffer {
    /// The peer's name.
    pub peer: String,
    /// The uncompressed tar.
    pub tar: Box<dyn AsyncRead + Send + Unpin>,
}
