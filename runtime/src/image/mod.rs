//! Local container images: names, a reference-counted content store, archives, registry access and image building.
//!
//! An image is a configuration and a list of layers. Blobs are stored unchanged under their digest. Each layer is also
//! unpacked once, under the digest of its tar, to a directory shared by any number of container overlays. Servers store
//! only blobs, and nodes only unpacked layers.

mod archive;
mod auth;
mod build;
pub mod duration;
mod layer;
mod registry;
mod store;

pub use auth::providers::CredentialProviders;
pub use build::commit::ScratchDir;
pub use build::compression::LayerCompression;
pub use build::from_files::ImageBuilder;
pub use layer::peers::{LayerOffer, Peers};
pub use layer::unpack::extract;
pub use registry::copy::ImageCopy;
pub use store::closure_cache::ManifestClosure;
pub use store::content::{GcStats, ImageStore, Pin, WriteGuard};
pub use store::index::{ImageRecord, LayerRecord, PullAccess};
pub use store::packed::ImageSummary;
pub use store::upload::Upload;

// The types in the store's interface.
pub use skiff_oci::archive::NamedManifest;
pub use skiff_oci::manifest::ManifestContent;
pub use skiff_oci::spec::{ImageConfig, architecture};
pub use skiff_oci::{Credentials, Digest, ImageName, ProgressMeter, PullProgress};

use crate::error::{Error, Result};

/// Runs disk I/O on a blocking thread.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|cause| Error::Task { what: "an image task failed", cause })?
}
