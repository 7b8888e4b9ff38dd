//! Stopping, removal and automatic cleanup of standalone containers.

use super::restart;
use crate::containers::host::{CONTAINER, ContainerHost, LocalContainer, REMOVE, STOP_TIMEOUT, image_name};
use crate::containers::network;
use anyhow::ensure;
use std::time::Duration;

/// Sends the image's stop signal, then SIGKILL after the timeout, unless that is negative.
pub async fn stop(host: &ContainerHost, name: &str, seconds: Option<i64>) -> anyhow::Result<()> {
    restart::cancel(host, &host.find(name).await?.pod)?;
    // It may have been restarted just before.
    let container = host.find(name).await?;
    let seconds = seconds.or(container.label(STOP_TIMEOUT).parse().ok()).unwrap_or(10);
    let grace = Duration::from_secs(seconds.try_into().unwrap_or(u64::MAX));
    if !container.is_running() {
        return Ok(());
    }

    let signal = container.spec.as_ref().map(|spec| spec.stop_signal).filter(|signal| *signal != 0);
    container.pod.signal(CONTAINER, signal.unwrap_or(libc::SIGTERM), false).await?;
    if tokio::time::timeout(grace, container.pod.wait_exit(CONTAINER)).await.is_err() {
        container.pod.signal(CONTAINER, libc::SIGKILL, true).await?;
        container.pod.wait_exit(CONTAINER).await?;
    }
    Ok(())
}

/// Removes a container with its files, its network interface and the tag that pinned its image.
pub async fn remove(host: &ContainerHost, container: &LocalContainer, force: bool) -> anyhow::Result<()> {
    let name = container.name();
    ensure!(force || !container.is_running(), "{name} is running: use `skiff container stop {name}` first, or `rm -f`");

    restart::cancel(host, &container.pod)?;
    network::detach(host, container).await?;
    container.pod.delete().await?;

    let images = host.runtime.images();
    let pin = image_name(name);
    if images.resolve(&pin).is_some() {
        images.remove(&pin)?;
    }
    Ok(())
}

/// Removes exited `--rm` containers, which no daemon waits for, and returns the rest.
pub async fn prune_and_list(host: &ContainerHost) -> anyhow::Result<Vec<LocalContainer>> {
    let mut remaining = Vec::new();
    for container in host.all().await? {
        if container.label(REMOVE).is_empty() || container.is_running() || container.is_starting() {
            remaining.push(container);
        } else {
            remove(host, &container, false).await?;
        }
    }
    Ok(remaining)
}
