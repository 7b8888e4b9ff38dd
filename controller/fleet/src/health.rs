//! The latest measurements of each node for the list of problems. They arrive with heartbeats, so every server has
//! them, also without a quorum.

use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use skiff_health::observed::NodeHealth;
use skiff_health::received::Received;
use std::collections::BTreeMap;
use std::time::Instant;

/// A node's lists are bounded, so a larger report is not from a sound agent.
const REPORT_BYTES_MAX: usize = 512 << 10;

#[derive(Default)]
pub struct HealthReports(Mutex<BTreeMap<String, Received<NodeHealth>>>);

impl HealthReports {
    fn reports(&self) -> MutexGuard<'_, BTreeMap<String, Received<NodeHealth>>> {
        self.0.lock()
    }

    /// A report that cannot be read is dropped, so the node's health becomes unknown.
    pub(crate) fn record(&self, node: &str, json: &[u8]) {
        if json.len() > REPORT_BYTES_MAX {
            return tracing::debug!(node, "the node's health report is too large");
        }
        let health: NodeHealth = match skiff_json::from_slice(json) {
            Ok(health) => health,
            Err(error) => return tracing::debug!(node, "cannot read the node's health report: {error}"),
        };

        let mut reports = self.reports();
        let offset = health.now.duration_since(Timestamp::now());
        let received = Received::after(reports.get(node), health, offset, Instant::now());
        reports.insert(node.into(), received);
    }

    /// The reports of the nodes that `exists` accepts. The others are forgotten.
    pub fn of_nodes(&self, exists: impl Fn(&str) -> bool) -> BTreeMap<String, Received<NodeHealth>> {
        let mut reports = self.reports();
        reports.retain(|node, _| exists(node));
        reports.clone()
    }
}
