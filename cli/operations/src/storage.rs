//! The requests about replicated storage that several commands make.

use crate::admin;
use skiff_client::kinds::CSIDriver;
use skiff_client::{Api, Error};
use skiff_routes::storage::{CHANGE, STATUS};
use skiff_storage::replicated::DRIVER;
use skiff_storage::request::Request;
use skiff_storage::status::Status;

pub async fn status(api: &Api) -> anyhow::Result<Status> {
    admin::request(api, &STATUS, &()).await
}

pub async fn status_if_enabled(api: &Api) -> anyhow::Result<Option<Status>> {
    if is_enabled(api).await? { status(api).await.map(Some) } else { Ok(None) }
}

/// Also false for a user who may not know.
pub async fn is_enabled(api: &Api) -> anyhow::Result<bool> {
    match api.all::<CSIDriver>().get(DRIVER).await {
        Ok(_) => Ok(true),
        Err(Error::Forbidden(_) | Error::NotFound(_)) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Returns lines that describe the machines after the change.
pub async fn request(api: &Api, request: Request) -> anyhow::Result<Vec<String>> {
    admin::request(api, &CHANGE, &request).await
}
