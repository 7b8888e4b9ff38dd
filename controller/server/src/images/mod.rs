//! The cluster's built-in container image store, replicated across servers. Every server holds packed copies of all
//! built, pushed, imported and pulled images, and nodes fetch from any server.
//!
//! ```text
//!   push, import, pull, rm -> this server's blobs, then the catalog (names, in the replicated store)
//!   catalog                -> every server fetches missing blobs from its peers and deletes unreferenced ones
//! ```

pub(crate) mod catalog;
pub(crate) mod copies;
mod inspection;
mod migration;
pub(crate) mod naming;
pub(crate) mod operations;
pub(crate) mod outside;
mod registry_api;
mod replicate;
mod retained;
pub(crate) mod routes;

use crate::messaging::router::Router;
use crate::state::features::Images;
use skiff_apiserver::Service;
use skiff_daemon::tasks::Tasks;
use std::sync::Arc;

pub use crate::state::images::ServerImages;
pub use operations::{import, list, pull, remove, send};
pub use replicate::run as replicate;

/// Returns the registry service for the API server, adds the routes for images, and starts the cleanup of abandoned
/// uploads.
pub fn registry(tasks: &Tasks<Arc<Images>>, router: &mut Router<Images>) -> Service {
    let (registry, service) = registry_api::open(tasks.context());
    routes::add(router, &registry);

    tasks.with(registry).spawn("registry-uploads", |registry| async move {
        loop {
            tokio::time::sleep(replicate::RESYNC_INTERVAL).await;
            registry.prune(std::time::Instant::now());
        }
    });
    service
}
