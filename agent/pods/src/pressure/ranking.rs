//! Chooses the pod that gives a resource back, and builds the message.

use crate::objects::Key;
use crate::pressure::signals::Resource;
use crate::pressure::thresholds::Shortage;
use skiff_types::quantity::{Format, Quantity};
use std::cmp::Reverse;
use std::path::PathBuf;

/// Less growth of memory is noise.
pub const GROWTH_BYTES_MIN: u64 = 16 << 20;

/// An evictable pod and its usage of the resource.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Candidate {
    pub key: Key,
    pub uid: String,
    pub priority: i32,
    pub used: u64,
    /// For memory, its recent growth. For a disk, its growth during the shortage.
    pub grown: u64,
    pub has_data: bool,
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

/// When a pod may be stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// Whenever the threshold is crossed, because the user has set it.
    AtThreshold,
    /// Only if it has caused the shortage, or if stopping it helps much.
    ForRelief,
    /// The same, but the machine thrashes, which is worse than losing a steady pod.
    WhileStalling,
}

/// Eviction order. The greatest is evicted first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct EvictionRank {
    /// Usage exceeds the request.
    exceeds_request: bool,
    priority: Reverse<i32>,
    /// Growth, and usage beyond the request.
    weight: i128,
}

impl EvictionRank {
    /// A byte of growth counts as much as this many bytes of size.
    const GROWTH_WEIGHT: i128 = 16;

    fn of(pod: &Candidate, resource: Resource) -> EvictionRank {
        // PIDs cannot be requested.
        let exceeds_request = resource != Resource::Pids && pod.exceeds_request();
        let excess = i128::from(pod.used) - i128::from(pod.requested);
        let weight = Self::GROWTH_WEIGHT * i128::from(pod.grown) + excess;

        let is_spared = pod.has_data && resource == Resource::Memory;
        EvictionRank { exceeds_request, priority: Reverse(pod.priority), weight: weight >> u8::from(is_spared) }
    }
}

impl Candidate {
    fn exceeds_request(&self) -> bool {
        self.used > self.requested
    }
}

/// Selects the pod to stop, if stopping any is worthwhile.
pub fn select_victim<'c>(candidates: &'c [Candidate], shortage: &Shortage, rule: Rule) -> Option<&'c Candidate> {
    let resource = shortage.signal.resource();
    let threshold = shortage.threshold;
    let shortfall = threshold.saturating_sub(shortage.available);

    // A pod that grows into its request is owed that memory, even by steady pods.
    let has_grown = |pod: &Candidate| pod.grown >= GROWTH_BYTES_MIN;
    let is_owed = candidates.iter().any(|pod| has_grown(pod) && !pod.exceeds_request());

    let is_worthwhile = |pod: &&Candidate| match (resource, rule) {
        (Resource::Memory | Resource::Pids, Rule::AtThreshold) => true,
        (Resource::Memory, Rule::WhileStalling) => pod.used >= shortfall.max(GROWTH_BYTES_MIN),
        (Resource::Memory, Rule::ForRelief) => {
            pod.exceeds_request() && (has_grown(pod) || is_owed && pod.used >= shortfall.max(GROWTH_BYTES_MIN))
        }
        (Resource::Pids, _) | (_, Rule::AtThreshold) => pod.used >= threshold / 10,
        // A volume or another program may be filling the disk, and an eviction deletes the pod's files.
        (Resource::Storage | Resource::Inodes, _) => {
            pod.used / 2 >= threshold || pod.grown >= (threshold / 10).max(shortfall / 4)
        }
    };
    candidates.iter().filter(is_worthwhile).max_by_key(|pod| EvictionRank::of(pod, resource))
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
            while let Some(pod) = select_victim(&remaining, &shortage, Rule::AtThreshold).cloned() {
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
    fn stops_the_pod_that_grew_and_only_if_that_helps() {
        use Rule::{AtThreshold, ForRelief, WhileStalling};
        use Signal::{Memory, NodeFs, Pids};

        // Each pod has its usage, growth and request in MiB. The threshold is 100 MiB, and 90 are available.
        let check = |signal: Signal, rule: Rule, pods: &[(&str, u64, u64, u64)], expected: &str| {
            let candidate = |&(uid, used, grown, requested): &(&str, u64, u64, u64)| Candidate {
                uid: uid.into(),
                used: used << 20,
                grown: grown << 20,
                requested: requested << 20,
                has_data: uid == "db",
                ..Candidate::default()
            };
            let candidates: Vec<_> = pods.iter().map(candidate).collect();

            let victim =
                select_victim(&candidates, &Shortage { signal, threshold: 100 << 20, available: 90 << 20 }, rule);
            assert_eq!(victim.map_or("", |pod| &pod.uid), expected, "{signal:?} {rule:?} {pods:?}");
        };

        for rule in [AtThreshold, ForRelief, WhileStalling] {
            check(Memory, rule, &[("db", 1500, 0, 0), ("cache", 900, 0, 0), ("leak", 150, 100, 0)], "leak");
            check(Memory, rule, &[("job", 50, 50, 0), ("slow leak", 900, 600, 0)], "slow leak");
            check(Memory, rule, &[("db", 300, 150, 0), ("web", 200, 100, 0)], "web");
            check(Memory, rule, &[("db", 700, 600, 0), ("web", 200, 20, 0)], "db");
            check(Memory, rule, &[("promised", 400, 400, 500), ("cache", 300, 0, 0)], "cache");
        }
        check(Memory, ForRelief, &[("db", 600, 5, 0), ("web", 200, 0, 0)], "");
        check(Memory, ForRelief, &[("promised", 400, 400, 500), ("tiny", 2, 0, 0)], "");
        check(Memory, WhileStalling, &[("db", 300, 0, 0), ("web", 200, 0, 0)], "web");
        check(Memory, WhileStalling, &[("tiny", 2, 0, 0)], "");

        check(NodeFs, ForRelief, &[("db", 1, 0, 0), ("site", 150, 2, 0)], "");
        check(NodeFs, ForRelief, &[("site", 150, 2, 0), ("layer", 40, 30, 0)], "layer");
        check(NodeFs, ForRelief, &[("site", 150, 2, 0), ("large", 900, 0, 0)], "large");
        check(NodeFs, AtThreshold, &[("db", 1, 0, 0)], "");
        check(Pids, ForRelief, &[("few", 1, 0, 0)], "");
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
