//! Collects the metrics API and `scale` subresource queries of HPAs and PDBs, which the leader runs ahead of
//! reconciliation.

use crate::{autoscaler, disruption};
use skiff_objects::hpa_queries::HpaQuery;
use skiff_objects::usage::ClusterUsage;
use skiff_view::View;
use std::collections::BTreeSet;

/// All data that controllers need beyond the view. Each query is polled for as long as it is in this set.
pub fn queries(view: &View, usage: &ClusterUsage) -> BTreeSet<HpaQuery> {
    autoscaler::queries(view, usage).chain(disruption::queries(view)).collect()
}
