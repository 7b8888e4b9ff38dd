//! Controller metrics in the Prometheus text format. They use Kubernetes' work queue metric names so that existing
//! dashboards work. Skiff's own start with `skiff_controller_`.

use crate::counts::{BOUNDS, Counts, Histogram};
use parking_lot::Mutex;
use skiff_daemon::metrics::{self, labels};
use std::collections::BTreeMap;

/// The last reported state of one controller.
#[derive(Clone, Copy, Debug, Default)]
struct State {
    counts: Counts,
    ready: usize,
    acting: usize,
}

/// Keyed by controller name. Names are compile-time constants.
static CONTROLLERS: Mutex<BTreeMap<&'static str, State>> = Mutex::new(BTreeMap::new());

/// Reports metrics for one run of a controller. Dropping it resets the gauges.
pub struct Reporter(&'static str);

impl Reporter {
    /// Also returns the previous counts, so counters continue across runs in this process.
    pub fn begin(name: &'static str) -> (Reporter, Counts) {
        let mut controllers = CONTROLLERS.lock();
        (Reporter(name), controllers.entry(name).or_default().counts)
    }

    /// `ready` keys are queued, and `acting` keys have writes in flight.
    pub fn report(&self, counts: &Counts, (ready, acting): (usize, usize)) {
        let state = State { counts: *counts, ready, acting };
        CONTROLLERS.lock().insert(self.0, state);
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        if let Some(state) = CONTROLLERS.lock().get_mut(self.0) {
            state.ready = 0;
            state.acting = 0;
        }
    }
}

/// Renders the metrics of every controller that has run in this process.
pub fn metrics() -> String {
    text(&CONTROLLERS.lock())
}

fn text(controllers: &BTreeMap<&'static str, State>) -> String {
    let scalar = |name: &str, help: &str, read: fn(&State) -> u64| {
        metrics::family(
            name,
            help,
            controllers.iter().map(|(name, state)| (labels(&[("name", name)]), read(state) as f64)),
        )
    };
    let durations = |name: &str, help: &str, read: fn(&State) -> &Histogram| {
        let buckets = |histogram: &Histogram| metrics::Buckets {
            sum: histogram.sum_seconds,
            counts: BOUNDS.into_iter().chain([f64::INFINITY]).zip(histogram.buckets).collect(),
        };
        metrics::histogram(
            name,
            help,
            controllers.iter().map(|(name, state)| (labels(&[("name", name)]), buckets(read(state)))),
        )
    };

    [
        scalar("workqueue_depth", "Keys that wait to be reconciled.", |state| state.ready as u64),
        scalar("workqueue_adds_total", "Keys added to the queue.", |state| state.counts.adds),
        scalar("workqueue_retries_total", "Reconciliations that failed.", |state| state.counts.retries),
        scalar("skiff_controller_plans_total", "Reconciliations.", |state| state.counts.plans),
        scalar("skiff_controller_writing_plans_total", "Reconciliations that wrote.", |state| {
            state.counts.writing_plans
        }),
        scalar("skiff_controller_acting", "Keys with writes in flight.", |state| state.acting as u64),
        durations("workqueue_queue_duration_seconds", "Time that a key waits in the queue.", |state| {
            &state.counts.queued
        }),
        durations("workqueue_work_duration_seconds", "Time to reconcile a key, writes included.", |state| {
            &state.counts.worked
        }),
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::SignedDuration;

    #[test]
    fn uses_kubernetes_workqueue_metric_names() {
        let mut state = State { ready: 3, acting: 2, ..Default::default() };
        (state.counts.adds, state.counts.retries) = (7, 1);

        for millis in [-5, 0, 1, 2, 20_000] {
            state.counts.queued.observe(SignedDuration::from_millis(millis));
        }
        let text = text(&BTreeMap::from([("nodes", state)]));

        for line in [
            "# TYPE workqueue_depth gauge",
            "workqueue_depth{name=\"nodes\"} 3",
            "workqueue_adds_total{name=\"nodes\"} 7",
            "workqueue_retries_total{name=\"nodes\"} 1",
            "skiff_controller_acting{name=\"nodes\"} 2",
            "# TYPE workqueue_queue_duration_seconds histogram",
            "workqueue_queue_duration_seconds_bucket{name=\"nodes\",le=\"0.000001\"} 2",
            "workqueue_queue_duration_seconds_bucket{name=\"nodes\",le=\"0.001\"} 3",
            "workqueue_queue_duration_seconds_bucket{name=\"nodes\",le=\"10\"} 4",
            "workqueue_queue_duration_seconds_bucket{name=\"nodes\",le=\"+Inf\"} 5",
            "workqueue_queue_duration_seconds_sum{name=\"nodes\"} 20.003",
            "workqueue_queue_duration_seconds_count{name=\"nodes\"} 5",
            "workqueue_work_duration_seconds_count{name=\"nodes\"} 0",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} in\n{text}");
        }
    }

    #[test]
    fn dropping_reporter_keeps_counters_and_resets_gauges() {
        let (reporter, before) = Reporter::begin("a-test");
        assert_eq!(before, Counts::default());
        reporter.report(&Counts { adds: 4, ..Default::default() }, (2, 1));
        drop(reporter);
        let (_, before) = Reporter::begin("a-test");

        assert_eq!(before.adds, 4);
        assert!(metrics().contains("workqueue_depth{name=\"a-test\"} 0\n"));
    }
}
