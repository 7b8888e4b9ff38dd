//! A server's image store and its copy of the image catalog.

use skiff_fleet::NodeApiError;
use skiff_images::registries::PullArgs;
use skiff_registry::PendingBlobs;
use skiff_runtime::ImageStore;
use std::path::Path;
use std::sync::Arc;

/// This server's copies of the cluster's images.
#[derive(Clone)]
pub struct ServerImages {
    pub(crate) store: ImageStore,
    /// Read-locked while an image is being stored but is not yet in the catalog.
    pub(crate) entering: Arc<tokio::sync::RwLock<()>>,
    /// Pushed blobs that have no name yet.
    pub(crate) held: PendingBlobs,
}

impl ServerImages {
    pub fn open(dir: &Path, registries: &PullArgs) -> anyhow::Result<ServerImages> {
        let store = ImageStore::open(dir, &registries.hosts.insecure)?;
        registries.apply(&store)?;
        // The directory is next to those of the server and the agent, which both read it.
        if let Some(data_dir) = dir.parent().and_then(Path::parent) {
            store.trust(data_dir.join("registries"));
        }
        store.reserve_default_space();
        Ok(ServerImages { store, entering: Arc::default(), held: PendingBlobs::default() })
    }

    /// Whether this server has every blob of an image. It reads the disk.
    pub(crate) fn has_all_of(&self, image: &skiff_proto::fleet::ImageRecord) -> bool {
        skiff_runtime::image::Digest::parse(&image.manifest).is_ok_and(|root| self.store.is_complete(&root))
    }

    /// No blob is deleted until the result is dropped.
    pub(crate) async fn suspend_collection(&self) -> impl Drop + use<> {
        self.entering.clone().read_owned().await
    }
}

pub(crate) fn rejected(error: impl std::fmt::Display) -> NodeApiError {
    NodeApiError::Rejected(format!("{error:#}"))
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> skiff_runtime::Result<T> + Send + 'static,
) -> Result<T, NodeApiError> {
    tokio::task::spawn_blocking(work).await.map_err(rejected)?.map_err(rejected)
}
