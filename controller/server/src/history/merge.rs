//! Adds up the nodes' histories, and decides for each point whether it is complete, incomplete or a gap.
//!
//! A point is zero only if every node of that time has observed the whole step.

use skiff_routes::history::{
    Counts, InvalidQuery, Key, NodeReport, POINTS_MAX, ProcessUsage, Report, Series, Traffic, Usage, Window,
};
use std::collections::{BTreeMap, BTreeSet};

/// Allows for a late timer, and for clocks that differ.
const TRAFFIC_SLACK_MS: u64 = 3000;
/// Samples are ten seconds apart, and not aligned with minutes.
const USAGE_SLACK_MS: u64 = 16_000;

/// The number of nodes that existed during a step, and of those that observed all of it.
#[derive(Clone, Copy, Default)]
struct Observers {
    expected: u64,
    of_traffic: u64,
    of_usage: u64,
}

pub struct Merger {
    window: Window,
    now: u64,
    observers: Vec<Observers>,
    /// Here, `cpu_us` is per second, because the nodes have observed for different times.
    series: BTreeMap<Key, BTreeMap<usize, Counts>>,
    /// The complete steps of each machine and process, which depend on no other.
    machine_steps: BTreeMap<Key, BTreeSet<usize>>,
    missing: BTreeMap<String, String>,
}

impl Merger {
    pub fn new(window: Window, now: u64) -> Merger {
        Merger {
            window,
            now,
            observers: vec![Observers { expected: 1, ..Observers::default() }; window.steps],
            series: BTreeMap::new(),
            machine_steps: BTreeMap::new(),
            missing: BTreeMap::new(),
        }
    }

    pub fn miss(&mut self, node: String, reason: String) {
        self.missing.insert(node, reason);
    }

    pub fn include(&mut self, report: NodeReport) -> Result<(), InvalidQuery> {
        let mut usage_steps = BTreeSet::new();
        for (index, (observers, coverage)) in self.observers.iter_mut().zip(&report.coverage).enumerate() {
            let length_ms = self.now.saturating_sub(self.window.start_of(index)).min(self.window.step) * 1000;
            observers.expected = observers.expected.max(coverage.nodes);
            if coverage.traffic_ms > length_ms.saturating_sub(TRAFFIC_SLACK_MS) {
                observers.of_traffic += 1;
            }
            if coverage.usage_ms > length_ms.saturating_sub(USAGE_SLACK_MS) {
                observers.of_usage += 1;
                usage_steps.insert(index);
            }
        }

        for (key, points) in report.series {
            if key.namespace.is_empty() {
                // A process has no record of the time before its node was upgraded, although the node has observed it.
                let mut steps = usage_steps.clone();
                steps.retain(|index| key.process().is_none() || points.contains_key(index));
                self.machine_steps.insert(key.clone(), steps);
            }

            let sums = self.series.entry(key).or_default();
            for (index, mut counts) in points {
                let Some(coverage) = report.coverage.get(index) else { continue };
                counts.cpu_us = counts.cpu_us.saturating_mul(1000) / coverage.usage_ms.max(1);
                sums.entry(index).or_default().merge_concurrent(&counts);
            }

            if self.series.len() * self.window.steps > POINTS_MAX {
                return Err(InvalidQuery::TooLarge);
            }
        }
        Ok(())
    }

    pub fn finish(self) -> Report {
        let times = (0..self.window.steps).map(|index| self.window.start_of(index)).collect();
        let mut report = Report { times, step_seconds: self.window.step, ..Report::default() };

        for (key, points) in &self.series {
            if key.process().is_some() {
                report.processes.push(self.present(key, points, process_usage));
            } else if key.service.is_some() {
                report.sites.push(self.present(key, points, traffic));
            } else if key.namespace.is_empty() {
                report.machines.push(self.present(key, points, usage));
            } else {
                report.workloads.push(self.present(key, points, usage));
            }
        }
        Report { missing: self.missing, ..report }
    }

    fn is_complete(&self, key: &Key, index: usize) -> bool {
        if let Some(steps) = self.machine_steps.get(key) {
            return steps.contains(&index);
        }

        let Observers { expected, of_traffic, of_usage } = self.observers[index];
        let observed = if key.service.is_some() { of_traffic } else { of_usage };
        self.missing.is_empty() && observed >= expected
    }

    fn present<T>(&self, key: &Key, measured: &BTreeMap<usize, Counts>, convert: fn(&Counts, bool) -> T) -> Series<T> {
        let zero = Counts::default();
        let mut total = Counts::default();
        let mut is_total_complete = self.missing.is_empty() || key.namespace.is_empty();
        let mut has_begun = false;
        let mut points = Vec::new();

        for index in 0..self.window.steps {
            let is_complete = self.is_complete(key, index);
            let counts = measured.get(&index).or(is_complete.then_some(&zero));
            points.push(counts.map(|counts| convert(counts, !is_complete)));
            total.merge(counts.unwrap_or(&zero));

            // The time before the first record is no loss, and neither is the wait for the current step's first sample.
            has_begun |= counts.is_some();
            let is_young = self.now.saturating_sub(self.window.start_of(index)) * 1000 < USAGE_SLACK_MS;
            is_total_complete &= is_complete || !has_begun || is_young;
        }

        total.cpu_us /= points.iter().flatten().count().max(1) as u64;
        let Key { namespace, name, service } = key.clone();
        let (service, process) = if key.process().is_some() { (None, service) } else { (service, None) };
        Series {
            namespace,
            name,
            service: service.unwrap_or_default(),
            process: process.unwrap_or_default(),
            total: convert(&total, !is_total_complete),
            points,
        }
    }
}

fn traffic(counts: &Counts, incomplete: bool) -> Traffic {
    Traffic {
        requests: counts.requests(),
        errors: counts.errors,
        p50_ms: counts.quantile_ms(0.5),
        p95_ms: counts.quantile_ms(0.95),
        slowest_ms: counts.quantile_ms(1.0),
        incomplete,
    }
}

fn usage(counts: &Counts, incomplete: bool) -> Usage {
    let cpu_cores = counts.cpu_us as f64 / 1e6;
    Usage { cpu_cores, memory_bytes: counts.memory_bytes, restarts: counts.restarts, incomplete }
}

fn process_usage(counts: &Counts, incomplete: bool) -> ProcessUsage {
    let Usage { cpu_cores, memory_bytes, .. } = usage(counts, incomplete);
    ProcessUsage { cpu_cores, memory_bytes, incomplete }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_routes::history::Coverage;

    fn merger() -> Merger {
        Merger::new(Window { from: 0, step: 60, steps: 1 }, 59)
    }

    fn node(key: &Key, observed_ms: u64, nodes: u64, counts: Option<Counts>) -> NodeReport {
        NodeReport {
            coverage: vec![Coverage { traffic_ms: observed_ms, usage_ms: observed_ms, nodes }],
            series: vec![(key.clone(), counts.into_iter().map(|counts| (0, counts)).collect())],
        }
    }

    #[test]
    fn what_was_not_observed_is_never_zero() {
        let site = Key { namespace: "shop".into(), name: "shop.example".into(), service: Some("web".into()) };

        // Each node that responds has its observed time, the cluster's size and its requests.
        for (case, nodes, is_one_missing, expected) in [
            ("busy", vec![(60_000, 2, 3), (60_000, 2, 4)], false, Some((7, false))),
            ("quiet", vec![(60_000, 2, 0), (60_000, 2, 0)], false, Some((0, false))),
            ("one joined later", vec![(60_000, 1, 3), (0, 0, 0)], false, Some((3, false))),
            ("one was off", vec![(60_000, 2, 3), (0, 0, 0)], false, Some((3, true))),
            ("the busy one was off", vec![(60_000, 2, 0), (0, 0, 0)], false, None),
            ("all were off", vec![(0, 0, 0)], false, None),
            ("a proxy restarted", vec![(20_000, 1, 3)], false, Some((3, true))),
            ("one was removed", vec![(60_000, 2, 0)], false, None),
            ("one is down or older", vec![(60_000, 1, 3)], true, Some((3, true))),
            ("the busy one is down or older", vec![(60_000, 1, 0)], true, None),
        ] {
            let mut merger = merger();
            for (observed_ms, size, requests) in nodes {
                let counts = (requests > 0).then(|| Counts { buckets: vec![requests], ..Counts::default() });
                merger.include(node(&site, observed_ms, size, counts)).unwrap();
            }
            if is_one_missing {
                merger.miss("a1".into(), "down".into());
            }

            let report = merger.finish();
            let point = report.sites[0].points[0].as_ref();
            assert_eq!(point.map(|point| (point.requests, point.incomplete)), expected, "{case}");
        }
    }

    #[test]
    fn replicas_add_up_although_their_nodes_sampled_for_different_times() {
        let web = Key { namespace: "shop".into(), name: "web".into(), service: None };
        let mut merger = merger();
        for observed_ms in [51_000, 61_000] {
            let counts = Counts { cpu_us: observed_ms * 500, memory_bytes: 10, restarts: 1, ..Counts::default() };
            merger.include(node(&web, observed_ms, 2, Some(counts))).unwrap();
        }

        let expected = Usage { cpu_cores: 1.0, memory_bytes: 20, restarts: 2, incomplete: false };
        assert_eq!(merger.finish().workloads[0].total, expected);
    }

    #[test]
    fn a_process_has_a_gap_where_its_node_recorded_only_the_machine() {
        let agent = Key::of_process("a1", skiff_health::process::Role::Agent);
        let measured = Counts { cpu_us: 30_000_000, memory_bytes: 10, ..Counts::default() };

        for (counts, expected) in [(None, None), (Some(measured), Some(0.5))] {
            let mut merger = merger();
            merger.include(node(&agent, 60_000, 1, counts)).unwrap();

            let series = merger.finish().processes.remove(0);
            assert_eq!((series.name.as_str(), series.process.as_str()), ("a1", "agent"));
            assert_eq!(series.points[0].as_ref().map(|point| point.cpu_cores), expected);
        }
    }
}
