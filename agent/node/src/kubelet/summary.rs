//! `/stats/summary`: the figures as JSON, in the fields that readers of a kubelet know. Source: `stats.k8s.io/v1alpha1`, the types of the Summary API.

use super::figures::{Figures, Pod};
use serde_json::{Value, json};
use skiff_runtime::Stats;
use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

/// Over less, a rate says little; after more, it says nothing of now.
const SPAN_MS: std::ops::RangeInclusive<u64> = 1_000..=300_000;
/// How old the counts may be that new ones are compared with, before they are replaced.
const KEEP_MS: u64 = 10_000;

/// CPU time by what used it: the node by an empty name, a pod by its UID, a container by `UID/NAME`.
pub type Counts = HashMap<String, u64>;

/// What was used when somebody last asked: a rate is the difference of two counts.
#[derive(Default)]
pub struct Rates(Mutex<Option<(u64, Counts)>>);

fn counts(figures: &Figures) -> Counts {
    let mut counts = Counts::from([(String::new(), figures.node.cpu_usage_us)]);
    for pod in &figures.pods {
        counts.insert(pod.uid.clone(), pod.stats.cpu_usage_us);
        let containers = pod.containers.iter();
        // An instance that was started since counts from its own beginning.
        counts.extend(containers.map(|c| (format!("{}/{}/{}", pod.uid, c.name, c.started_ms), c.stats.cpu_usage_us)));
    }
    counts
}

impl Rates {
    /// Billionths of a core that each uses, since somebody asked before; nothing where nobody did.
    pub fn of(&self, figures: &Figures) -> Counts {
        let now = counts(figures);
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (then_ms, then) = kept.get_or_insert_with(|| (figures.at_ms, now.clone()));
        let span_ms = figures.at_ms.saturating_sub(*then_ms);
        let rate = |(name, count): (&String, &u64)| {
            let used_us = count.checked_sub(*then.get(name)?)?;
            Some((name.clone(), used_us.saturating_mul(1_000_000) / span_ms))
        };
        let rates = if SPAN_MS.contains(&span_ms) { now.iter().filter_map(rate).collect() } else { Counts::new() };
        if span_ms >= KEEP_MS {
            *kept = Some((figures.at_ms, now));
        }
        rates
    }
}

fn time(ms: u64) -> Value {
    let at = jiff::Timestamp::from_millisecond(i64::try_from(ms).unwrap_or_default()).unwrap_or_default();
    json!(skiff_types::meta::format_time(at))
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

/// The whole answer.
pub fn of(node: &str, figures: &Figures, rates: &Counts) -> Value {
    let (at, own) = (figures.at_ms, &figures.node);
    let [capacity, free, files, files_free] = own.disk;
    json!({
        "node": {
            "nodeName": node,
            "startTime": time(own.boot_ms),
            "cpu": cpu(at, own.cpu_usage_us, rates.get("")),
            "memory": {
                "time": time(at),
                "availableBytes": own.memory_bytes.saturating_sub(own.working_set_bytes),
                "usageBytes": own.used_bytes,
                "workingSetBytes": own.working_set_bytes,
            },
            "fs": {
                "time": time(at),
                "availableBytes": free, "capacityBytes": capacity, "usedBytes": capacity.saturating_sub(free),
                "inodesFree": files_free, "inodes": files, "inodesUsed": files.saturating_sub(files_free),
            },
        },
        "pods": figures.pods.iter().map(|of| pod(at, of, rates)).collect::<Vec<_>>(),
    })
}

fn pod(at: u64, pod: &Pod, rates: &Counts) -> Value {
    let containers = pod.containers.iter().map(|container| {
        let rate = rates.get(&format!("{}/{}/{}", pod.uid, container.name, container.started_ms));
        json!({
            "name": container.name,
            "startTime": time(container.started_ms),
            "cpu": cpu(at, container.stats.cpu_usage_us, rate),
            "memory": memory(at, &container.stats),
        })
    });
    json!({
        "podRef": {"name": pod.name, "namespace": pod.namespace, "uid": pod.uid},
        "startTime": time(pod.start_ms),
        "containers": containers.collect::<Vec<_>>(),
        "cpu": cpu(at, pod.stats.cpu_usage_us, rates.get(&pod.uid)),
        "memory": memory(at, &pod.stats),
        "process_stats": {"process_count": pod.stats.pids},
    })
}

#[cfg(test)]
mod tests {
    use super::super::figures::{Container, Node};
    use super::*;

    fn figures(at_ms: u64, cpu_usage_us: u64, started_ms: u64) -> Figures {
        let stats = Stats { cpu_usage_us, memory_bytes: 20, working_set_bytes: 10, pids: 3 };
        let containers = vec![Container { name: "main".into(), started_ms, stats }];
        let (namespace, name, uid) = ("default".into(), "web".into(), "u1".into());
        let pods = vec![Pod { namespace, name, uid, start_ms: 1000, stats, containers }];
        Figures { at_ms, node: Node { cpu_usage_us: cpu_usage_us * 2, ..Node::default() }, pods }
    }

    #[test]
    fn a_rate_needs_two_looks() {
        let rates = Rates::default();
        let rate = |figures: &Figures| {
            let summary = of("n1", figures, &rates.of(figures));
            let of = |pointer: &str| summary.pointer(pointer).and_then(Value::as_u64);
            [
                of("/node/cpu/usageNanoCores"),
                of("/pods/0/cpu/usageNanoCores"),
                of("/pods/0/containers/0/cpu/usageNanoCores"),
            ]
        };
        assert_eq!(rate(&figures(10_000, 0, 1)), [None; 3]);
        // Half a core for two seconds.
        assert_eq!(rate(&figures(12_000, 1_000_000, 1)), [Some(1_000_000_000), Some(500_000_000), Some(500_000_000)]);
        // Started again: its own count began anew.
        assert_eq!(rate(&figures(20_000, 1_000_000, 15_000)), [Some(200_000_000), Some(100_000_000), None]);
        assert_eq!(rate(&figures(900_000, 2_000_000, 1)), [None; 3], "long ago");
    }

    #[test]
    fn what_readers_look_for() {
        let summary = of("n1", &figures(12_000, 1_500_000, 2000), &Counts::new());
        let container = &summary["pods"][0]["containers"][0];
        assert_eq!(container["cpu"]["usageCoreNanoSeconds"], 1_500_000_000_u64);
        assert_eq!(
            (&container["memory"]["workingSetBytes"], &container["startTime"]),
            (&json!(10), &json!("1970-01-01T00:00:02Z"))
        );
        assert_eq!(summary["pods"][0]["podRef"], json!({"name": "web", "namespace": "default", "uid": "u1"}));
    }
}
