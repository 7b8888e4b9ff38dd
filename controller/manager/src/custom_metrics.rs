//! Leader task that polls the metrics and scale data needed by HPAs and PDBs.

use crate::term::LeaderContext;
use skiff_daemon::tasks::TaskResult;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Matches the HPA sync period.
const REFRESH_INTERVAL: Duration = Duration::from_secs(15);
/// Interval between checks for new queries.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub async fn run(leader: LeaderContext) -> TaskResult {
    let mut revision = leader.view.revision.clone();
    let mut active_queries = BTreeSet::new();
    let mut fetched_at = Instant::now();

    loop {
        let queries = skiff_reconcile::queries(&leader.view.read(), &leader.api.usage());
        let is_refresh_due = !queries.is_empty() && fetched_at.elapsed() >= REFRESH_INTERVAL;
        if queries != active_queries || is_refresh_due {
            leader.api.fetch_custom_metrics(queries.clone()).await;
            active_queries = queries;
            fetched_at = Instant::now();
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
        // With no active queries, only a cluster change can add one.
        if active_queries.is_empty() {
            revision.changed().await?;
        }
    }
}
