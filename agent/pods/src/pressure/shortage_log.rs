//! Remembers who caused the latest shortages and who was stopped, for the list of problems.

use crate::objects::Key;
use crate::pressure::ranking::{Candidate, GROWTH_BYTES_MIN};
use crate::spec::translate::identity;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use skiff_health::shortage::{Consumer, Lack, NodeShortage};
use skiff_health::usage::DiskConsumer;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const STOPPED_MAX: usize = 16;
/// A shortage after such a pause is a new one, which may have another cause.
const SEPARATE_AFTER: Duration = Duration::from_secs(30);

struct Record {
    began_at: Instant,
    seen_at: Instant,
    consumer: Option<Consumer>,
    stopped: BTreeSet<String>,
}

#[derive(Default)]
pub struct ShortageLog {
    records: Mutex<BTreeMap<Lack, Record>>,
    /// The pods that have lost a process to the node's OOM killer, until the monitor has seen that.
    kernel_kills: Mutex<BTreeSet<Key>>,
    /// A limit above the pods has denied a fork, and their processes have not been counted since.
    has_denied_fork: AtomicBool,
    /// By the device number of the disk.
    disk_consumers: Mutex<BTreeMap<u64, DiskConsumer>>,
}

/// What has happened to pods since the previous reading.
pub enum Stop {
    None,
    ByNode(Key),
    ByKernel(BTreeSet<Key>),
}

impl Stop {
    fn pods(&self) -> Vec<&Key> {
        match self {
            Stop::None => Vec::new(),
            Stop::ByNode(key) => vec![key],
            Stop::ByKernel(keys) => keys.iter().collect(),
        }
    }
}

/// The pod that has grown most, or else the largest. The kernel may kill a burst before any sample shows it, so its
/// choice is the cause unless another pod has grown by an eighth of the `capacity`.
fn blame(pods: &[Candidate], stop: &Stop, capacity: u64) -> Option<Consumer> {
    let describe = |(namespace, pod): Key, used, grown| Consumer { namespace, pod, used, grown };
    let is_suspect = |pod: &&Candidate| match stop {
        Stop::ByKernel(killed) if !killed.contains(&pod.key) => pod.grown >= capacity / 8,
        _ => pod.grown >= GROWTH_BYTES_MIN,
    };

    match (pods.iter().filter(is_suspect).max_by_key(|pod| pod.grown), stop) {
        (Some(pod), _) => Some(describe(pod.key.clone(), pod.used, pod.grown)),
        (None, Stop::ByKernel(killed)) => killed.first().map(|key| describe(key.clone(), 0, 0)),
        (None, _) => pods.iter().max_by_key(|pod| pod.used).map(|pod| describe(pod.key.clone(), pod.used, 0)),
    }
}

impl Record {
    /// Once the cause has been stopped, the largest pod that remains is not to blame. Neither is a victim that is
    /// stopped again, although it grows as it restarts.
    fn is_news(&self, stopped: &[String]) -> bool {
        let cause = self.consumer.as_ref().map(|consumer| format!("{}/{}", consumer.namespace, consumer.pod));
        let is_known_victim = |pod: &String| self.stopped.contains(pod) && Some(pod) != cause.as_ref();
        self.stopped.is_empty() || !stopped.iter().all(is_known_victim)
    }
}

impl ShortageLog {
    pub fn note_kernel_kill(&self, pod: &Pod) {
        let id = identity(pod);
        self.kernel_kills.lock().insert((id.namespace, id.name));
    }

    pub(crate) fn take_kernel_kills(&self) -> BTreeSet<Key> {
        std::mem::take(&mut self.kernel_kills.lock())
    }

    pub(crate) fn note_node_pid_limit(&self) {
        self.has_denied_fork.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_node_pid_limit(&self) -> bool {
        self.has_denied_fork.swap(false, Ordering::Relaxed)
    }

    /// Notes that a shortage goes on, and which pods have just been stopped for it.
    pub(crate) fn note(&self, lack: Lack, pods: &[Candidate], stop: &Stop, capacity: u64) {
        let now = Instant::now();
        let mut records = self.records.lock();
        records.retain(|known, record| *known != lack || record.seen_at.elapsed() < SEPARATE_AFTER);
        let new_record = || Record { began_at: now, seen_at: now, consumer: None, stopped: BTreeSet::new() };
        let record = records.entry(lack).or_insert_with(new_record);
        record.seen_at = now;

        let stopped: Vec<_> = stop.pods().into_iter().map(|(namespace, name)| format!("{namespace}/{name}")).collect();
        if record.is_news(&stopped) {
            record.consumer = blame(pods, stop, capacity);
        }

        let room = STOPPED_MAX.saturating_sub(record.stopped.len());
        record.stopped.extend(stopped.into_iter().take(room));
    }

    /// Notes that a pod has reached its limit of processes.
    pub(crate) fn note_pid_limit(&self, pod: &Pod, limit: u64) {
        let id = identity(pod);
        let consumer = Some(Consumer { namespace: id.namespace, pod: id.name, used: limit, grown: 0 });
        let now = Instant::now();

        let mut records = self.records.lock();
        let ongoing = records.get(&Lack::PodPids).filter(|record| record.consumer == consumer);
        let began_at = ongoing.map_or(now, |record| record.began_at);
        records.insert(Lack::PodPids, Record { began_at, seen_at: now, consumer, stopped: BTreeSet::new() });
    }

    pub(crate) fn note_disk_consumer(&self, device: u64, consumer: Option<DiskConsumer>) {
        match consumer {
            Some(consumer) => self.disk_consumers.lock().insert(device, consumer),
            None => self.disk_consumers.lock().remove(&device),
        };
    }

    /// What has most likely filled the disk with this device number.
    pub fn disk_consumer(&self, device: u64) -> Option<DiskConsumer> {
        self.disk_consumers.lock().get(&device).cloned()
    }

    pub(crate) fn forget_older_than(&self, age: Duration) {
        self.records.lock().retain(|_, record| record.seen_at.elapsed() <= age);
    }

    /// The current shortages, and those that have ended recently.
    pub fn report(&self) -> Vec<NodeShortage> {
        let describe = |(lack, record): (&Lack, &Record)| NodeShortage {
            lack: *lack,
            seconds: record.began_at.elapsed().as_secs(),
            consumer: record.consumer.clone(),
            stopped: record.stopped.iter().cloned().collect(),
        };
        self.records.lock().iter().map(describe).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pod's name, with its size and its growth in MiB.
    type Usage = (&'static str, u64, u64);

    fn key(name: &str) -> Key {
        ("n".into(), name.into())
    }

    fn blamed(readings: &[(&[Usage], Stop)]) -> String {
        let candidate = |&(name, used, grown): &Usage| Candidate {
            key: key(name),
            used: used << 20,
            grown: grown << 20,
            ..Candidate::default()
        };

        let log = ShortageLog::default();
        for (pods, stop) in readings {
            log.note(Lack::Memory, &pods.iter().map(candidate).collect::<Vec<_>>(), stop, 1 << 30);
        }
        log.report().remove(0).consumer.unwrap().pod
    }

    #[test]
    fn a_victim_is_not_named_as_the_cause() {
        let by_node = |name| Stop::ByNode(key(name));
        let by_kernel = |name| Stop::ByKernel([key(name)].into());
        let leak = [("db", 600, 0), ("leak", 200, 50)];

        assert_eq!(blamed(&[(&[("db", 600, 0), ("web", 90, 0)], Stop::None)]), "db");
        assert_eq!(blamed(&[(&[("db", 600, 20), ("burst", 1, 0)], by_kernel("burst"))]), "burst");
        assert_eq!(blamed(&[(&[("db", 300, 0), ("leak", 500, 400)], by_kernel("db"))]), "leak");
        assert_eq!(blamed(&[(&leak, by_node("leak")), (&[("db", 600, 0)], Stop::None)]), "leak");
        assert_eq!(blamed(&[(&leak, by_node("db")), (&[("db", 600, 600), ("leak", 200, 50)], by_node("db"))]), "leak");
    }
}
