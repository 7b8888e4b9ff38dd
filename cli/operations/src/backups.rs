//! The state of scheduled backups, and the errors of the backup API.

use anyhow::Context as _;
use futures_util::TryStreamExt as _;
use http_body_util::BodyExt as _;
use skiff_backup::ClusterStatus;
use skiff_client::{Api, ApiError};
use skiff_server::backup::STATUS;
use std::os::unix::fs::OpenOptionsExt as _;

#[derive(serde::Serialize)]
pub struct BackupHealth {
    pub summary: String,
    pub problem: Option<String>,
    pub volumes: Vec<String>,
}

/// `None` if the server's release has no backups, or the user may not see them.
pub async fn health(api: &Api) -> anyhow::Result<Option<BackupHealth>> {
    let status: ClusterStatus = match api.get(STATUS).await {
        Err(error) if error.downcast_ref::<ApiError>().is_some_and(|api_error| matches!(api_error.code, 403 | 404)) => {
            return Ok(None);
        }
        status => skiff_json::from_value(status?)?,
    };
    Ok(Some(BackupHealth { summary: status.summary(), problem: status.problem(), volumes: status.volume_lines() }))
}

/// Explains the response of a release that has no backups.
pub fn explain(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref::<ApiError>().map(|error| error.code) {
        Some(404) => anyhow::anyhow!("the server's release has no backups; upgrade it"),
        Some(403) => error.context("backups need the role cluster-admin"),
        _ => error,
    }
}
