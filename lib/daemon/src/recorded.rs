//! Metrics that are recorded as events happen, held in statics, and the standard metrics of this process.

use crate::metrics::{self, Buckets, Labels, family, labels, single};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::time::Duration;

/// Upper bounds in seconds, from a scheduling decision to an image pull.
const BOUNDS: [f64; 14] = [0.001, 0.005, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 15.0, 60.0, 300.0, f64::INFINITY];

/// A metric family. Callers bound the label values.
pub struct Recorded<T> {
    name: &'static str,
    help: &'static str,
    series: Mutex<BTreeMap<Labels, T>>,
}

pub type Counter = Recorded<u64>;
/// A histogram of durations: their sum in seconds, and a count per bucket.
pub type Durations = Recorded<(f64, [u64; BOUNDS.len()])>;

impl<T> Recorded<T> {
    pub const fn new(name: &'static str, help: &'static str) -> Self {
        Recorded { name, help, series: Mutex::new(BTreeMap::new()) }
    }

    fn series(&self) -> MutexGuard<'_, BTreeMap<Labels, T>> {
        self.series.lock()
    }

    /// Drops the series that have this label value.
    pub fn forget(&self, label: &str, value: &str) {
        self.series().retain(|labels, _| !labels.iter().any(|pair| pair.0 == label && pair.1 == value));
    }
}

impl Counter {
    /// Adding 0 creates the series, so that `increase()` sees its first event.
    pub fn add(&self, pairs: &[(&'static str, &str)], count: u64) {
        *self.series().entry(labels(pairs)).or_default() += count;
    }

    pub fn render(&self) -> String {
        family(self.name, self.help, self.series().iter().map(|(labels, count)| (labels.clone(), *count as f64)))
    }
}

impl Durations {
    pub fn observe(&self, pairs: &[(&'static str, &str)], duration: Duration) {
        let seconds = duration.as_secs_f64();
        let mut series = self.series();
        let (sum, counts) = series.entry(labels(pairs)).or_default();
        *sum += seconds;
        counts[BOUNDS.partition_point(|bound| *bound < seconds)] += 1;
    }

    pub fn render(&self) -> String {
        let series = self.series().clone().into_iter();
        let buckets = |(sum, counts)| Buckets { sum, counts: BOUNDS.into_iter().zip(counts).collect() };
        metrics::histogram(self.name, self.help, series.map(|(labels, observed)| (labels, buckets(observed))))
    }
}

/// The `process_*` metrics of Prometheus clients, and `kubernetes_build_info`.
pub fn process() -> String {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let process_stat = read("/proc/self/stat");
    let system_stat = read("/proc/stat");

    // Field numbers are those of proc_pid_stat(5). The second field, the command, may contain spaces.
    let fields: Vec<_> = process_stat.rsplit_once(") ").unwrap_or_default().1.split(' ').collect();
    let field = |number: usize| fields.get(number - 3).and_then(|text| text.parse::<f64>().ok()).unwrap_or_default();
    let boot_time =
        system_stat.lines().find_map(|line| line.strip_prefix("btime ")?.parse::<f64>().ok()).unwrap_or_default();

    let version = format!("v1.36.0+skiff-{}", env!("CARGO_PKG_VERSION"));
    let build = labels(&[("git_version", &version), ("major", "1"), ("minor", "36")]);
    [
        single("process_cpu_seconds_total", "CPU time of this process", (field(14) + field(15)) / 100.0),
        single("process_resident_memory_bytes", "Resident memory", crate::memory::resident_bytes() as f64),
        single("process_start_time_seconds", "Start time, in seconds since the epoch", boot_time + field(22) / 100.0),
        family("kubernetes_build_info", "The Kubernetes version, always 1", [(build, 1.0)]),
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_counts_in_the_bucket_of_its_bound() {
        let durations = Durations::new("d_seconds", "D");
        durations.observe(&[("pod", "a")], Duration::from_secs(1));
        durations.observe(&[("pod", "b")], Duration::MAX);
        let text = durations.render();

        for line in [r#"{pod="a",le="0.5"} 0"#, r#"{pod="a",le="1"} 1"#, r#"{pod="b",le="+Inf"} 1"#] {
            assert!(text.contains(line), "{line} in {text}");
        }

        durations.forget("pod", "a");
        assert!(!durations.render().contains("\"a\"") && durations.render().contains("\"b\""));
    }
}
