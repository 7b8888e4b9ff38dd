//! Reads the state of rolling reboots.

use crate::timeout::within;
use anyhow::{Context as _, ensure};
use skiff_client::{Api, Error};
use skiff_routes::reboot::{Overview, STATUS};
use std::time::Duration;

pub const READ_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn read(api: &Api) -> Result<Overview, Error> {
    within(READ_TIMEOUT, api.request(&STATUS, &())).await
}

/// Fails while machines are being rebooted. COMPAT(0.3): those servers have no such runs.
pub async fn ensure_none(api: &Api) -> anyhow::Result<()> {
    let run = match read(api).await {
        Err(Error::Unsupported(_)) => None,
        overview => overview.context("checking for a reboot in progress")?.run,
    };

    let is_running = run.is_some_and(|run| !run.is_over && run.stop.is_none());
    ensure!(
        !is_running,
        "machines are being rebooted; wait with `skiff reboot --resume`, or run `skiff reboot --cancel`"
    );
    Ok(())
}
