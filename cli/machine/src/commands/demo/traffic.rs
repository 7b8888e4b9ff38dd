//! Request statistics for `skiff demo`, parsed from the logs of its load generator pods, which write a line every
//! 100 ms.

use super::client::DemoClient;
use skiff_json::Value;
use std::collections::BTreeMap;

pub const CLIENTS: [&str; 2] = ["client-1", "client-2"];
pub const INGRESS_CLIENT: &str = "ingress-client";

/// Requests in a time window: successes that finished in it, and failures that started in it.
#[derive(Debug, Default, Clone)]
pub struct Traffic {
    pub ok: u64,
    pub failed: u64,
    /// Start times of the first and last failed request, in milliseconds from the window's start.
    pub failed_ms: Option<(u64, u64)>,
    pub slowest_ms: u64,
    /// The latest time before which all requests of a client have finished.
    pub settled_ms: u64,
    /// Responses by the backend's `node/version`.
    pub by: BTreeMap<String, u64>,
    pub errors: BTreeMap<String, u64>,
}

impl Traffic {
    pub fn nodes(&self) -> Vec<String> {
        let mut nodes: Vec<_> =
            self.by.keys().filter_map(|key| key.split_once('/')).map(|(node, _)| node.to_owned()).collect();
        nodes.dedup();
        nodes
    }

    pub fn describe_errors(&self) -> String {
        let errors =
            self.errors.iter().map(|(error, count)| format!("{count} x {error}")).collect::<Vec<_>>().join(", ");
        let (first, last) = self.failed_ms.unwrap_or_default();
        format!("{errors}; started {first} to {last} ms into the window")
    }
}

/// Sums the requests between two Unix times in milliseconds. A failure counts at its start time, so a timeout that
/// started before a recovery is not attributed to the time after it.
pub async fn between(demo: &DemoClient<'_>, from_ms: u64, to_ms: u64) -> anyhow::Result<Traffic> {
    of_clients(demo, &CLIENTS, from_ms, to_ms).await
}

/// The same for the requests through the Ingress.
pub async fn through_ingress(demo: &DemoClient<'_>, from_ms: u64, to_ms: u64) -> anyhow::Result<Traffic> {
    of_clients(demo, &[INGRESS_CLIENT], from_ms, to_ms).await
}

async fn of_clients(demo: &DemoClient<'_>, clients: &[&str], from_ms: u64, to_ms: u64) -> anyhow::Result<Traffic> {
    let mut total = Traffic::default();
    for client in clients {
        for line in demo.log(client).await?.lines() {
            let Ok(line) = skiff_json::from_str::<Value>(line) else { continue };
            let is_in_window = |time_ms: u64| (from_ms..=to_ms).contains(&time_ms);
            total.settled_ms = total.settled_ms.max(line["settled_ms"].as_u64().unwrap_or(0));

            let failed = line["failed_begun_ms"].as_array().into_iter().flatten().filter_map(Value::as_u64);
            let failed: Vec<_> =
                failed.filter(|start_ms| is_in_window(*start_ms)).map(|start_ms| start_ms - from_ms).collect();
            total.failed += failed.len() as u64;
            for time_ms in &failed {
                total.failed_ms = Some(
                    total
                        .failed_ms
                        .map_or((*time_ms, *time_ms), |(first, last)| (first.min(*time_ms), last.max(*time_ms))),
                );
            }
            if !failed.is_empty() {
                add(&mut total.errors, &line["errors"]);
            }

            if is_in_window(line["at_ms"].as_u64().unwrap_or(0)) {
                total.ok += line["ok"].as_u64().unwrap_or(0);
                total.slowest_ms = total.slowest_ms.max(line["slowest_ms"].as_u64().unwrap_or(0));
                add(&mut total.by, &line["by"]);
            }
        }
    }
    Ok(total)
}

fn add(sum: &mut BTreeMap<String, u64>, counts: &Value) {
    for (key, count) in counts.as_object().into_iter().flatten() {
        *sum.entry(key.clone()).or_default() += count.as_u64().unwrap_or(0);
    }
}
