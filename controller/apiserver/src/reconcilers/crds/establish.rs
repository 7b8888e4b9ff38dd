//! Establishes a CRD: accepts its names and writes its conditions, after which it is served.

use crate::client::Client;
use skiff_api::crd::definition::Definition;
use skiff_api::custom::TakenNames;
use skiff_api::registry::Kind;
use skiff_api::status::Status;
use skiff_api::{custom, kinds};
use std::sync::Arc;
use std::time::Duration;

/// Initial retry backoff. It doubles on each failure.
pub(super) const BACKOFF_MIN: Duration = Duration::from_millis(100);

pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(5);

pub(super) fn kind() -> Result<Arc<Kind>, Status> {
    let kind = kinds::by_resource("apiextensions.k8s.io", "v1", "customresourcedefinitions");
    kind.ok_or_else(|| Status::internal_error("the CustomResourceDefinition kind is not registered"))
}

/// Updates a CRD's status if it is out of date.
pub async fn update_status(
    client: &Client,
    definition: &Definition,
    all_definitions: &[Arc<Definition>],
) -> Result<(), Status> {
    if custom::is_settled(definition) {
        return Ok(());
    }

    let kind = super::kind()?;
    let Some(mut object) = client.find(&kind, "", &definition.metadata.name).await? else { return Ok(()) };

    let taken_names = TakenNames::of(definition, all_definitions.iter().map(|other| &**other));
    let Some(status) = custom::desired_status(definition, &object, &taken_names, client.outside().now()) else {
        return Ok(());
    };

    object["status"] = status;
    client.update_status(&kind, "", object).await.map(drop)
}
