//! Asks the servers who has a port or a host.

use crate::cluster::objects::Objects;
use anyhow::Context as _;
use skiff_client::ResultExt as _;
use skiff_routes::claims::{CHECK, Claims, Conflicts};

/// `None` from servers of 0.5.0 and earlier, which respond to an unknown path with 404 or 403.
pub async fn ask(objects: &Objects, claims: &Claims) -> anyhow::Result<Option<Conflicts>> {
    let response = objects.api.request(&CHECK.at(objects.api.namespace.as_str()), claims).await;
    let response = response.if_found().if_permitted().context("checking that the ports and hosts are free")?;
    Ok(response.flatten())
}
