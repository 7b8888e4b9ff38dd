//! What a store needs of other machines that may have a layer. Who they are and how they are reached is not the runtime's to know.

use futures_util::future::BoxFuture;
use tokio::io::AsyncRead;

/// Other machines. None of them is believed.
pub trait Peers: Send + Sync {
    /// One that says it has the layer of this name ([`super::LayerRecord::dir_name`]), within a few seconds.
    fn offer<'a>(&'a self, layer: &'a str) -> BoxFuture<'a, Option<Offer>>;

    /// A peer did not give what it had offered.
    fn failed(&self, peer: &str, why: &str);
}

/// A layer on its way.
pub struct Offer {
    /// From whom.
    pub peer: String,
    /// Not packed.
    pub tar: Box<dyn AsyncRead + Send + Unpin>,
}
