//! `policy`: PodDisruptionBudgets and evictions.

mod eviction;
mod pod_disruption_budget;

use crate::registry::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![pod_disruption_budget::kind(), eviction::kind()]
}
