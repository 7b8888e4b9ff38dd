//! Requests that nodes connect to addresses of the cluster, and report the outcomes.

use crate::ServerState;
use crate::messaging::tunnel;
use anyhow::{Context as _, ensure};
use axum::body::to_bytes;
use skiff_health::probe::{Outcome, Probe, TIMEOUT};
use skiff_routes::agent::PROBES;
use std::collections::BTreeMap;

const RESPONSE_BYTES_MAX: usize = 16 << 10;

/// Asks the witnesses in turn, until each probe has passed.
pub async fn run_batch(server: &ServerState, witnesses: &[String], batch: Vec<Probe>) -> BTreeMap<Probe, Outcome> {
    let mut outcomes: BTreeMap<_, _> = batch.into_iter().map(|probe| (probe, Outcome::Untested)).collect();

    for witness in witnesses {
        let open: Vec<Probe> = outcomes
            .iter()
            .filter(|(_, outcome)| **outcome != Outcome::Passed)
            .filter(|(probe, _)| probe.server_name.is_some() || probe.machine.as_ref() != Some(witness))
            .map(|(probe, _)| probe.clone())
            .collect();
        if open.is_empty() {
            continue;
        }

        match tokio::time::timeout(2 * TIMEOUT, query(server, witness, &open)).await.context("no response").flatten() {
            Ok(found) => outcomes.extend(open.into_iter().zip(found).filter(|(_, found)| *found != Outcome::Untested)),
            // It is stopping, or COMPAT(0.4): runs such a release. That says nothing about the addresses.
            Err(error) => tracing::debug!(node = %witness, "cannot run probes: {error:#}"),
        }
    }
    outcomes
}

async fn query(server: &ServerState, node: &str, probes: &[Probe]) -> anyhow::Result<Vec<Outcome>> {
    let response = tunnel::request(server, node, &PROBES, &probes.to_vec()).await;
    let response = response.map_err(|status| anyhow::anyhow!(status.message))?;
    ensure!(response.status().is_success(), "it responded with {}", response.status());
    Ok(skiff_json::from_slice(&to_bytes(response.into_body(), RESPONSE_BYTES_MAX).await?)?)
}
