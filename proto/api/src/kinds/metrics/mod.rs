//! What nodes and pods use now: answered from what nodes tell, never stored.

mod node_metrics;
mod pod_metrics;

use super::Kind;
use node_metrics::columns;

pub(super) fn kinds() -> Vec<Kind> {
    vec![node_metrics::kind(), pod_metrics::kind()]
}
