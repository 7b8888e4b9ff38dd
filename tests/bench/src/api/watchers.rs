//! Many watchers of the same pods, and how long it takes until each has heard everything.

use super::drive::Drivers;
use super::requests::Pods;
use anyhow::bail;
use futures_util::future::try_join_all;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use skiff_client::Api;
use std::time::{Duration, Instant};

/// How long the last event may be on its way.
const PATIENCE: Duration = Duration::from_secs(120);

/// Changes `changes` pods while `watchers` look on: the time from the first change until everybody has heard of all.
pub async fn hear(
    api: &Api,
    pods: &Pods,
    watchers: usize,
    changes: usize,
    drivers: &Drivers,
) -> anyhow::Result<Duration> {
    let now = api.get(&format!("{}?limit=1", pods.list().path)).await?;
    let path = pods.watch(now["metadata"]["resourceVersion"].as_str().unwrap_or_default());
    let streams = try_join_all((0..watchers).map(|_| api.stream(&path, "application/json"))).await?;
    let begun = Instant::now();
    let hearing = try_join_all(streams.into_iter().map(|stream| count_events(stream, changes)));
    let all = async { tokio::try_join!(hearing, drivers.all(changes, |n| pods.touch(n))) };
    let Ok(heard) = tokio::time::timeout(PATIENCE, all).await else {
        bail!("some of {watchers} watchers have not heard of {changes} changes after {} s", PATIENCE.as_secs())
    };
    heard.map(|_| begun.elapsed())
}

/// Reads until so many events have come: each is a line.
async fn count_events(mut stream: Incoming, wanted: usize) -> anyhow::Result<()> {
    let mut heard = 0;
    while heard < wanted {
        let Some(frame) = stream.frame().await else { bail!("a watch ended after {heard} of {wanted} events") };
        let frame = frame?;
        heard += frame.data_ref().map_or(0, |data| data.iter().filter(|byte| **byte == b'\n').count());
    }
    Ok(())
}
