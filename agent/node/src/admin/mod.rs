//! The node's administration API, which servers call on behalf of cluster administrators.

mod upgrade;
pub mod volume_archive;
mod volumes;

use crate::dataplane::DataPlane;
use crate::link::Link;
use axum::routing::get;
use axum::{Json, Router};
use skiff_client::cluster_id::SURVEY_PATH;
use skiff_pods::PodDirectory;
use std::path::Path;

pub(crate) fn routes(data_dir: &Path, pods: PodDirectory, dataplane: DataPlane, link: Link) -> Router {
    let survey = get(async move || Json(link.describe_servers().await));
    upgrade::router(dataplane).merge(volumes::routes(data_dir, pods)).route(SURVEY_PATH, survey)
}
