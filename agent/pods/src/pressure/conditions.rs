//! What a node says of itself when it is short of something, and whom it takes in then.

use k8s_openapi::api::core::v1::{Pod, Taint};
use skiff_types::taints::tolerates;

use crate::life::observed::End;
use crate::life::plan::EVICTED;
use crate::pressure::signals::Resource;
use crate::pressure::thresholds::Shortage;
use crate::spec::critical::is_critical;
use crate::spec::resources::qos_class;

/// Which of the node's conditions hold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pressure {
    pub memory: bool,
    pub disk: bool,
    pub pids: bool,
}

/// One of them, in the words that people know from the kubelet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeCondition {
    pub kind: &'static str,
    pub holds: bool,
    pub reason: &'static str,
    pub message: &'static str,
}

/// What the node's pods hear of its shortage.
#[derive(Debug, Clone, Default)]
pub struct Strain {
    pub pressure: Pressure,
    /// Who was told last to go.
    pub evicted: Option<Eviction>,
    /// The machine goes down.
    pub shutdown: Option<Shutdown>,
}

/// Whose turn it is to end before the machine does, and how long they have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shutdown {
    pub with_critical: bool,
    pub grace_seconds: u64,
}

/// A pod has to go, for the sake of the others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Eviction {
    pub uid: String,
    pub message: String,
    pub grace_seconds: u64,
}

impl Pressure {
    pub fn conditions(self) -> [NodeCondition; 3] {
        let say = |kind, holds, yes: [&'static str; 2], no: [&'static str; 2]| {
            let [reason, message] = if holds { yes } else { no };
            NodeCondition { kind, holds, reason, message }
        };
        [
            say(
                "MemoryPressure",
                self.memory,
                ["KubeletHasInsufficientMemory", "kubelet has insufficient memory available"],
                ["KubeletHasSufficientMemory", "kubelet has sufficient memory available"],
            ),
            say(
                "DiskPressure",
                self.disk,
                ["KubeletHasDiskPressure", "kubelet has disk pressure"],
                ["KubeletHasNoDiskPressure", "kubelet has no disk pressure"],
            ),
            say(
                "PIDPressure",
                self.pids,
                ["KubeletHasInsufficientPID", "kubelet has insufficient PID available"],
                ["KubeletHasSufficientPID", "kubelet has sufficient PID available"],
            ),
        ]
    }

    /// How a pod ends that came while the node is short of something. Who is critical is taken in always, and who has asked for memory while only
    /// memory is short.
    pub fn refusal(self, pod: &Pod) -> Option<End> {
        let held: Vec<_> = self.conditions().into_iter().filter(|one| one.holds).map(|one| one.kind).collect();
        if held.is_empty() || is_critical(pod) {
            return None;
        }
        let is_memory_only = self == Pressure { memory: true, ..Pressure::default() };
        if is_memory_only && (qos_class(pod) != "BestEffort" || bears_memory_pressure(pod)) {
            return None;
        }
        let message = format!("Pod was rejected: The node had condition: [{}]. ", held.join(" "));
        Some(End { failed: true, reason: EVICTED.into(), message })
    }
}

fn bears_memory_pressure(pod: &Pod) -> bool {
    let taint =
        Taint { key: "node.kubernetes.io/memory-pressure".into(), effect: "NoSchedule".into(), ..Taint::default() };
    let tolerations = pod.spec.iter().flat_map(|spec| spec.tolerations.iter().flatten());
    tolerations.into_iter().any(|toleration| tolerates(toleration, &taint))
}

/// When each resource was last short: a condition stays for a while, so that pods do not come and go.
#[derive(Debug, Default)]
pub struct Transitions {
    memory_ms: Option<u64>,
    disk_ms: Option<u64>,
    pids_ms: Option<u64>,
}

impl Transitions {
    /// What holds now.
    pub fn follow(&mut self, short: &[Shortage], now_ms: u64, period_ms: u64) -> Pressure {
        let holds = |last_ms: &mut Option<u64>, is_its: fn(Resource) -> bool| {
            let is_short = short.iter().any(|shortage| is_its(shortage.signal.resource()));
            if is_short {
                *last_ms = Some(now_ms);
            }
            is_short || last_ms.is_some_and(|last_ms| now_ms.saturating_sub(last_ms) < period_ms)
        };
        Pressure {
            memory: holds(&mut self.memory_ms, |resource| resource == Resource::Memory),
            disk: holds(&mut self.disk_ms, Resource::is_disk),
            pids: holds(&mut self.pids_ms, |resource| resource == Resource::Pids),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pressure::signals::Signal;
    use serde_json::{Value, json};

    #[test]
    fn a_condition_stays_for_a_while() {
        let mut transitions = Transitions::default();
        let mut check = |now_ms: u64, short: &[Signal], expect: &str| {
            let short: Vec<_> =
                short.iter().map(|signal| Shortage { signal: *signal, threshold: 1, available: 0 }).collect();
            let held = transitions.follow(&short, now_ms, 300).conditions();
            let held: Vec<_> = held.into_iter().filter(|one| one.holds).map(|one| one.kind).collect();
            assert_eq!(held.join(" "), expect, "at {now_ms}");
        };
        check(0, &[], "");
        check(1000, &[Signal::ImageFsInodes], "DiskPressure");
        check(1100, &[Signal::Memory, Signal::NodeFs], "MemoryPressure DiskPressure");
        check(1399, &[Signal::Pids], "MemoryPressure DiskPressure PIDPressure");
        check(1400, &[], "PIDPressure");
        check(1699, &[], "");
        assert!(
            Transitions::default().follow(&[Shortage { signal: Signal::Pids, threshold: 1, available: 0 }], 0, 0).pids
        );
    }

    #[test]
    fn who_is_taken_in_under_pressure() {
        let check = |pressure: [bool; 3], spec: Value, expect: &str| {
            let [memory, disk, pids] = pressure;
            let pod = serde_json::from_value(json!({"spec": spec})).unwrap();
            let end = Pressure { memory, disk, pids }.refusal(&pod);
            assert_eq!(end.map(|end| end.message).unwrap_or_default(), expect, "{pressure:?} {spec}");
        };
        let plain = || json!({"containers": [{"name": "c"}]});
        let asks = json!({"containers": [{"name": "c", "resources": {"requests": {"memory": "1Mi"}}}]});
        let bears = json!({"containers": [{"name": "c"}], "tolerations": [{"key": "node.kubernetes.io/memory-pressure", "operator": "Exists"}]});
        let (memory, all) = ([true, false, false], [true; 3]);
        check([false; 3], plain(), "");
        check(memory, plain(), "Pod was rejected: The node had condition: [MemoryPressure]. ");
        check(memory, asks.clone(), "");
        check(memory, bears.clone(), "");
        let every = "Pod was rejected: The node had condition: [MemoryPressure DiskPressure PIDPressure]. ";
        check(all, asks, every);
        check(all, bears, every);
        check(all, json!({"priority": 2_000_000_000, "containers": []}), "");
    }
}
