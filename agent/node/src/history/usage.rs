//! Turns samples of the pods' cumulative counters into the usage of each workload and of the machine.

use super::frame::Frame;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use skiff_compose_proto::annotations::SERVICE_LABEL;
use skiff_health::process::Role;
use skiff_health::process_monitor::Usage;
use skiff_routes::history::{Counts, Coverage, Key};
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

/// A longer time between two samples is a pause or a step of the clock, and becomes a gap.
const INTERVAL_MS_MAX: u64 = 60_000;
/// A pod is absent from the samples while its sandbox is replaced.
const ABSENCE_MS_MAX: u64 = 600_000;
/// The name in an owner reference is free text.
const NAME_CHARS_MAX: usize = 63;
/// A CronJob appends the scheduled time, in minutes since the epoch, to the names of its Jobs.
const SCHEDULE_DIGITS: usize = 8;

/// The counters of a pod or of the machine, since its start.
pub struct Sample {
    pub uid: String,
    pub key: Key,
    pub start_ms: u64,
    pub cpu_us: u64,
    pub memory_bytes: u64,
    pub restarts: u64,
}

#[derive(Clone, Copy, Default)]
struct Baseline {
    at_ms: u64,
    cpu_us: u64,
    restarts: u64,
}

#[derive(Default)]
pub struct Tracker {
    first_ms: Option<u64>,
    previous_ms: u64,
    /// By UID.
    baselines: HashMap<String, Baseline>,
}

impl Tracker {
    /// Adds the usage since the previous call to a frame.
    pub fn observe(&mut self, at_ms: u64, machine: Sample, pods: Vec<Sample>, frame: &mut Frame) {
        let mut series = BTreeMap::<Key, Counts>::new();
        let mut of_machine = self.advance(at_ms, &machine);
        for pod in pods {
            let counts = self.advance(at_ms, &pod);
            of_machine.restarts += counts.restarts;
            series.entry(pod.key).or_default().merge_concurrent(&counts);
        }
        series.insert(machine.key, of_machine);

        let usage_ms = at_ms.saturating_sub(self.previous_ms);
        if (1..=INTERVAL_MS_MAX).contains(&usage_ms) {
            frame.merge(Coverage { usage_ms, ..Coverage::default() }, series);
        }

        self.first_ms.get_or_insert(at_ms);
        self.previous_ms = at_ms;
        self.baselines.retain(|_, baseline| baseline.at_ms.abs_diff(at_ms) < ABSENCE_MS_MAX);
    }

    fn advance(&mut self, at_ms: u64, sample: &Sample) -> Counts {
        let current = Baseline { at_ms, cpu_us: sample.cpu_us, restarts: sample.restarts };
        // The counters of an adopted pod include what an earlier agent has recorded.
        let is_new = self.first_ms.is_some_and(|first_ms| sample.start_ms >= first_ms);
        let initial = if is_new { Baseline::default() } else { current };
        let previous = self.baselines.insert(sample.uid.clone(), current).unwrap_or(initial);

        Counts {
            cpu_us: sample.cpu_us.saturating_sub(previous.cpu_us),
            memory_bytes: sample.memory_bytes,
            restarts: sample.restarts.saturating_sub(previous.restarts),
            seen: at_ms / 1000,
            ..Counts::default()
        }
    }
}

/// The series of Skiff's own processes on a node. They share the gaps of the machine's series.
pub fn of_processes(node: &str, now: Duration, interval: Duration, used: BTreeMap<Role, Usage>) -> Vec<(Key, Counts)> {
    if interval > Duration::from_millis(INTERVAL_MS_MAX) {
        return Vec::new();
    }

    let series = used.into_iter().map(|(role, Usage { cpu, memory_bytes })| {
        let counts = Counts { cpu_us: cpu.as_micros() as u64, memory_bytes, seen: now.as_secs(), ..Counts::default() };
        (Key::of_process(node, role), counts)
    });
    series.collect()
}

/// The name that a pod shares with its replicas and successors. Nodes receive neither ReplicaSets nor Jobs.
pub fn workload_name(pod: &ObjectMeta) -> String {
    let label = |key: &str| pod.labels.as_ref().and_then(|labels| labels.get(key)).map(String::as_str);
    let owner =
        pod.owner_references.iter().flatten().find(|owner| owner.controller == Some(true) && owner.kind != "Node");

    let of_owner = owner.map(|owner| match (owner.kind.as_str(), owner.name.rsplit_once('-')) {
        ("ReplicaSet", Some((name, hash))) if label("pod-template-hash") == Some(hash) => name,
        ("Job", Some((name, time))) if time.len() == SCHEDULE_DIGITS && time.parse::<u32>().is_ok() => name,
        _ => owner.name.as_str(),
    });

    let name = label(SERVICE_LABEL).or(of_owner).or(pod.name.as_deref()).unwrap_or_default();
    name.chars().take(NAME_CHARS_MAX).collect()
}
