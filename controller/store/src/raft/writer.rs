//! The write-ahead log writer thread: persists batches of Raft entries in order, with one fsync for all that are
//! queued.
//!
//! A full disk is retried, which loses nothing: unwritten entries are not acknowledged, the group continues without
//! this member, and removing old segments needs no space. Any other error stops the replica, because the state on disk
//! is unknown.

use crate::disk::log::{Log, is_full};
use crate::raft::replica::{Input, Persist};
use crate::raft::shared::Shared;
use crate::snapshots::incoming;
use parking_lot::Mutex;
use raft::eraftpb::{Entry, HardState};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

/// Work for the disk.
pub enum DiskTask {
    Persist(Box<Persist>),
    DropUntil(u64),
    CloseSegment,
    /// The disk was full: poll until it has space again.
    PollForSpace,
}

/// Writes the raft thread's batches to the log.
pub struct DiskWriter {
    shared: Arc<Shared>,
    log: Arc<Mutex<Log>>,
    busy: Arc<AtomicUsize>,
    /// Steps left over from the last round because the disk was full.
    remaining: VecDeque<Step>,
    /// The batch that is durable once `remaining` is empty.
    number: u64,
    /// Number of queued tasks that `remaining` covers.
    task_count: usize,
}

/// A disk operation that can be retried while the disk is full.
enum Step {
    Append(Vec<Entry>, Option<HardState>),
    /// Renames the received snapshot of this index and term to its final name.
    RenameSnapshot(u64, u64),
    /// Restarts the log after the snapshot.
    Reset,
    CloseSegment,
}

/// Retry interval while the disk is full.
pub const DISK_FULL_POLL_INTERVAL: Duration = Duration::from_millis(250);

pub fn disk_thread(mut writer: DiskWriter, queue: &Receiver<DiskTask>) -> Result<(), String> {
    let shared = writer.shared.clone();
    loop {
        let first = if writer.is_waiting() {
            queue.recv_timeout(DISK_FULL_POLL_INTERVAL)
        } else {
            skiff_daemon::memory::receive(queue).ok_or(RecvTimeoutError::Disconnected)
        };
        match first {
            Ok(first) => shared.write_timer.time(|| writer.round(Some(first), queue))?,
            Err(RecvTimeoutError::Timeout) => writer.round(None, queue)?,
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
    }
}

impl DiskWriter {
    pub fn new(shared: Arc<Shared>, log: Arc<Mutex<Log>>) -> Self {
        DiskWriter { shared, log, busy: Arc::default(), remaining: VecDeque::new(), number: 0, task_count: 0 }
    }

    /// The number of unfinished tasks.
    pub fn busy(&self) -> Arc<AtomicUsize> {
        self.busy.clone()
    }

    /// Whether it must retry or poll even without new work.
    pub fn is_waiting(&self) -> bool {
        !self.remaining.is_empty() || self.shared.disk_full.load(Ordering::Acquire)
    }

    /// Writes all queued work with one sync. Whatever does not fit on a full disk remains for the next round.
    pub fn round(&mut self, first: Option<DiskTask>, queue: &Receiver<DiskTask>) -> Result<(), String> {
        let log = self.log.clone();
        let mut log = log.lock();
        let mut next = first.or_else(|| queue.try_recv().ok());

        while let Some(work) = next {
            self.task_count += 1;
            match work {
                // Runs even on a full disk, since it frees space.
                DiskTask::DropUntil(index) => log.drop_until(index).map_err(write_failed)?,
                DiskTask::CloseSegment => self.remaining.push_back(Step::CloseSegment),
                DiskTask::PollForSpace => {}
                DiskTask::Persist(persist) => self.enqueue(*persist),
            }
            next = queue.try_recv().ok();
        }

        while let Some(step) = self.remaining.front() {
            match self.execute(step, &mut log) {
                Ok(()) => {
                    self.remaining.pop_front();
                }
                Err(error) if is_full(&error) => {
                    self.shared.set_disk_full(true);
                    return Ok(());
                }
                Err(error) => return Err(write_failed(error)),
            }
        }

        if log.is_out_of_space() {
            log.poll_preallocation();
        }
        self.shared.set_disk_full(log.is_out_of_space());
        drop(log);

        let number = std::mem::take(&mut self.number);
        if number > 0 {
            self.shared.input(Input::Persisted(number));
        }
        let finished_tasks = std::mem::take(&mut self.task_count);
        self.busy.fetch_sub(finished_tasks, Ordering::AcqRel);
        Ok(())
    }

    /// Queues a batch, merging consecutive appends.
    fn enqueue(&mut self, persist: Persist) {
        self.number = persist.number;
        if let Some(snapshot) = persist.snapshot {
            let metadata = snapshot.get_metadata();
            self.remaining.push_back(Step::RenameSnapshot(metadata.index, metadata.term));
            self.remaining.push_back(Step::Reset);
        }

        if persist.entries.is_empty() && persist.hard_state.is_none() {
            return;
        }
        match self.remaining.back_mut() {
            Some(Step::Append(entries, hard_state)) => {
                entries.extend(persist.entries);
                *hard_state = persist.hard_state.or(hard_state.take());
            }
            _ => self.remaining.push_back(Step::Append(persist.entries, persist.hard_state)),
        }
    }

    fn execute(&self, step: &Step, log: &mut Log) -> std::io::Result<()> {
        match step {
            Step::Append(entries, hard_state) => {
                log.append(entries, hard_state.as_ref())?;
                self.shared.counters.syncs.fetch_add(1, Ordering::Relaxed);
                self.shared.counters.entries.fetch_add(entries.len() as u64, Ordering::Relaxed);
                Ok(())
            }
            Step::RenameSnapshot(index, term) => incoming::install_received(&*self.shared.disk, *index, *term),
            Step::CloseSegment => log.close_segment(),
            Step::Reset => log.reset(),
        }
    }
}

/// The failure reason of a replica that stops after a write error.
pub fn write_failed(error: std::io::Error) -> String {
    format!(
        "writing the log failed: {error}. The on-disk state is uncertain, so writes have stopped; check the disk and restart this server"
    )
}
