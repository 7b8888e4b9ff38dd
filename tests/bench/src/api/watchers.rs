//! Watch fan-out benchmark: time until many watchers have received every event.

use super::drive::ClientPool;
use super::requests::PodRequests;
use anyhow::bail;
use futures_util::future::try_join_all;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use skiff_client::Api;
use std::time::{Duration, Instant};

/// Timeout for delivering all events.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Updates `changes` pods under `watchers` watches. Returns the time from the first update until every watcher has
/// received all events.
pub async fn measure(
    api: &Api,
    pods: &PodRequests,
    watchers: usize,
    changes: usize,
    drivers: &ClientPool,
) -> anyhow::Result<Duration> {
    let list = api.get(&format!("{}?limit=1", pods.list().path)).await?;
    let path = pods.watch(list["metadata"]["resourceVersion"].as_str().unwrap_or_default());
    let streams = try_join_all((0..watchers).map(|_| api.stream(&path, "application/json"))).await?;

    let start = Instant::now();
    let receiving = try_join_all(streams.into_iter().map(|stream| count_events(stream, changes)));
    let fan_out = async { tokio::try_join!(receiving, drivers.all(changes, |n| pods.touch(n))) };
    let Ok(received) = tokio::time::timeout(TIMEOUT, fan_out).await else {
        bail!("some of {watchers} watchers have not received {changes} changes after {} s", TIMEOUT.as_secs())
    };
    received.map(|_| start.elapsed())
}

/// Reads until `expected` events have arrived, one per line.
async fn count_events(mut stream: Incoming, expected: usize) -> anyhow::Result<()> {
    let mut received = 0;
    while received < expected {
        let Some(frame) = stream.frame().await else { bail!("a watch ended after {received} of {expected} events") };
        let frame = frame?;
        received += frame.data_ref().map_or(0, |data| data.iter().filter(|byte| **byte == b'\n').count());
    }
    Ok(())
}
