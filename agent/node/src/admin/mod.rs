//! The node's administration API, which servers call on behalf of cluster administrators.

mod upgrade;
pub mod volume_archive;
mod volumes;

use crate::dataplane::DataPlane;
use axum::Router;
use skiff_pods::PodDirectory;
use std::path::Path;

pub(crate) fn routes(data_dir: &Path, pods: PodDirectory, dataplane: DataPlane) -> Router {
    upgrade::router(dataplane).merge(volumes::routes(data_dir, pods))
}
