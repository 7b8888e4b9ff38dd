//! Keeps maintenance away from a restore, which its client carries out.

use crate::admin;
use crate::timeout::within;
use skiff_client::{Api, Error};
use skiff_routes::operations::{RENEW_INTERVAL, RESTORE, RestoreClaim};
use std::collections::BTreeSet;

/// Runs `work` under a claim on these nodes and PersistentVolumes. COMPAT(0.4): those servers have no claims.
pub async fn exclusively(
    api: &Api,
    nodes: BTreeSet<String>,
    volumes: BTreeSet<String>,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let claim = RestoreClaim { id: rand::random(), nodes, volumes, is_over: false };
    match api.request(&RESTORE, &claim).await {
        Ok(_) => {}
        // Only an administrator restores data, and objects alone need no claim.
        Err(Error::Unsupported(_) | Error::Forbidden(_)) => return work.await,
        Err(error) => return Err(admin::explain(error)),
    }

    let result = tokio::select! {
        result = work => result,
        error = renew(api, &claim) => Err(error),
    };
    if let Err(error) = within(RENEW_INTERVAL, api.request(&RESTORE, &RestoreClaim { is_over: true, ..claim })).await {
        eprintln!("warning: the restore holds up maintenance for some more seconds: {error:#}");
    }
    result
}

/// Returns if the claim has expired in an outage, and other work has begun since.
async fn renew(api: &Api, claim: &RestoreClaim) -> anyhow::Error {
    loop {
        tokio::time::sleep(RENEW_INTERVAL).await;
        if let Err(error @ Error::Conflict(_)) = within(RENEW_INTERVAL, api.request(&RESTORE, claim)).await {
            return admin::explain(error);
        }
    }
}
