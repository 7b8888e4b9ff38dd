//! The last week's requests and resource usage. Each node records its own part, and a server adds up the parts.

use crate::{Right, Route};
use serde::{Deserialize, Serialize};
use skiff_health::process::Role;
use skiff_health::{Severity, Subject};
use std::collections::BTreeMap;

/// Needs `list` on the pods of the namespace, or on nodes for [`Filter::machines`].
pub static REPORT: Route<Filter, Report> = Route::query("/skiff/history").needs(Right::PerQuery);

pub const MINUTE: u64 = 60;
/// The resolution after the first day.
pub const QUARTER: u64 = 15 * MINUTE;
pub const HOUR: u64 = 60 * MINUTE;
pub const DAY: u64 = 24 * HOUR;
pub const WEEK: u64 = 7 * DAY;

/// The upper bounds of all latency buckets but the last. Stored files depend on them.
pub const BOUNDS_MS: [u64; 13] = [1, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000, 30_000];
/// The limit of a query's series times its steps.
pub const POINTS_MAX: usize = 60_000;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Filter {
    /// Empty for all namespaces.
    pub namespace: String,
    /// A host, a workload or a machine. Empty for all.
    pub name: String,
    /// Selects machines instead of sites and workloads.
    pub machines: bool,
    /// With `machines`, selects Skiff's own processes on them instead. COMPAT(0.5): that release returns the machines.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub processes: bool,
    pub since_seconds: Option<u64>,
    pub step_seconds: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
pub enum InvalidQuery {
    #[error("the history covers one week; choose a period from 1m to 7d")]
    Period,
    #[error("the step must be a whole number of minutes, from 1m to 24h")]
    Step,
    #[error("only the last day is stored by the minute; choose a step that is a multiple of 15m")]
    TooFine,
    #[error("the result has too many points; choose a namespace, a name, a shorter period or a longer step")]
    TooLarge,
}

impl Filter {
    /// The steps that cover the period. The last one contains `now`, and is not over yet.
    pub fn window(&self, now: u64) -> Result<Window, InvalidQuery> {
        let period = self.since_seconds.unwrap_or(HOUR);
        let step = self.step_seconds.unwrap_or(match period {
            _ if period <= 2 * HOUR => MINUTE,
            _ if period <= DAY => QUARTER,
            _ => HOUR,
        });

        if !(MINUTE..=WEEK).contains(&period) {
            return Err(InvalidQuery::Period);
        }
        if !(MINUTE..=DAY).contains(&step) || !step.is_multiple_of(MINUTE) {
            return Err(InvalidQuery::Step);
        }
        if period > DAY && !step.is_multiple_of(QUARTER) {
            return Err(InvalidQuery::TooFine);
        }

        let from = now.saturating_sub(period) / step * step;
        Ok(Window { from, step, steps: ((now - from) / step + 1) as usize })
    }
}

/// Consecutive steps. Like all times here that name no unit, these are Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Window {
    pub from: u64,
    pub step: u64,
    pub steps: usize,
}

impl Window {
    pub fn start_of(&self, index: usize) -> u64 {
        self.from.saturating_add(self.step * index as u64)
    }

    pub fn index_of(&self, time: u64) -> Option<usize> {
        let index = (time.checked_sub(self.from)? / self.step) as usize;
        (index < self.steps).then_some(index)
    }
}

/// Identifies a series. A machine has no namespace, and a workload has no Service.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    pub namespace: String,
    pub name: String,
    /// Empty for a rule without a backend, such as a redirect. On a machine, it names one of Skiff's processes.
    pub service: Option<String>,
}

impl Key {
    pub fn of_process(machine: &str, role: Role) -> Key {
        Key { namespace: String::new(), name: machine.into(), service: Some(role.name().into()) }
    }

    pub fn process(&self) -> Option<&str> {
        self.service.as_deref().filter(|_| self.namespace.is_empty())
    }
}

/// The measurements of one series during some time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Counts {
    /// Requests by latency, without trailing zeros. See [`BOUNDS_MS`].
    pub buckets: Vec<u64>,
    pub errors: u64,
    pub latency_us: u64,
    pub slowest_us: u64,
    pub cpu_us: u64,
    /// The largest working set.
    pub memory_bytes: u64,
    pub restarts: u64,
    /// The time of the last request or sample.
    pub seen: u64,
}

impl Counts {
    #[inline]
    pub fn count_request(&mut self, latency_us: u64, is_error: bool) {
        let bucket = BOUNDS_MS.iter().position(|bound| latency_us <= bound * 1000).unwrap_or(BOUNDS_MS.len());
        if self.buckets.len() <= bucket {
            self.buckets.resize(bucket + 1, 0);
        }

        self.buckets[bucket] += 1;
        self.errors += u64::from(is_error);
        self.latency_us += latency_us;
        self.slowest_us = self.slowest_us.max(latency_us);
    }

    pub fn requests(&self) -> u64 {
        self.buckets.iter().copied().fold(0, u64::saturating_add)
    }

    /// Adds the measurements of another time.
    pub fn merge(&mut self, other: &Counts) {
        let length = self.buckets.len().max(other.buckets.len());
        self.buckets.resize(length.min(BOUNDS_MS.len() + 1), 0);
        for (sum, count) in self.buckets.iter_mut().zip(&other.buckets) {
            *sum = sum.saturating_add(*count);
        }

        self.errors = self.errors.saturating_add(other.errors);
        self.latency_us = self.latency_us.saturating_add(other.latency_us);
        self.slowest_us = self.slowest_us.max(other.slowest_us);
        self.cpu_us = self.cpu_us.saturating_add(other.cpu_us);
        self.memory_bytes = self.memory_bytes.max(other.memory_bytes);
        self.restarts = self.restarts.saturating_add(other.restarts);
        self.seen = self.seen.max(other.seen);
    }

    /// Adds the measurements of another pod or node during the same time.
    pub fn merge_concurrent(&mut self, other: &Counts) {
        let memory_bytes = self.memory_bytes.saturating_add(other.memory_bytes);
        self.merge(other);
        self.memory_bytes = memory_bytes;
    }

    /// Interpolates within a bucket, as Prometheus does, but never beyond the slowest request.
    pub fn quantile_ms(&self, quantile: f64) -> Option<f64> {
        let slowest = self.slowest_us as f64 / 1000.0;
        let mut rank = (self.requests() as f64 * quantile).ceil();
        let mut lower = 0.0_f64;

        for (index, count) in self.buckets.iter().map(|count| *count as f64).enumerate() {
            let upper = BOUNDS_MS.get(index).map_or(slowest, |bound| slowest.min(*bound as f64));
            if count > 0.0 && rank <= count {
                return Some(((lower + (upper - lower) * rank / count) * 1000.0).round() / 1000.0);
            }
            rank -= count;
            lower = upper;
        }
        None
    }
}

/// How much of a step a node has observed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Coverage {
    pub traffic_ms: u64,
    pub usage_ms: u64,
    /// The size of the cluster at that time, which reveals the absence of a node that was removed since.
    pub nodes: u64,
}

impl Coverage {
    pub fn merge(&mut self, other: Coverage) {
        self.traffic_ms += other.traffic_ms;
        self.usage_ms += other.usage_ms;
        self.nodes = self.nodes.max(other.nodes);
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeQuery {
    pub filter: Filter,
    /// The server's time, from which all nodes derive the same window.
    pub now: u64,
    /// The creation of the namespace. An earlier one with its name may have been another tenant's.
    pub not_before: u64,
}

impl NodeQuery {
    pub fn selects(&self, key: &Key, counts: &Counts) -> bool {
        let Filter { namespace, name, machines, processes, .. } = &self.filter;
        *machines == key.namespace.is_empty()
            && *processes == key.process().is_some()
            && (namespace.is_empty() || *namespace == key.namespace)
            && (name.is_empty() || *name == key.name)
            && counts.seen >= self.not_before
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    /// One for each step.
    pub coverage: Vec<Coverage>,
    /// The counts are keyed by the index of their step.
    pub series: Vec<(Key, BTreeMap<usize, Counts>)>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    /// The start of each step.
    pub times: Vec<u64>,
    pub step_seconds: u64,
    pub sites: Vec<Series<Traffic>>,
    pub workloads: Vec<Series<Usage>>,
    pub machines: Vec<Series<Usage>>,
    /// Each has the name of its machine.
    pub processes: Vec<Series<ProcessUsage>>,
    /// Oldest first.
    pub problems: Vec<PastProblem>,
    /// The nodes whose part is missing, each with the reason.
    pub missing: BTreeMap<String, String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Series<T> {
    pub namespace: String,
    pub name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub service: String,
    /// `server`, `agent`, `data-plane`, or `pod-helper` for all of those together.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub process: String,
    /// Over all steps that are known.
    pub total: T,
    /// One for each step; `None` is a gap.
    pub points: Vec<Option<T>>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Traffic {
    pub requests: u64,
    pub errors: u64,
    pub p50_ms: Option<f64>,
    pub p95_ms: Option<f64>,
    pub slowest_ms: Option<f64>,
    /// A node or a part of the time is missing, so the true counts may be higher.
    pub incomplete: bool,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Usage {
    /// The average.
    pub cpu_cores: f64,
    /// The peak.
    pub memory_bytes: u64,
    pub restarts: u64,
    pub incomplete: bool,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ProcessUsage {
    /// The average.
    pub cpu_cores: f64,
    /// The peak of the resident memory, without the binary.
    pub memory_bytes: u64,
    pub incomplete: bool,
}

/// The beginning of a problem.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PastProblem {
    pub time: u64,
    pub subject: Subject,
    pub severity: Severity,
    pub summary: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_covers_its_period_at_a_stored_resolution() {
        for (since_seconds, step_seconds, expected) in [
            (None, None, Ok((MINUTE, 61))),
            (Some(DAY), None, Ok((QUARTER, 97))),
            (Some(DAY), Some(MINUTE), Ok((MINUTE, 1441))),
            (Some(WEEK), None, Ok((HOUR, 169))),
            (Some(WEEK), Some(MINUTE), Err(InvalidQuery::TooFine)),
            (Some(0), None, Err(InvalidQuery::Period)),
            (Some(u64::MAX), None, Err(InvalidQuery::Period)),
            (None, Some(0), Err(InvalidQuery::Step)),
            (None, Some(90), Err(InvalidQuery::Step)),
        ] {
            let filter = Filter { since_seconds, step_seconds, ..Filter::default() };
            let window = filter.window(10 * WEEK + 7);
            assert_eq!(window.map(|window| (window.step, window.steps)), expected, "{filter:?}");
        }
    }

    #[test]
    fn a_quantile_stays_within_the_observed_latencies() {
        for (latencies_ms, quantile, expected) in [
            (vec![], 0.5, None),
            (vec![3000], 0.5, Some(3000.0)),
            (vec![60, 90], 0.5, Some(70.0)),
            (vec![1, 1, 1, 12_000], 0.95, Some(12_000.0)),
            (vec![1, 90_000], 1.0, Some(90_000.0)),
        ] {
            let mut counts = Counts::default();
            for latency_ms in latencies_ms {
                counts.count_request(1000_u64.saturating_mul(latency_ms), false);
            }
            assert_eq!(counts.quantile_ms(quantile), expected, "{counts:?}");
        }
    }

    #[test]
    fn a_tenant_gets_neither_machines_nor_another_or_earlier_namespace() {
        let filter = Filter { namespace: "shop".into(), ..Filter::default() };
        let query = NodeQuery { filter, now: 200, not_before: 100 };

        for (namespace, seen, expected) in
            [("shop", 100, true), ("shop", 99, false), ("blog", 150, false), ("", 150, false)]
        {
            let key = Key { namespace: namespace.into(), ..Key::default() };
            assert_eq!(query.selects(&key, &Counts { seen, ..Counts::default() }), expected, "{namespace} {seen}");
        }
    }
}
