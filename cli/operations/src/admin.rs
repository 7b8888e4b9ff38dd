//! Calls the routes that need the role `cluster-admin`, and words their errors.

use anyhow::anyhow;
use serde::Serialize;
use serde::de::DeserializeOwned;
use skiff_client::{Api, Error};
use skiff_routes::Route;

pub async fn request<Q: Serialize, R: DeserializeOwned>(
    api: &Api,
    route: &Route<Q, R>,
    request: &Q,
) -> anyhow::Result<R> {
    api.request(route, request).await.map_err(explain)
}

pub fn explain(error: Error) -> anyhow::Error {
    match error {
        Error::Forbidden(_) => anyhow!("this needs the role cluster-admin"),
        Error::Conflict(status) => anyhow!(status.message),
        error => error.into(),
    }
}
