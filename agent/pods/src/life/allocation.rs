//! CPU and memory that the pods of this node have been given: one that wants more gets it only where it is free.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};
use serde_json::json;
use skiff_api::admission::limits::pod_total;
use tokio::sync::watch;

use crate::spec::resources::{NodeCapacity, overhead};

/// What a pod asks for, its containers together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Requests {
    /// Thousandths of a CPU.
    pub cpu_millis: i64,
    /// Bytes.
    pub memory_bytes: i64,
}

impl Requests {
    /// As the pod's object says.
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

/// Why a pod is not given what it asks for: as the condition `PodResizePending` says it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// `Deferred` until others give something back, or `Infeasible` on this node.
    pub reason: String,
    /// A sentence.
    pub message: String,
}

/// What each pod has, by its UID.
#[derive(Debug, Clone, Default)]
pub struct Ledger(BTreeMap<String, Requests>);

type Amount = fn(&Requests) -> i64;

const CPU: (&str, Amount) = ("cpu", |requests| requests.cpu_millis);
const MEMORY: (&str, Amount) = ("memory", |requests| requests.memory_bytes);

impl Ledger {
    /// Whether a pod can have so much instead of what it has. The words are the kubelet's. Who wants less of something gets that always.
    fn judge(&self, uid: &str, wanted: &Requests, node: NodeCapacity) -> Result<(), Refusal> {
        let refusal = |reason: &str, message: String| Err(Refusal { reason: reason.into(), message });
        let capacity = Requests { cpu_millis: node.cpu_millis, memory_bytes: node.memory_bytes };
        for (name, of) in [MEMORY, CPU] {
            let (requested, capacity) = (of(wanted), of(&capacity));
            if requested > capacity {
                let why =
                    format!("Node didn't have enough capacity: {name}, requested: {requested}, capacity: {capacity}");
                return refusal("Infeasible", why);
            }
        }
        let has = self.0.get(uid).copied().unwrap_or_default();
        for (name, of) in [CPU, MEMORY] {
            let others = self.0.iter().filter(|(other, _)| *other != uid);
            let used = others.map(|(_, requests)| of(requests)).fold(0, i64::saturating_add);
            let (requested, capacity) = (of(wanted), of(&capacity));
            if requested > of(&has) && requested.saturating_add(used) > capacity {
                let why = format!(
                    "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
                );
                return refusal("Deferred", why);
            }
        }
        Ok(())
    }

    /// Notes what a pod has now; true when that is less of something than before.
    fn note(&mut self, uid: &str, now: Option<Requests>) -> bool {
        let before = match now {
            Some(now) => self.0.insert(uid.to_owned(), now),
            None => self.0.remove(uid),
        };
        let (before, now) = (before.unwrap_or_default(), now.unwrap_or_default());
        before.cpu_millis > now.cpu_millis || before.memory_bytes > now.memory_bytes
    }
}

/// One pod's entry in the ledger. It goes with this.
pub struct Share {
    ledger: watch::Sender<Ledger>,
    freed: watch::Receiver<Ledger>,
    uid: String,
}

impl Share {
    /// An empty one.
    pub fn new(ledger: &watch::Sender<Ledger>, uid: String) -> Share {
        Share { ledger: ledger.clone(), freed: ledger.subscribe(), uid }
    }

    /// Notes what the pod has whether or not it is free: the scheduler gave it.
    pub fn set(&self, has: Requests) {
        self.ledger.send_if_modified(|ledger| ledger.note(&self.uid, Some(has)));
    }

    /// Takes so much instead, if it is free.
    pub fn change(&mut self, wanted: Requests, node: NodeCapacity) -> Result<(), Refusal> {
        // What is freed from now on is news.
        self.freed.mark_unchanged();
        let mut judged = Ok(());
        self.ledger.send_if_modified(|ledger| {
            judged = ledger.judge(&self.uid, &wanted, node);
            judged.is_ok() && ledger.note(&self.uid, Some(wanted))
        });
        judged
    }

    /// Gives everything back.
    pub fn give_back(&self) {
        self.ledger.send_if_modified(|ledger| ledger.note(&self.uid, None));
    }

    /// Waits until some pod has given something back since the last [`Share::change`].
    pub async fn freed(&mut self) {
        // The sender is ours too, so it does not end.
        let _ = self.freed.changed().await;
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.give_back();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_free_is_given_once() {
        let node = NodeCapacity { cpu_millis: 4000, memory_bytes: 1000, ephemeral_storage_bytes: 0 };
        let ledger = watch::channel(Ledger::default()).0;
        let (mut a, b) = (Share::new(&ledger, "a".into()), Share::new(&ledger, "b".into()));
        let of = |cpu_millis: i64, memory_bytes: i64| Requests { cpu_millis, memory_bytes };
        a.set(of(1000, 500));
        b.set(of(2000, 500));
        let mut check = |cpu: i64, memory: i64, expect: &str| {
            let said =
                a.change(of(cpu, memory), node).err().map(|refusal| format!("{} {}", refusal.reason, refusal.message));
            assert_eq!(said.unwrap_or_default(), expect, "{cpu} {memory}");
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
        // A node that shrank under its pods refuses none that shrinks too.
        let tight = NodeCapacity { cpu_millis: 3000, ..node };
        let b = Share::new(&ledger, "b".into());
        b.set(of(2000, 0));
        assert_eq!(a.change(of(2500, 1000), tight), Ok(()));
    }
}
