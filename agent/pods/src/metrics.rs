//! Metrics of pod lifecycles and probes, under the kubelet's names.

use skiff_daemon::recorded::{Counter, Durations};
use std::time::Instant;

pub static POD_START: Durations =
    Durations::new("kubelet_pod_start_duration_seconds", "Time from receiving a pod until it runs");
pub static POD_WORKER: Durations =
    Durations::new("kubelet_pod_worker_duration_seconds", "Time to reconcile a pod once");
pub static EVICTIONS: Counter = Counter::new("kubelet_evictions", "Pods evicted under node pressure");
pub static PROBES: Counter = Counter::new("prober_probe_total", "Probes by result");
static OPERATIONS: Counter = Counter::new("kubelet_runtime_operations_total", "Runtime operations");
static ERRORS: Counter = Counter::new("kubelet_runtime_operations_errors_total", "Failed runtime operations");
static DURATIONS: Durations =
    Durations::new("kubelet_runtime_operations_duration_seconds", "Time of runtime operations");
static STORAGE_ERRORS: Counter = Counter::new("storage_operation_errors_total", "Failed volume operations");
static STORAGE: Durations = Durations::new("storage_operation_duration_seconds", "Time of volume operations");

/// Records a runtime operation, named like its CRI call.
pub async fn runtime<T, E>(operation: &str, work: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    let started_at = Instant::now();
    let labels = [("operation_type", operation)];
    let result = work.await;

    OPERATIONS.add(&labels, 1);
    ERRORS.add(&labels, result.is_err().into());
    DURATIONS.observe(&labels, started_at.elapsed());
    result
}

/// Records the set-up of a volume, which began at `started_at`.
pub fn volume_mount(plugin: &str, started_at: Instant, has_failed: bool) {
    let labels = [("operation_name", "volume_mount"), ("volume_plugin", plugin)];
    STORAGE_ERRORS.add(&labels, has_failed.into());
    STORAGE.observe(&labels, started_at.elapsed());
}

/// The text for `/metrics`.
pub fn render() -> String {
    [&EVICTIONS, &OPERATIONS, &ERRORS, &STORAGE_ERRORS].map(Counter::render).concat()
        + &[&POD_START, &POD_WORKER, &DURATIONS, &STORAGE].map(Durations::render).concat()
}

/// The text for `/metrics/probes`.
pub fn render_probes() -> String {
    PROBES.render()
}
