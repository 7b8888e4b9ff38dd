//! Ranks pods for eviction and builds the eviction message.

use crate::objects::Key;
use crate::pressure::signals::Resource;
use crate::pressure::thresholds::Shortage;
use skiff_types::quantity::{Format, Quantity};
use std::cmp::Reverse;
use std::path::PathBuf;

/// An evictable pod and its usage of the resource.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Candidate {
    pub key: Key,
    pub uid: String,
    pub priority: i32,
    pub used: u64,
    /// The pod's request.
    pub requested: u64,
    pub containers: Vec<ContainerUsage>,
    /// If this stands for a namespace's layers without a pod, the directories to delete.
    pub kept_layers: Vec<PathBuf>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct ContainerUsage {
    pub name: String,
    pub used: u64,
    pub requested: Quantity,
}

/// Eviction order. The greatest is evicted first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct EvictionRank {
    /// Usage exceeds the request.
    exceeds_request: bool,
    priority: Reverse<i32>,
    /// Usage minus the request.
    excess: i128,
}

impl EvictionRank {
    fn of(pod: &Candidate, resource: Resource) -> EvictionRank {
        // PIDs cannot be requested.
        let exceeds_request = resource != Resource::Pids && pod.used > pod.requested;
        let excess = i128::from(pod.used) - i128::from(pod.requested);
        EvictionRank { exceeds_request, priority: Reverse(pod.priority), excess }
    }
}

/// Selects the pod to evict. Other software may have filled a disk, so pods that use less than a tenth of the disk
/// shortfall are skipped.
pub fn select_victim(candidates: Vec<Candidate>, shortage: &Shortage) -> Option<Candidate> {
    let resource = shortage.signal.resource();
    let shortfall = shortage.threshold.saturating_sub(shortage.available);
    let frees_enough = |pod: &Candidate| !resource.is_disk() || pod.used >= shortfall / 10;
    candidates.into_iter().filter(frees_enough).max_by_key(|pod| EvictionRank::of(pod, resource))
}

/// The eviction message, in the kubelet's wording.
pub fn message(pod: &Candidate, shortage: &Shortage) -> String {
    let resource = shortage.signal.resource();
    let format =
        if matches!(resource, Resource::Memory | Resource::Storage) { Format::Binary } else { Format::Decimal };
    let amount = |amount: u64| Quantity::from_units(i64::try_from(amount).unwrap_or(i64::MAX), format);
    let name = resource.name();

    let mut message = format!(
        "The node was low on resource: {name}. Threshold quantity: {}, available: {}. ",
        amount(shortage.threshold),
        amount(shortage.available)
    );
    for container in pod.containers.iter().filter(|container| amount(container.used) > container.requested) {
        let used = amount(container.used);
        let requested = container.requested;
        message += &format!(
            "Container {} was using {used}, request is {requested}, has larger consumption of {name}. ",
            container.name
        );
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pressure::signals::Signal;

    #[test]
    fn ranks_pods_for_eviction() {
        // Arguments: the shortfall, then each pod's name, priority, usage and request.
        let check = |signal: Signal, threshold: u64, pods: &[(&str, i32, u64, u64)], expected: &str| {
            let shortage = Shortage { signal, threshold, available: 0 };
            let mut remaining: Vec<_> = pods
                .iter()
                .map(|&(uid, priority, used, requested)| Candidate {
                    uid: uid.into(),
                    priority,
                    used,
                    requested,
                    ..Candidate::default()
                })
                .collect();
            let mut order = Vec::new();
            while let Some(pod) = select_victim(remaining.clone(), &shortage) {
                remaining.retain(|other| other.uid != pod.uid);
                order.push(pod.uid);
            }

            assert_eq!(order.join(" "), expected, "{signal:?} {threshold} {pods:?}");
        };

        check(Signal::Memory, 100, &[], "");
        let pods = [("modest", 0, 900, 1000), ("greedy", 5, 20, 10), ("hungry", 5, 300, 100), ("low", -1, 11, 10)];
        check(Signal::Memory, 1000, &pods, "low hungry greedy modest");
        check(Signal::NodeFs, 100, &pods, "low hungry greedy modest");
        check(Signal::NodeFs, 1000, &pods, "hungry modest");
        check(Signal::NodeFs, 1_000_000, &pods, "");
        check(
            Signal::Pids,
            10,
            &[("few", 0, 3, 0), ("many", 0, 900, 0), ("important", 1, 2000, 0)],
            "many few important",
        );
    }

    #[test]
    fn message_matches_kubelet() {
        let check = |signal: Signal, threshold: u64, available: u64, used: u64, expected: &str| {
            let requested = Quantity::parse("1Mi").unwrap();
            let container = |name: &str, used: u64| ContainerUsage { name: name.into(), used, requested };
            let pod = Candidate { containers: vec![container("a", used), container("b", 5)], ..Candidate::default() };
            assert_eq!(message(&pod, &Shortage { signal, threshold, available }), expected);
        };

        let memory = "The node was low on resource: memory. Threshold quantity: 100Mi, available: 97Ki. ";
        check(Signal::Memory, 100 << 20, 97 << 10, 1 << 20, memory);

        let container_detail = "Container a was using 3Mi, request is 1Mi, has larger consumption of memory. ";
        check(Signal::Memory, 100 << 20, 97 << 10, 3 << 20, &format!("{memory}{container_detail}"));

        let pids = "The node was low on resource: pids. Threshold quantity: 3276, available: 12. ";
        check(Signal::Pids, 3276, 12, 0, pids);
    }
}
