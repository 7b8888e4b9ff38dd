//! Accepts the names of a definition, and says so in its status: from then on it is served.

use crate::client::Client;
use skiff_api::custom::{Definition, Others};
use skiff_api::kinds::Kind;
use skiff_api::status::Status;
use skiff_api::{custom, kinds};
use std::sync::Arc;
use std::time::Duration;

/// How soon it is looked again at what could not be finished, at first; each time twice as long.
pub(super) const AGAIN_MIN: Duration = Duration::from_millis(100);

pub(super) const AGAIN_MAX: Duration = Duration::from_secs(5);

pub(super) fn kind() -> Result<Arc<Kind>, Status> {
    let found = kinds::by_resource("apiextensions.k8s.io", "v1", "customresourcedefinitions");
    found.ok_or_else(|| Status::internal_error("custom resource definitions are no kind of this server"))
}

/// Writes the status that a definition should have, if it has another one.
pub async fn judge(client: &Client, definition: &Definition, all: &[Arc<Definition>]) -> Result<(), Status> {
    if custom::is_settled(definition) {
        return Ok(());
    }
    let kind = super::kind()?;
    let Some(mut object) = client.find(&kind, "", &definition.metadata.name).await? else { return Ok(()) };
    let others = Others::of(definition, all.iter().map(|other| &**other));
    let Some(status) = custom::judged(definition, &object, &others, client.outside().now()) else { return Ok(()) };
    object["status"] = status;
    client.update_status(&kind, "", object).await.map(drop)
}
