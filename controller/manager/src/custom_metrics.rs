//! Leader task that polls the metrics and scale data needed by HPAs and PDBs.

use crate::term::LeaderContext;
use skiff_daemon::tasks::TaskResult;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Matches the HPA sync period.
const REFRESH_INTERVAL: Duration = Duration::from_secs(15);
/// Interval between checks for new queries.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub async fn run(leading: LeaderContext) -> TaskResult {
    let mut revision = leading.view.revision.clone();
    let mut active = BTreeSet::new();
    let mut fetched_at = Instant::now();

    loop {
        let needed = skiff_reconcile::queries(&leading.view.read(), &leading.api.usage());
        if needed != active || !needed.is_empty() && fetched_at.elapsed() >= REFRESH_INTERVAL {
            leading.api.fetch_custom_metrics(needed.clone()).await;
            active = needed;
            fetched_at = Instant::now();
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
        // With no active queries, only a cluster change can add one.
        if active.is_empty() {
            revision.changed().await?;
        }
    }
}
