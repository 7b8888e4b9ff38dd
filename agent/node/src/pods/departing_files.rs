//! Delays a shutdown while the files of this node's former pods are on their way to their replacements.

use crate::link::Link;
use skiff_compose_proto::kept_files::{Layer, Ledger, State};
use skiff_pods::DesiredState;
use std::time::{Duration, Instant};

const WAIT_MAX: Duration = Duration::from_secs(120);
/// How long a replacement may take to be created and scheduled.
const REPLACEMENT_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns when no other node needs files from this one, or after `limit`.
pub(super) async fn wait(link: &Link, node: &str, limit: Duration) {
    let tables = link.tables();
    let started_at = Instant::now();

    while link.has_session()
        && link.reaches_majority()
        && is_needed(&tables.borrow().desired, node, started_at.elapsed())
    {
        if started_at.elapsed() >= limit.min(WAIT_MAX) {
            return tracing::warn!("shutting down before other nodes have the files of this node's former pods");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn is_needed(state: &DesiredState, node: &str, waited: Duration) -> bool {
    let stays = |layer: &Layer| {
        state.pods.values().any(|pod| pod.metadata.uid.as_ref() == Some(&layer.pod) && skiff_pods::awaits_machine(pod))
    };

    state.services.values().filter_map(|service| Ledger::of(&service.metadata)).any(|ledger| {
        ledger.layers.iter().filter(|layer| layer.node == node && !stays(layer)).any(|layer| {
            waited < REPLACEMENT_TIME || ledger.is_awaited(&layer.pod) || matches!(layer.state, State::CopiedTo(_))
        })
    })
}
