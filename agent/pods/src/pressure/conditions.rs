//! Node pressure conditions, and pod admission under pressure.

use crate::life::plan::EVICTED;
use crate::outcome::PodOutcome;
use crate::pressure::config::PressureConfig;
use crate::pressure::signals::Resource;
use crate::pressure::thresholds::Shortage;
use crate::spec::critical::{Tier, is_critical};
use crate::spec::resources::{has_claim, qos_class};
use k8s_openapi::api::core::v1::{Pod, Taint};
use skiff_objects::taints::tolerates;
use std::collections::BTreeMap;

/// The node's active pressure conditions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pressure {
    pub memory: bool,
    pub disk: bool,
    pub pids: bool,
}

/// A node condition, with the kubelet's reason and message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeCondition {
    pub kind: &'static str,
    pub holds: bool,
    pub reason: &'static str,
    pub message: &'static str,
}

/// Pressure, eviction and shutdown state, broadcast to pod actors.
#[derive(Debug, Clone, Default)]
pub struct PressureState {
    pub pressure: Pressure,
    /// The most recent eviction.
    pub evicted: Option<Eviction>,
    /// The container that was most recently selected to give its memory back.
    pub killed: Option<MemoryKill>,
    /// The UIDs of the pods whose volume has filled a disk, each with the message for its status.
    pub awaiting_disk: BTreeMap<String, String>,
    /// Set during node shutdown.
    pub shutdown: Option<Shutdown>,
}

/// The current shutdown phase and its grace period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shutdown {
    pub tier: Tier,
    pub grace_seconds: u64,
    /// The leader has requested it, and has moved the pods that should move.
    pub is_reboot: bool,
}

/// A request to evict a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Eviction {
    pub uid: String,
    pub message: String,
    pub grace_seconds: u64,
}

/// A request to kill a container, which then restarts in its pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemoryKill {
    pub uid: String,
    /// The runtime's ID of the instance.
    pub container_id: String,
    pub message: String,
}

impl Pressure {
    pub fn conditions(self) -> [NodeCondition; 3] {
        let condition = |kind, holds, when_true: [&'static str; 2], when_false: [&'static str; 2]| {
            let [reason, message] = if holds { when_true } else { when_false };
            NodeCondition { kind, holds, reason, message }
        };
        [
            condition(
                "MemoryPressure",
                self.memory,
                ["KubeletHasInsufficientMemory", "kubelet has insufficient memory available"],
                ["KubeletHasSufficientMemory", "kubelet has sufficient memory available"],
            ),
            condition(
                "DiskPressure",
                self.disk,
                ["KubeletHasDiskPressure", "kubelet has disk pressure"],
                ["KubeletHasNoDiskPressure", "kubelet has no disk pressure"],
            ),
            condition(
                "PIDPressure",
                self.pids,
                ["KubeletHasInsufficientPID", "kubelet has insufficient PID available"],
                ["KubeletHasSufficientPID", "kubelet has sufficient PID available"],
            ),
        ]
    }

    /// The rejection for a new pod under pressure. Critical pods are always admitted. Under memory pressure alone, so
    /// are pods that are not BestEffort or that tolerate it.
    pub fn rejection(self, pod: &Pod, config: &PressureConfig) -> Option<PodOutcome> {
        let active: Vec<_> =
            self.conditions().into_iter().filter(|condition| condition.holds).map(|condition| condition.kind).collect();
        if active.is_empty() || is_critical(pod) || config.admits_under_pressure() && has_controller_or_claim(pod) {
            return None;
        }

        let is_memory_only = self == Pressure { memory: true, ..Pressure::default() };
        if is_memory_only && (qos_class(pod) != "BestEffort" || tolerates_memory_pressure(pod)) {
            return None;
        }

        let message = format!("Pod was rejected: The node had condition: [{}]. ", active.join(" "));
        Some(PodOutcome { failed: true, reason: EVICTED.into(), message })
    }
}

/// The scheduler sends such a pod to a node under pressure only if no other node is as good.
fn has_controller_or_claim(pod: &Pod) -> bool {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    owners.any(|owner| owner.controller == Some(true)) || has_claim(pod)
}

fn tolerates_memory_pressure(pod: &Pod) -> bool {
    let taint =
        Taint { key: "node.kubernetes.io/memory-pressure".into(), effect: "NoSchedule".into(), ..Taint::default() };
    let tolerations = pod.spec.iter().flat_map(|spec| spec.tolerations.iter().flatten());
    tolerations.into_iter().any(|toleration| tolerates(toleration, &taint))
}

/// When each resource was last short. Conditions persist for a transition period to prevent flapping.
#[derive(Debug, Default)]
pub struct Transitions {
    memory_ms: Option<u64>,
    disk_ms: Option<u64>,
    pids_ms: Option<u64>,
}

impl Transitions {
    /// Updates the state and returns the active conditions.
    pub fn update(&mut self, shortages: &[Shortage], now_ms: u64, period_ms: u64) -> Pressure {
        let is_active = |last_ms: &mut Option<u64>, matches_resource: fn(Resource) -> bool| {
            let is_short = shortages.iter().any(|shortage| matches_resource(shortage.signal.resource()));
            if is_short {
                *last_ms = Some(now_ms);
            }
            is_short || last_ms.is_some_and(|last_ms| now_ms.saturating_sub(last_ms) < period_ms)
        };
        Pressure {
            memory: is_active(&mut self.memory_ms, |resource| resource == Resource::Memory),
            disk: is_active(&mut self.disk_ms, Resource::is_disk),
            pids: is_active(&mut self.pids_ms, |resource| resource == Resource::Pids),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pressure::signals::Signal;
    use skiff_json::{Value, json};

    #[test]
    fn condition_persists_for_transition_period() {
        let mut transitions = Transitions::default();
        let mut check = |now_ms: u64, shortages: &[Signal], expected: &str| {
            let shortages: Vec<_> =
                shortages.iter().map(|signal| Shortage { signal: *signal, threshold: 1, available: 0 }).collect();
            let active = transitions.update(&shortages, now_ms, 300).conditions();
            let active: Vec<_> =
                active.into_iter().filter(|condition| condition.holds).map(|condition| condition.kind).collect();
            assert_eq!(active.join(" "), expected, "at {now_ms}");
        };

        check(0, &[], "");
        check(1000, &[Signal::ImageFsInodes], "DiskPressure");
        check(1100, &[Signal::Memory, Signal::NodeFs], "MemoryPressure DiskPressure");
        check(1399, &[Signal::Pids], "MemoryPressure DiskPressure PIDPressure");
        check(1400, &[], "PIDPressure");
        check(1699, &[], "");
        assert!(
            Transitions::default().update(&[Shortage { signal: Signal::Pids, threshold: 1, available: 0 }], 0, 0).pids
        );
    }

    #[test]
    fn pressure_rejects_pods_that_are_not_exempt() {
        let check = |pressure: [bool; 3], spec: Value, expected: &str| {
            let [memory, disk, pids] = pressure;
            let pod = skiff_json::from_value(json!({"spec": spec})).unwrap();
            let outcome = Pressure { memory, disk, pids }.rejection(&pod, &PressureConfig::default());
            assert_eq!(outcome.map(|outcome| outcome.message).unwrap_or_default(), expected, "{pressure:?} {spec}");
        };

        let plain = || json!({"containers": [{"name": "c"}]});
        let burstable = json!({"containers": [{"name": "c", "resources": {"requests": {"memory": "1Mi"}}}]});
        let tolerating = json!({"containers": [{"name": "c"}], "tolerations": [{"key": "node.kubernetes.io/memory-pressure", "operator": "Exists"}]});
        let memory = [true, false, false];
        let all = [true; 3];
        check([false; 3], plain(), "");
        check(memory, plain(), "Pod was rejected: The node had condition: [MemoryPressure]. ");
        check(memory, burstable.clone(), "");
        check(memory, tolerating.clone(), "");

        let all_conditions = "Pod was rejected: The node had condition: [MemoryPressure DiskPressure PIDPressure]. ";
        check(all, burstable, all_conditions);
        check(all, tolerating, all_conditions);
        check(all, json!({"priority": 2_000_000_000, "containers": []}), "");
    }

    #[test]
    fn a_shortage_admits_services_unless_the_user_has_set_flags() {
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "u", "controller": true});
        let claim = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}});
        let with_period = PressureConfig { own_transition_period: Some(Default::default()), ..Default::default() };

        for pod in
            [json!({"metadata": {"ownerReferences": [owner]}}), json!({"spec": {"containers": [], "volumes": [claim]}})]
        {
            let pod = skiff_json::from_value(pod).unwrap();
            let is_admitted =
                |config| Pressure { memory: true, disk: true, pids: true }.rejection(&pod, config).is_none();

            let configs = [PressureConfig::default(), PressureConfig::none(), with_period.clone()];
            assert_eq!(configs.each_ref().map(is_admitted), [true, false, false], "{pod:?}");
        }
    }
}
