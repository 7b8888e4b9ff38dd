//! `metrics.k8s.io`: current resource usage, served from node reports and not stored.

mod node_metrics;
mod pod_metrics;

use crate::registry::Kind;
use node_metrics::columns;

pub(super) fn kinds() -> Vec<Kind> {
    vec![node_metrics::kind(), pod_metrics::kind()]
}
