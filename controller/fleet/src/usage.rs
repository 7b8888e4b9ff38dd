//! Resource usage of nodes and pods. It arrives with heartbeats, so every server has it.

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use skiff_objects::usage::{ClusterUsage, NodeReport, PodReport, ResourceUsage};
use skiff_proto::fleet as pb;
use skiff_view::Key;

/// The latest usage reports of all nodes.
#[derive(Default)]
pub struct UsageReports(Mutex<ClusterUsage>);

fn resource_usage(report: Option<pb::Used>) -> ResourceUsage {
    let report = report.unwrap_or_default();
    ResourceUsage { cpu_nano: report.cpu_nano, memory_bytes: report.memory_bytes }
}

fn pod_report(report: pb::PodUsage) -> PodReport {
    let containers =
        report.containers.into_iter().map(|container| (container.name, resource_usage(container.used))).collect();
    PodReport { key: Key::new(report.namespace, report.name), uid: report.uid, containers }
}

impl UsageReports {
    /// Records a node's report. `now` is this server's time, because node clocks may differ.
    pub fn record(&self, node: &str, report: pb::Usage, now: Timestamp) {
        let window = SignedDuration::from_millis(i64::try_from(report.window_ms).unwrap_or(i64::MAX));
        let pods = report.pods.into_iter().map(pod_report).collect();
        let report = NodeReport { at: now, window, used: resource_usage(report.node), pods };
        self.0.lock().record(node, report);
    }

    pub fn now(&self) -> ClusterUsage {
        self.0.lock().clone()
    }
}
