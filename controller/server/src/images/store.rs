//! A server's image store and its copy of the image catalog.

use skiff_client::registries::PullArgs;
use skiff_fleet::NodeApiError;
use skiff_registry::Held;
use skiff_runtime::ImageStore;
use std::path::Path;
use std::sync::Arc;

/// A server's own copies.
#[derive(Clone)]
pub struct Images {
    pub(super) store: ImageStore,
    /// Held for reading while an image is taken in and not yet in the catalogue.
    pub(super) entering: Arc<tokio::sync::RwLock<()>>,
    /// What was pushed and has no name yet.
    pub(super) held: Held,
}

impl Images {
    pub fn open(dir: &Path, registries: &PullArgs) -> anyhow::Result<Images> {
        let store = ImageStore::open(dir, &registries.hosts.insecure)?;
        registries.apply(&store)?;
        // Beside the folders of server and agent, which both read it.
        if let Some(data_dir) = dir.parent().and_then(Path::parent) {
            store.trust(data_dir.join("registries"));
        }
        store.leave_some();
        Ok(Images { store, entering: Arc::default(), held: Held::default() })
    }
}

pub(super) fn refused(error: impl std::fmt::Display) -> NodeApiError {
    NodeApiError::Refused(format!("{error:#}"))
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> skiff_runtime::Result<T> + Send + 'static,
) -> Result<T, NodeApiError> {
    tokio::task::spawn_blocking(work).await.map_err(refused)?.map_err(refused)
}
