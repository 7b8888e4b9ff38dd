//! Finds the images of the built-in registry that only one server has.

use crate::timeout::within;
use anyhow::Context as _;
use skiff_client::Api;
use skiff_routes::images::UNCOPIED;
use std::collections::BTreeSet;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

pub async fn only_on(api: &Api, server: &str) -> anyhow::Result<BTreeSet<String>> {
    let by_server = within(REQUEST_TIMEOUT, api.request(&UNCOPIED, &())).await;
    Ok(by_server.context("checking the copies of the registry's images")?.remove(server).unwrap_or_default())
}
