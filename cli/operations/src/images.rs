//! Checks whether the removal of a server would lose images of the built-in registry.

use crate::timeout::within;
use anyhow::Context as _;
use skiff_client::{Api, Error};
use skiff_health::text::names;
use skiff_routes::images::UNCOPIED;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Describes the loss, if there is one.
pub async fn loss_without(api: &Api, server: &str) -> anyhow::Result<Option<String>> {
    let by_server = match within(REQUEST_TIMEOUT, api.request(&UNCOPIED, &())).await {
        Err(Error::NotFound(_)) => {
            eprintln!("warning: the server runs an older release, and cannot tell whether the others have all images");
            return Ok(None);
        }
        response => response.context("checking the copies of the registry's images")?,
    };

    let images = names(by_server.get(server).into_iter().flatten().map(String::as_str));
    let fix = "wait until another server has fetched it, or run `skiff image rm`";
    Ok((!images.is_empty()).then(|| format!("{server} has the ONLY COPY of {images}; {fix}")))
}
