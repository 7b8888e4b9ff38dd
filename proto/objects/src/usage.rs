//! In-memory store of the latest node and pod CPU and memory usage and of HPA query results, which also builds
//! NodeMetrics and PodMetrics objects. Clones share unchanged data.

use crate::hpa_queries::{HpaQuery, QueryResponse, QueryResults};
use crate::object::Key;
use imbl::OrdMap;
use jiff::{SignedDuration, Timestamp};
use skiff_json::{Value, json};
use skiff_types::meta::{self, format_time};
use std::sync::Arc;

/// Older samples are ignored.
const MAX_AGE: SignedDuration = SignedDuration::from_secs(60);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceUsage {
    /// Nanocores.
    pub cpu_nano: u64,
    /// The working set.
    pub memory_bytes: u64,
}

/// One node's metrics report.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeReport {
    pub at: Timestamp,
    /// The interval over which CPU usage was measured.
    pub window: SignedDuration,
    pub used: ResourceUsage,
    pub pods: Vec<PodReport>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct PodReport {
    pub key: Key,
    pub uid: String,
    /// Containers by name.
    pub containers: Vec<(String, ResourceUsage)>,
}

/// The latest metrics of all nodes and pods.
#[derive(Clone, Debug, Default)]
pub struct ClusterUsage {
    nodes: OrdMap<String, Arc<NodeReport>>,
    /// The report that contains each pod, and the pod's index in it.
    pods: OrdMap<Key, (Arc<NodeReport>, usize)>,
    /// Results of custom metrics, external metrics and scale queries.
    query_results: QueryResults,
}

impl ClusterUsage {
    /// Replaces a node's report.
    pub fn record(&mut self, node: &str, report: NodeReport) {
        let report = Arc::new(report);
        if let Some(previous) = self.nodes.insert(node.to_owned(), report.clone()) {
            for pod in &previous.pods {
                if self.pods.get(&pod.key).is_some_and(|(source, _)| Arc::ptr_eq(source, &previous)) {
                    self.pods.remove(&pod.key);
                }
            }
        }
        for (index, pod) in report.pods.iter().enumerate() {
            self.pods.insert(pod.key.clone(), (report.clone(), index));
        }
    }

    /// Returns a copy with these query results.
    pub fn with_query_results(self, query_results: QueryResults) -> ClusterUsage {
        ClusterUsage { query_results, ..self }
    }

    /// The result of a query, or `None` if it has not run yet.
    pub fn query_result(&self, query: &HpaQuery) -> Option<Result<&QueryResponse, &str>> {
        self.query_results.get(query).map(|result| result.response.as_ref().map_err(String::as_str))
    }

    /// Whether a query has run, optionally after a given time.
    pub fn has_query_result(&self, query: &HpaQuery, after: Option<Timestamp>) -> bool {
        self.query_results.get(query).is_some_and(|result| after.is_none_or(|after| result.at > after))
    }

    /// A node's usage, or `None` without a recent report.
    pub fn node(&self, name: &str, now: Timestamp) -> Option<&NodeReport> {
        self.nodes.get(name).map(|report| &**report).filter(|report| now.duration_since(report.at) < MAX_AGE)
    }

    /// A pod's usage and the report that contains it. `None` without a recent report for this UID.
    pub fn pod(&self, key: &Key, uid: &str, now: Timestamp) -> Option<(&NodeReport, &PodReport)> {
        let (report, index) = self.pods.get(key)?;
        let pod = report.pods.get(*index).filter(|pod| pod.uid == uid)?;
        (now.duration_since(report.at) < MAX_AGE).then_some((report, pod))
    }
}

fn amounts(used: ResourceUsage) -> Value {
    json!({"cpu": format!("{}n", used.cpu_nano), "memory": format!("{}Ki", used.memory_bytes / 1024)})
}

/// The common fields of a metrics object.
fn metrics_object(object: &Value, report: &NodeReport) -> Value {
    let mut metadata = json!({"name": meta::name(object)});
    for field in ["namespace", "labels"] {
        if let Some(value) = meta::at(object, &["metadata", field]) {
            metadata[field] = value.clone();
        }
    }
    let timestamp = format_time(report.at);
    metadata["creationTimestamp"] = json!(timestamp);
    json!({"metadata": metadata, "timestamp": timestamp, "window": format!("{:.3}s", report.window.as_secs_f64())})
}

/// A NodeMetrics of `metrics.k8s.io/v1beta1`, or `None` without a recent report.
pub fn node_metrics(node: &Value, usage: &ClusterUsage, now: Timestamp) -> Option<Value> {
    let report = usage.node(meta::name(node), now)?;
    let mut object = metrics_object(node, report);
    object["usage"] = amounts(report.used);
    Some(object)
}

/// A PodMetrics of `metrics.k8s.io/v1beta1`, or `None` without a recent report.
pub fn pod_metrics(pod: &Value, usage: &ClusterUsage, now: Timestamp) -> Option<Value> {
    let key = Key::new(meta::namespace(pod), meta::name(pod));
    let (report, pod_report) = usage.pod(&key, meta::uid(pod), now)?;
    let mut object = metrics_object(pod, report);
    let containers = pod_report
        .containers
        .iter()
        .map(|(name, container_usage)| json!({"name": name, "usage": amounts(*container_usage)}));
    object["containers"] = containers.collect();
    Some(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a time")
    }

    fn report(second: i64, pods: &[(&str, u64)]) -> NodeReport {
        let pod = |(name, cpu_nano): &(&str, u64)| PodReport {
            key: Key::new("d", *name),
            uid: format!("{name}-uid"),
            containers: vec![("main".into(), ResourceUsage { cpu_nano: *cpu_nano, memory_bytes: 2048 })],
        };

        let used = ResourceUsage { cpu_nano: 7, memory_bytes: 4096 };
        NodeReport { at: at(second), window: SignedDuration::from_secs(10), used, pods: pods.iter().map(pod).collect() }
    }

    #[test]
    fn latest_report_is_valid_for_a_minute() {
        let mut usage = ClusterUsage::default();
        let cpu = |usage: &ClusterUsage, name: &str, second: i64| {
            usage.pod(&Key::new("d", name), &format!("{name}-uid"), at(second)).map(|(_, p)| p.containers[0].1.cpu_nano)
        };
        usage.record("n1", report(100, &[("a", 1), ("b", 2)]));
        let earlier = usage.clone();
        usage.record("n1", report(110, &[("b", 3)]));

        assert_eq!((cpu(&usage, "a", 111), cpu(&usage, "b", 111), cpu(&usage, "b", 170)), (None, Some(3), None));
        assert_eq!(cpu(&earlier, "a", 111), Some(1), "a clone is not affected by later reports");

        // The pod moved, and its old node still reports it.
        usage.record("n2", report(111, &[("b", 4)]));
        usage.record("n1", report(112, &[]));
        assert_eq!(cpu(&usage, "b", 113), Some(4));
        assert!(usage.pod(&Key::new("d", "b"), "another", at(113)).is_none());
    }

    #[test]
    fn formats_metrics_api_objects() {
        let mut usage = ClusterUsage::default();
        usage.record("n1", report(0, &[("a", 1_500_000)]));
        let pod = json!({"metadata": {"name": "a", "namespace": "d", "uid": "a-uid", "labels": {"app": "x"}}});
        let metrics_object = pod_metrics(&pod, &usage, at(1)).expect("metrics");

        assert_eq!(
            metrics_object["containers"],
            json!([{"name": "main", "usage": {"cpu": "1500000n", "memory": "2Ki"}}])
        );
        assert_eq!(
            (&metrics_object["window"], &metrics_object["metadata"]["labels"]),
            (&json!("10.000s"), &json!({"app": "x"}))
        );

        let node = node_metrics(&json!({"metadata": {"name": "n1"}}), &usage, at(1)).expect("metrics");
        assert_eq!(node["usage"], json!({"cpu": "7n", "memory": "4Ki"}));
        assert_eq!(node_metrics(&json!({"metadata": {"name": "n2"}}), &usage, at(1)), None);
    }
}
