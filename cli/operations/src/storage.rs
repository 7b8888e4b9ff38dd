//! The requests about replicated storage that several commands make.

use anyhow::anyhow;
use skiff_client::{Api, ApiError};
use skiff_json::json;
use skiff_storage::request::{PATH, Request};
use skiff_storage::status::Status;
use skiff_types::replicated::DRIVER;

fn explain(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref() {
        Some(ApiError { code: 403, .. }) => anyhow!("this needs the role cluster-admin"),
        Some(ApiError { code: 404, .. }) => anyhow!("the server runs an older release; run `skiff upgrade`"),
        Some(ApiError { code: 409, status }) => anyhow!("{}", status["message"].as_str().unwrap_or_default()),
        _ => error,
    }
}

pub async fn status(api: &Api) -> anyhow::Result<Status> {
    Ok(skiff_json::from_value(api.get(PATH).await.map_err(explain)?)?)
}

pub async fn status_if_enabled(api: &Api) -> anyhow::Result<Option<Status>> {
    if is_enabled(api).await? { status(api).await.map(Some) } else { Ok(None) }
}

/// Also false for a user who may not know.
pub async fn is_enabled(api: &Api) -> anyhow::Result<bool> {
    match api.get(&format!("/apis/storage.k8s.io/v1/csidrivers/{DRIVER}")).await {
        Ok(_) => Ok(true),
        Err(error) if matches!(error.downcast_ref(), Some(ApiError { code: 403 | 404, .. })) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns lines that describe the machines after the change.
pub async fn request(api: &Api, request: Request) -> anyhow::Result<Vec<String>> {
    Ok(skiff_json::from_value(api.post(PATH, &json!(request)).await.map_err(explain)?)?)
}
