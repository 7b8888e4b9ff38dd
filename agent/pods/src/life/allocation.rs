//! Per-node ledger of CPU and memory allocations, used to admit pod resizes.

use crate::spec::resources::{NodeCapacity, overhead};
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};
use skiff_json::json;
use skiff_objects::pod_resources::pod_total;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// The total requests of a pod's containers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Requests {
    pub cpu_millis: i64,
    pub memory_bytes: i64,
}

impl Requests {
    /// Computes the requests from the pod spec.
    pub fn of(pod: &Pod) -> Requests {
        let total = pod_total(&json!(pod), "requests");
        Requests {
            cpu_millis: total.get("cpu").map_or(0, |amount| amount.milli_value()).saturating_add(overhead(pod, "cpu")),
            memory_bytes: total
                .get("memory")
                .map_or(0, |amount| amount.value())
                .saturating_add(overhead(pod, "memory")),
        }
    }
}

/// The reason that a resize is not granted, as shown in the `PodResizePending` condition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResizeRejection {
    /// `Deferred` until resources are freed, or `Infeasible` on this node.
    pub reason: String,
    pub message: String,
}

/// Of two deferred resizes that fit, the one of higher rank is granted first, and then the older one (Kubernetes
/// documentation, "Resize CPU and Memory Resources assigned to Containers").
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    priority: i32,
    is_guaranteed: bool,
}

impl Rank {
    pub fn of(pod: &Pod) -> Rank {
        Rank {
            priority: pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0),
            is_guaranteed: skiff_objects::pod_resources::qos_class(&json!(pod)) == "Guaranteed",
        }
    }
}

#[derive(Debug, Clone)]
struct PendingResize {
    uid: String,
    rank: Rank,
    target: Requests,
}

#[derive(Debug, Clone, Default)]
pub struct AllocationLedger {
    /// By pod UID.
    allocated: BTreeMap<String, Requests>,
    /// In the order in which they are granted.
    pending: Vec<PendingResize>,
}

type Amount = fn(&Requests) -> i64;

const CPU: (&str, Amount) = ("cpu", |requests| requests.cpu_millis);
const MEMORY: (&str, Amount) = ("memory", |requests| requests.memory_bytes);

impl AllocationLedger {
    /// Checks whether a pod's allocation may change to `target`. Decreases always fit. Messages match the kubelet's.
    fn check(&self, uid: &str, target: &Requests, node: NodeCapacity) -> Result<(), ResizeRejection> {
        let reject = |reason: &str, message: String| Err(ResizeRejection { reason: reason.into(), message });
        let capacity = Requests { cpu_millis: node.cpu_millis, memory_bytes: node.memory_bytes };

        for (name, amount_of) in [MEMORY, CPU] {
            let requested = amount_of(target);
            let capacity = amount_of(&capacity);
            if requested > capacity {
                let detail =
                    format!("Node didn't have enough capacity: {name}, requested: {requested}, capacity: {capacity}");
                return reject("Infeasible", detail);
            }
        }

        let allocated = self.allocated.get(uid).copied().unwrap_or_default();
        for (name, amount_of) in [CPU, MEMORY] {
            let others = self.allocated.iter().filter(|(other, _)| *other != uid);
            let used = others.map(|(_, requests)| amount_of(requests)).fold(0, i64::saturating_add);
            let requested = amount_of(target);
            let capacity = amount_of(&capacity);
            if requested > amount_of(&allocated) && requested.saturating_add(used) > capacity {
                let detail = format!(
                    "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
                );
                return reject("Deferred", detail);
            }
        }

        Ok(())
    }

    /// Like [`AllocationLedger::check`], after the pending resizes ahead of this pod's have taken their share.
    fn check_in_turn(&self, uid: &str, target: &Requests, node: NodeCapacity) -> Result<(), ResizeRejection> {
        self.check(uid, target, node)?;

        let mut projected = self.clone();
        for ahead in self.pending.iter().take_while(|resize| resize.uid != uid) {
            if projected.check(&ahead.uid, &ahead.target, node).is_ok() {
                projected.record(&ahead.uid, Some(ahead.target));
            }
        }
        projected.check(uid, target, node)
    }

    /// Adds or updates a pending resize. Returns true if the queue changed.
    fn enqueue(&mut self, uid: &str, rank: Rank, target: Requests) -> bool {
        if let Some(existing) = self.pending.iter_mut().find(|resize| resize.uid == uid) {
            let has_changed = existing.target != target;
            existing.target = target;
            return has_changed;
        }

        self.pending.push(PendingResize { uid: uid.to_owned(), rank, target });
        self.pending.sort_by_key(|resize| Reverse(resize.rank));
        true
    }

    /// Returns true if the pod had a pending resize.
    fn dequeue(&mut self, uid: &str) -> bool {
        self.pending.extract_if(.., |resize| resize.uid == uid).count() > 0
    }

    /// Records a pod's allocation. Returns true if any resource decreased.
    fn record(&mut self, uid: &str, allocation: Option<Requests>) -> bool {
        let previous = match allocation {
            Some(allocation) => self.allocated.insert(uid.to_owned(), allocation),
            None => self.allocated.remove(uid),
        };
        let previous = previous.unwrap_or_default();
        let allocation = allocation.unwrap_or_default();
        previous.cpu_millis > allocation.cpu_millis || previous.memory_bytes > allocation.memory_bytes
    }
}

/// One pod's ledger entry, removed on drop.
pub struct PodAllocation {
    ledger: watch::Sender<AllocationLedger>,
    freed: watch::Receiver<AllocationLedger>,
    uid: String,
}

impl PodAllocation {
    /// Creates an empty allocation.
    pub fn new(ledger: &watch::Sender<AllocationLedger>, uid: String) -> PodAllocation {
        PodAllocation { ledger: ledger.clone(), freed: ledger.subscribe(), uid }
    }

    /// Records the allocation unconditionally, because the scheduler granted it.
    pub fn set(&self, allocated: Requests) {
        self.ledger.send_if_modified(|ledger| ledger.record(&self.uid, Some(allocated)));
    }

    /// Changes the allocation if the resources are free, and otherwise queues the request.
    pub fn change(&mut self, target: Requests, rank: Rank, node: NodeCapacity) -> Result<(), ResizeRejection> {
        // Only later releases should wake the caller.
        self.freed.mark_unchanged();

        let mut result = Ok(());
        self.ledger.send_if_modified(|ledger| {
            let is_new = ledger.enqueue(&self.uid, rank, target);
            result = ledger.check_in_turn(&self.uid, &target, node);
            if result.is_ok() {
                ledger.dequeue(&self.uid);
                ledger.record(&self.uid, Some(target));
            }
            is_new || result.is_ok()
        });
        result
    }

    /// Withdraws a pending resize.
    pub fn cancel_change(&self) {
        self.ledger.send_if_modified(|ledger| ledger.dequeue(&self.uid));
    }

    /// Releases the allocation.
    pub fn release(&self) {
        self.cancel_change();
        self.ledger.send_if_modified(|ledger| ledger.record(&self.uid, None));
    }

    /// Waits until resources were released or the queue has changed since the last [`PodAllocation::change`].
    pub async fn freed(&mut self) {
        // This struct also holds a sender, so the channel never closes.
        let _ = self.freed.changed().await;
    }
}

impl Drop for PodAllocation {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_resources_are_allocated_once() {
        let node = NodeCapacity { cpu_millis: 4000, memory_bytes: 1000, ephemeral_storage_bytes: 0 };
        let ledger = watch::channel(AllocationLedger::default()).0;
        let mut a = PodAllocation::new(&ledger, "a".into());
        let b = PodAllocation::new(&ledger, "b".into());
        let requests = |cpu_millis: i64, memory_bytes: i64| Requests { cpu_millis, memory_bytes };

        a.set(requests(1000, 500));
        b.set(requests(2000, 500));

        let mut check = |cpu: i64, memory: i64, expected: &str| {
            let rejection = a
                .change(requests(cpu, memory), Rank::default(), node)
                .err()
                .map(|error| format!("{} {}", error.reason, error.message));
            assert_eq!(rejection.unwrap_or_default(), expected, "{cpu} {memory}");
        };

        check(2000, 500, "");
        check(2001, 1, "Deferred Node didn't have enough resource: cpu, requested: 2001, used: 2000, capacity: 4000");
        check(
            1000,
            501,
            "Deferred Node didn't have enough resource: memory, requested: 501, used: 500, capacity: 1000",
        );
        check(5000, 1, "Infeasible Node didn't have enough capacity: cpu, requested: 5000, capacity: 4000");

        drop(b);
        check(4000, 1000, "");

        // On an overcommitted node, a decrease is still accepted.
        let tight = NodeCapacity { cpu_millis: 3000, ..node };
        let b = PodAllocation::new(&ledger, "b".into());
        b.set(requests(2000, 0));
        assert_eq!(a.change(requests(2500, 1000), Rank::default(), tight), Ok(()));
    }

    #[test]
    fn deferred_resizes_are_granted_by_priority_then_qos_class_then_age() {
        let node = NodeCapacity { cpu_millis: 3000, memory_bytes: 0, ephemeral_storage_bytes: 0 };
        let ledger = watch::Sender::new(AllocationLedger::default());
        let large = Requests { cpu_millis: 2000, memory_bytes: 0 };
        let pod = |uid: &str, priority, is_guaranteed| {
            (PodAllocation::new(&ledger, uid.into()), Rank { priority, is_guaranteed })
        };

        let (mut holder, _) = pod("holder", 0, false);
        holder.set(large);
        let (mut oversized, rank) = pod("never fits", 9, true);
        assert!(oversized.change(Requests { cpu_millis: 9000, ..large }, rank, node).is_err());
        let mut waiting =
            vec![pod("old", 0, false), pod("guaranteed", 0, true), pod("high", 1, false), pod("new", 0, false)];

        for expected in ["high", "guaranteed", "old", "new"] {
            assert!(waiting.iter_mut().all(|(pod, rank)| pod.change(large, *rank, node).is_err()));
            holder.release();

            let granted = waiting.iter_mut().rposition(|(pod, rank)| pod.change(large, *rank, node).is_ok());
            holder = waiting.remove(granted.unwrap()).0;
            assert_eq!(holder.uid, expected);
        }
    }
}
