//! The state of scheduled backups, and the errors of the backup API.

use skiff_client::{Api, Error};
use skiff_routes::backup::STATUS;

#[derive(serde::Serialize)]
pub struct BackupHealth {
    pub summary: String,
    pub problem: Option<String>,
    pub volumes: Vec<String>,
}

/// `None` if the server's release has no backups, or the user may not see them.
pub async fn health(api: &Api) -> anyhow::Result<Option<BackupHealth>> {
    let status = match api.request(&STATUS, &()).await {
        Err(Error::Forbidden(_) | Error::Unsupported(_)) => return Ok(None),
        status => status?,
    };
    Ok(Some(BackupHealth { summary: status.summary(), problem: status.problem(), volumes: status.volume_lines() }))
}

pub fn explain(error: Error) -> anyhow::Error {
    match error {
        Error::Forbidden(_) => anyhow::Error::from(error).context("backups need the role cluster-admin"),
        _ => error.into(),
    }
}
