//! The end of containers: asked for, forced, and cleared away.

use super::network;
use super::place::{CONTAINER, Found, Place, REMOVE, image_name};
use anyhow::ensure;
use std::time::Duration;

/// Asks a container to end by its image's own signal, and kills it when the time is over.
pub async fn stop(one: &Found, seconds: u64) -> anyhow::Result<()> {
    if !one.runs() {
        return Ok(());
    }
    let signal = one.spec.as_ref().map(|spec| spec.stop_signal).filter(|signal| *signal != 0);
    one.pod.signal(CONTAINER, signal.unwrap_or(libc::SIGTERM), false).await?;
    if tokio::time::timeout(Duration::from_secs(seconds), one.pod.wait_exit(CONTAINER)).await.is_err() {
        one.pod.signal(CONTAINER, libc::SIGKILL, true).await?;
        one.pod.wait_exit(CONTAINER).await?;
    }
    Ok(())
}

/// Removes a container with its files, its wire, and the name that kept its image.
pub async fn remove(place: &Place, one: &Found, force: bool) -> anyhow::Result<()> {
    let name = one.name();
    ensure!(force || !one.runs(), "{name} runs: `skiff container stop {name}` first, or `rm -f`");
    network::detach(place, one).await?;
    one.pod.delete().await?;
    let images = place.runtime.images();
    let kept = image_name(name);
    if images.resolve(&kept).is_some() {
        images.remove(&kept)?;
    }
    Ok(())
}

/// All containers, but for those that had to go with their end (`--rm`): whoever comes next clears them away, since nobody waits for them.
pub async fn tidy(place: &Place) -> anyhow::Result<Vec<Found>> {
    let mut left = Vec::new();
    for one in place.all().await? {
        match one.label(REMOVE).is_empty() || one.runs() || one.begins() {
            true => left.push(one),
            false => remove(place, &one, false).await?,
        }
    }
    Ok(left)
}
