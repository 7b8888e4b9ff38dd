//! Applies committed entries to the state machine and notifies waiting requests.
//!
//! Each batch of entries takes the lock once and is followed by one round of replies. Between batches, compacted
//! history is freed incrementally and snapshots are started.

use crate::disk::background;
use crate::machine::{Machine, Outcome};
use crate::raft::replica::{Committed, Input};
use crate::raft::shared::Shared;
use crate::snapshots::file as snapshot;
use crate::snapshots::outgoing;
use crate::trust::keys::remember_removed;
use crate::types::*;
use parking_lot::Mutex;
use raft::eraftpb::ConfState;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender};

/// A snapshot is taken after a number of entries (see `sizes`), or when their size reaches half the state's, which
/// bounds the log that a restart replays. This minimum prevents rewriting the entire state for every few changes.
const SNAPSHOT_BYTES_MIN: usize = 64 << 20;

/// Delay before retrying a failed snapshot, usually caused by a full disk.
const SNAPSHOT_RETRY_MS: u64 = 1000;

pub enum ApplyTask {
    Committed(Vec<Committed>),
    /// Replace the state machine with a snapshot file.
    Install(String),
    /// Take a snapshot regardless of the thresholds.
    TakeSnapshot,
    /// Free more compacted data.
    Sweep,
    /// Stop the thread. It holds a sender itself, so its queue never closes.
    Stop,
}

pub struct Applier {
    shared: Arc<Shared>,
    queue: Sender<ApplyTask>,
    busy: Arc<AtomicUsize>,
    snapshotting: Arc<AtomicBool>,
    /// Time and reason of the last snapshot failure.
    last_failure: Arc<Mutex<Option<(u64, String)>>>,
    is_sweep_queued: bool,
    entries_since: u64,
    bytes_since: usize,
}

/// The apply thread: processes queued work in order.
pub fn apply_thread(applier: &Mutex<Applier>, queue: &Receiver<ApplyTask>) -> Result<(), String> {
    while let Some(work) = skiff_daemon::memory::receive(queue) {
        if matches!(work, ApplyTask::Stop) {
            break;
        }
        applier.lock().process(work)?;
    }
    Ok(())
}

impl Applier {
    pub fn new(shared: Arc<Shared>, queue: Sender<ApplyTask>) -> Self {
        Applier {
            shared,
            queue,
            busy: Arc::default(),
            snapshotting: Arc::default(),
            last_failure: Arc::default(),
            is_sweep_queued: false,
            entries_since: 0,
            bytes_since: 0,
        }
    }

    /// Processes one queued item.
    pub fn process(&mut self, work: ApplyTask) -> Result<(), String> {
        match work {
            ApplyTask::TakeSnapshot => self.take_snapshot(),
            ApplyTask::Install(file) => self.install(&file)?,
            ApplyTask::Committed(entries) => {
                let last = self.apply(entries)?;
                self.shared.input(Input::Applied(last));
            }
            ApplyTask::Sweep => {
                self.is_sweep_queued = false;
                self.sweep();
            }
            ApplyTask::Stop => return Ok(()),
        }
        self.busy.fetch_sub(1, Ordering::AcqRel);
        Ok(())
    }

    /// The number of items queued for the apply thread.
    pub fn busy(&self) -> Arc<AtomicUsize> {
        self.busy.clone()
    }

    /// Applies entries under one lock, then notifies watchers and waiting requests. Returns the last index.
    pub fn apply(&mut self, entries: Vec<Committed>) -> Result<u64, String> {
        let shared = self.shared.clone();
        let Some(last) = entries.last().map(|entry| entry.index) else { return Ok(0) };
        #[cfg(simulation)]
        super::applied::record_applied(&entries);

        let mut outcomes = Vec::new();
        let (revision, size, needs_sweep) = {
            let mut machine = shared.machine.write();
            let mut events = Vec::new();
            for entry in entries {
                self.entries_since += 1;
                self.bytes_since += entry.bytes;
                for command in entry.commands.iter() {
                    if let Some(mut outcome) = machine.apply(entry.index, entry.term, command) {
                        events.append(&mut outcome.events);
                        outcomes.push(outcome);
                    }
                }

                machine.index = entry.index;
                machine.term = entry.term;
                if let Some(conf_state) = entry.conf_state {
                    forget_removed(&mut machine, &conf_state);
                    machine.conf_state = conf_state;
                }
            }

            let revision = machine.kv.revision();
            if !events.is_empty() {
                shared.hub.publish(revision, &events);
            }
            self.update_lessor(&outcomes);
            (revision, machine.kv.size(), !machine.kv.swept())
        };

        shared.applied_index.store(last, Ordering::Release);
        shared.applied.send_replace((last, revision));
        shared.pending.lock().reply(outcomes.into_iter().filter(|outcome| outcome.origin == shared.origin));
        if needs_sweep {
            self.sweep_later();
        }

        let is_due =
            self.entries_since >= shared.sizes.snapshot_entries || self.bytes_since >= SNAPSHOT_BYTES_MIN.max(size / 2);
        if is_due || self.last_failure.lock().is_some() {
            self.take_snapshot();
        }
        Ok(last)
    }

    /// Must run with the machine locked, so that a new leader's lessor misses no lease.
    fn update_lessor(&self, outcomes: &[Outcome]) {
        if outcomes.iter().all(|outcome| outcome.lease.is_none()) {
            return;
        }

        let now = self.shared.clock.now_ms();
        let mut lessor = self.shared.lessor.lock();
        for event in outcomes.iter().filter_map(|outcome| outcome.lease) {
            lessor.on_event(event, now);
        }
        self.shared.lessor_changed.notify_one();
    }

    fn sweep_later(&mut self) {
        if !self.is_sweep_queued {
            self.is_sweep_queued = true;
            self.busy.fetch_add(1, Ordering::AcqRel);
            let _ = self.queue.send(ApplyTask::Sweep);
        }
    }

    fn sweep(&mut self) {
        let (has_more, compacted) = {
            let mut machine = self.shared.machine.write();
            let has_more = machine.kv.sweep(self.shared.sizes.sweep_revisions);
            (has_more, machine.kv.compacted())
        };
        if has_more {
            self.sweep_later();
        } else if self.shared.read_machine().kv.swept() {
            self.shared.swept.send_replace(compacted);
        }
    }

    fn take_snapshot(&mut self) {
        let now = self.shared.clock.now_ms();
        let has_failed_recently = self
            .last_failure
            .lock()
            .as_ref()
            .is_some_and(|(failed_ms, _)| now.abs_diff(*failed_ms) < SNAPSHOT_RETRY_MS);
        if has_failed_recently {
            return;
        }
        let is_running = self.snapshotting.swap(true, Ordering::AcqRel);
        if is_running {
            return;
        }

        self.entries_since = 0;
        self.bytes_since = 0;

        let shared = self.shared.clone();
        let snapshotting = self.snapshotting.clone();
        let queue = self.queue.clone();
        let busy = self.busy.clone();

        let last_failure = self.last_failure.clone();
        let thread = background::run("store-snapshot", move || {
            let result = take_snapshot(&shared);
            record_failure(&mut last_failure.lock(), result.err().map(|reason| (shared.clock.now_ms(), reason)));
            snapshotting.store(false, Ordering::Release);
            // Sweeping was suspended during the snapshot.
            busy.fetch_add(1, Ordering::AcqRel);
            let _ = queue.send(ApplyTask::Sweep);
        });

        if let Err(error) = thread {
            tracing::warn!("cannot start a thread for a store snapshot: {error}; will retry later");
            self.snapshotting.store(false, Ordering::Release);
        }
    }

    fn install(&mut self, file: &str) -> Result<(), String> {
        let shared = &self.shared;
        let (header, pairs) = snapshot::read(&*shared.disk, file).map_err(|error| error.to_string())?;
        let index = header.index;
        let revision = header.revision;

        {
            let mut machine = shared.machine.write();
            *machine = Machine::restore(header, pairs);
            if !bug!("install_keeps_watches") {
                shared.hub.interrupt();
            }
        }

        shared.applied_index.store(index, Ordering::Release);
        shared.applied.send_replace((index, revision));
        shared.input(Input::Applied(index));
        remove_old_snapshots(shared, index).map_err(|error| error.to_string())
    }
}

/// Drops the records of members that have left the Raft configuration.
fn forget_removed(machine: &mut Machine, new_conf: &ConfState) {
    let member_ids = |conf_state: &ConfState| -> Vec<MemberId> {
        [&conf_state.voters, &conf_state.learners, &conf_state.voters_outgoing, &conf_state.learners_next]
            .into_iter()
            .flatten()
            .copied()
            .collect()
    };
    let old_ids = member_ids(&machine.conf_state);
    let new_ids = member_ids(new_conf);
    let is_leaving = |id: &MemberId| !new_ids.contains(id) && old_ids.contains(id);

    let keys: Vec<_> = machine
        .members
        .values()
        .filter(|member| is_leaving(&member.id))
        .map(|member| member.key_hash.clone())
        .collect();
    machine.members.retain(|id, _| !is_leaving(id));
    remember_removed(&mut machine.removed_keys, keys.into_iter());
    machine.alarms.retain(|alarm| new_ids.contains(&alarm.member));
}

/// Removes older snapshots, and partial transfers of them, once one exists at `index`.
fn remove_old_snapshots(shared: &Shared, index: u64) -> std::io::Result<()> {
    shared.incoming.lock().forget_until(&*shared.disk, index)?;
    outgoing::remove_outdated(&*shared.disk, &shared.sending)
}

fn take_snapshot(shared: &Shared) -> Result<(), String> {
    let header = snapshot::write(&*shared.disk, &shared.machine, shared.cluster_id, shared.sizes.snapshot_keys)
        .and_then(|header| remove_old_snapshots(shared, header.index).map(|()| header))
        .map_err(|error| error.to_string())?;
    shared.input(Input::SnapshotTaken(snapshot::metadata(&header)));
    Ok(())
}

/// Records the last snapshot's result, and logs a failure with a new reason. It is not fatal: the log continues to
/// grow, and the next attempt may find space.
fn record_failure(last_failure: &mut Option<(u64, String)>, failure: Option<(u64, String)>) {
    if let Some((_, reason)) = &failure
        && last_failure.as_ref().is_none_or(|(_, last_reason)| last_reason != reason)
    {
        tracing::warn!("taking a snapshot of the store failed: {reason}; will retry");
    }
    *last_failure = failure;
}
