//! `/stats/summary`: the kubelet Summary API. Source: the `stats.k8s.io/v1alpha1` types.

use super::sample::{PodSample, UsageSample};
use parking_lot::Mutex;
use skiff_json::{Value, json};
use skiff_runtime::Stats;
use std::collections::HashMap;

/// Valid sample intervals for a rate. A shorter one is noisy, and a longer one is stale.
const SPAN_MS: std::ops::RangeInclusive<u64> = 1_000..=300_000;
/// The age at which the baseline counters are replaced.
const BASELINE_MAX_AGE_MS: u64 = 10_000;

/// CPU time by consumer: the empty string for the node, the UID for a pod, `UID/NAME/START` for a container.
pub type CpuCounters = HashMap<String, u64>;

/// The baseline counters from an earlier request, from which CPU rates are computed.
#[derive(Default)]
pub struct CpuRates(Mutex<Option<(u64, CpuCounters)>>);

fn counts(sample: &UsageSample) -> CpuCounters {
    let mut counts = CpuCounters::from([(String::new(), sample.node.cpu_usage_us)]);
    for pod in &sample.pods {
        counts.insert(pod.uid.clone(), pod.stats.cpu_usage_us);
        let containers = pod.containers.iter();
        // The start time is part of the key, so a restarted container counts from zero.
        counts.extend(containers.map(|container| {
            (format!("{}/{}/{}", pod.uid, container.name, container.started_ms), container.stats.cpu_usage_us)
        }));
    }
    counts
}

impl CpuRates {
    /// Returns CPU usage in nanocores since the baseline, or nothing without a usable baseline.
    pub fn of(&self, sample: &UsageSample) -> CpuCounters {
        let counters = counts(sample);
        let mut baseline = self.0.lock();
        let (baseline_ms, baseline_counters) = baseline.get_or_insert_with(|| (sample.at_ms, counters.clone()));
        let span_ms = sample.at_ms.saturating_sub(*baseline_ms);

        let rate = |(name, count): (&String, &u64)| {
            let used_us = count.checked_sub(*baseline_counters.get(name)?)?;
            Some((name.clone(), used_us.saturating_mul(1_000_000) / span_ms))
        };
        let rates =
            if SPAN_MS.contains(&span_ms) { counters.iter().filter_map(rate).collect() } else { CpuCounters::new() };

        if span_ms >= BASELINE_MAX_AGE_MS {
            *baseline = Some((sample.at_ms, counters));
        }
        rates
    }
}

pub fn time(ms: u64) -> Value {
    let timestamp = jiff::Timestamp::from_millisecond(i64::try_from(ms).unwrap_or_default()).unwrap_or_default();
    json!(skiff_types::meta::format_time(timestamp))
}

fn cpu(at_ms: u64, usage_us: u64, rate: Option<&u64>) -> Value {
    let mut cpu = json!({"time": time(at_ms), "usageCoreNanoSeconds": usage_us.saturating_mul(1000)});
    if let Some(rate) = rate {
        cpu["usageNanoCores"] = json!(rate);
    }
    cpu
}

fn memory(at_ms: u64, stats: &Stats) -> Value {
    json!({"time": time(at_ms), "usageBytes": stats.memory_bytes, "workingSetBytes": stats.working_set_bytes})
}

/// Builds the summary.
pub fn of(node: &str, sample: &UsageSample, rates: &CpuCounters) -> Value {
    let at_ms = sample.at_ms;
    let usage = &sample.node;
    let [capacity, free, inodes, inodes_free] = usage.disk;

    json!({
        "node": {
            "nodeName": node,
            "startTime": time(usage.boot_ms),
            "cpu": cpu(at_ms, usage.cpu_usage_us, rates.get("")),
            "memory": {
                "time": time(at_ms),
                "availableBytes": usage.memory_bytes.saturating_sub(usage.working_set_bytes),
                "usageBytes": usage.used_bytes,
                "workingSetBytes": usage.working_set_bytes,
            },
            "fs": {
                "time": time(at_ms),
                "availableBytes": free, "capacityBytes": capacity, "usedBytes": capacity.saturating_sub(free),
                "inodesFree": inodes_free, "inodes": inodes, "inodesUsed": inodes.saturating_sub(inodes_free),
            },
        },
        "pods": sample.pods.iter().map(|sampled| pod(at_ms, sampled, rates)).collect::<Vec<_>>(),
    })
}

fn pod(at_ms: u64, pod: &PodSample, rates: &CpuCounters) -> Value {
    let containers = pod.containers.iter().map(|container| {
        let rate = rates.get(&format!("{}/{}/{}", pod.uid, container.name, container.started_ms));
        json!({
            "name": container.name,
            "startTime": time(container.started_ms),
            "cpu": cpu(at_ms, container.stats.cpu_usage_us, rate),
            "memory": memory(at_ms, &container.stats),
        })
    });
    json!({
        "podRef": {"name": pod.name, "namespace": pod.namespace, "uid": pod.uid},
        "startTime": time(pod.start_ms),
        "containers": containers.collect::<Vec<_>>(),
        "cpu": cpu(at_ms, pod.stats.cpu_usage_us, rates.get(&pod.uid)),
        "memory": memory(at_ms, &pod.stats),
        "process_stats": {"process_count": pod.stats.pids},
    })
}

#[cfg(test)]
mod tests {
    use super::super::sample::{ContainerSample, NodeSample};
    use super::*;

    fn sample(at_ms: u64, cpu_usage_us: u64, started_ms: u64) -> UsageSample {
        let stats = Stats { cpu_usage_us, memory_bytes: 20, working_set_bytes: 10, pids: 3 };
        let containers = vec![ContainerSample { name: "main".into(), started_ms, stats }];
        let namespace = "default".into();
        let name = "web".into();
        let uid = "u1".into();
        let pods = vec![PodSample { namespace, name, uid, start_ms: 1000, stats, containers }];
        UsageSample { at_ms, node: NodeSample { cpu_usage_us: cpu_usage_us * 2, ..NodeSample::default() }, pods }
    }

    #[test]
    fn rate_needs_two_samples() {
        let rates = CpuRates::default();
        let rate = |usage: &UsageSample| {
            let summary = of("n1", usage, &rates.of(usage));
            let field = |pointer: &str| summary.pointer(pointer).and_then(Value::as_u64);
            [
                field("/node/cpu/usageNanoCores"),
                field("/pods/0/cpu/usageNanoCores"),
                field("/pods/0/containers/0/cpu/usageNanoCores"),
            ]
        };

        assert_eq!(rate(&sample(10_000, 0, 1)), [None; 3]);
        // Half a core for two seconds.
        assert_eq!(rate(&sample(12_000, 1_000_000, 1)), [Some(1_000_000_000), Some(500_000_000), Some(500_000_000)]);

        // After a restart, the container's counter starts over.
        assert_eq!(rate(&sample(20_000, 1_000_000, 15_000)), [Some(200_000_000), Some(100_000_000), None]);
        assert_eq!(rate(&sample(900_000, 2_000_000, 1)), [None; 3], "the previous sample is too old");
    }

    #[test]
    fn summary_has_expected_fields() {
        let summary = of("n1", &sample(12_000, 1_500_000, 2000), &CpuCounters::new());
        let container = &summary["pods"][0]["containers"][0];

        assert_eq!(container["cpu"]["usageCoreNanoSeconds"], 1_500_000_000_u64);
        assert_eq!(
            (&container["memory"]["workingSetBytes"], &container["startTime"]),
            (&json!(10), &json!("1970-01-01T00:00:02Z"))
        );
        assert_eq!(summary["pods"][0]["podRef"], json!({"name": "web", "namespace": "default", "uid": "u1"}));
    }
}
