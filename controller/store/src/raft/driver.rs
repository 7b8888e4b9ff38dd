//! The Raft driver: one thread runs Raft, one writes to disk, and one applies entries.
//!
//! ```text
//!   requests, messages, ticks -> [raft] -> messages out
//!                                  | entries to write  -> [disk]  -> "persisted up to n"  -> [raft]
//!                                  | committed entries -> [apply] -> replies, events, "applied up to i" -> [raft]
//! ```
//!
//! Disk writes never block Raft: heartbeats are handled during a sync, and entries that arrive meanwhile form the next
//! batch. A single-member group has no peers to serve, so it writes and applies on the raft thread, which saves four
//! thread switches per write. A fatal error in any thread stops the replica, but not the process.

use crate::disk::dir_lock::DirLock;
use crate::disk::log::{Log, is_full};
use crate::error::Failure;
use crate::raft::apply::{Applier, ApplyTask, apply_thread};
use crate::raft::replica::{Input, Output, Persist, ReadAuthority, Replica};
use crate::raft::shared::{FOREVER, LEASE_READ, Outbox, Shared, Wake};
use crate::raft::writer::{DiskTask, DiskWriter, disk_thread, write_failed};
use crate::snapshots::file as snapshot;
use crate::types::*;
use parking_lot::Mutex;
use raft::eraftpb::MessageType;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::time::{Duration, Instant};

/// Maximum inputs processed before their output is flushed; larger rounds share a write better.
const INPUTS_PER_ROUND: usize = 2048;
/// The proposals per round that count as high load, and the maximum yields to collect more.
const HIGH_LOAD_PROPOSALS: usize = 4;
const YIELDS_MAX: usize = 16;
/// How often a leader renews its read lease, and how long it lasts from the request. A follower that responds grants no
/// vote for at least 18 ticks of 25 ms (20, less one that was nearly over and one that a late thread catches up).
const LEASE_EVERY: Duration = Duration::from_millis(100);
/// Maximum unacknowledged heartbeat rounds that a leader tracks.
const LEASE_ROUNDS_MAX: usize = 16;
/// The leader of a group of one has no heartbeat to send and no election to time.
const WAIT_WITHOUT_PEERS: Duration = Duration::from_secs(1);
pub const LEASE: Duration = Duration::from_millis(350);

/// Starts the threads. They exit after `Wake::Stop`.
pub fn start(
    shared: Arc<Shared>,
    replica: Replica,
    log: Log,
    inbox: Receiver<Wake>,
    outbox: Arc<dyn Outbox>,
    tick: Duration,
    dir_lock: Option<DirLock>,
) -> std::io::Result<()> {
    // The directory stays locked for as long as the log may be written.
    let disk_thread_lock = Arc::new(dir_lock);
    let raft_thread_lock = disk_thread_lock.clone();

    let (raft, queues) = assemble(shared.clone(), replica, log, outbox);
    let spawn = |name: &str, shared: Arc<Shared>, body: Box<dyn FnOnce() -> Result<(), String> + Send>| {
        let run = move || match std::panic::catch_unwind(std::panic::AssertUnwindSafe(body)) {
            Ok(Ok(())) => {}
            Ok(Err(reason)) => shared.fail(Failure::Broken(reason)),
            Err(_) => shared.fail(Failure::Broken("a broken invariant (see the panic message above)".into())),
        };
        std::thread::Builder::new().name(name.into()).stack_size(1 << 20).spawn(run)
    };

    let Queues { disk, to_disk, applier, to_apply } = queues;
    spawn(
        "store-disk",
        shared.clone(),
        Box::new(move || {
            let _lock = disk_thread_lock;
            disk_thread(disk, &to_disk)
        }),
    )?;
    spawn("store-apply", shared.clone(), Box::new(move || apply_thread(&applier, &to_apply)))?;
    spawn(
        "store-raft",
        shared,
        Box::new(move || {
            let _lock = raft_thread_lock;
            raft.run(&inbox, tick)
        }),
    )?;
    Ok(())
}

/// The receiving ends of the raft thread's work queues, for the disk and apply threads or a simulator.
pub struct Queues {
    pub disk: DiskWriter,
    pub to_disk: Receiver<DiskTask>,
    pub applier: Arc<Mutex<Applier>>,
    pub to_apply: Receiver<ApplyTask>,
}

/// Wires up a replica's parts without starting any thread.
pub fn assemble(shared: Arc<Shared>, replica: Replica, log: Log, outbox: Arc<dyn Outbox>) -> (RaftThread, Queues) {
    let (to_disk, disk_queue) = channel();
    let (to_apply, apply_queue) = channel();
    let log = Arc::new(Mutex::new(log));
    let applier = Applier::new(shared.clone(), to_apply.clone());
    let apply_busy = applier.busy();
    let applier = Arc::new(Mutex::new(applier));
    let disk = DiskWriter::new(shared.clone(), log.clone());

    let raft = RaftThread {
        shared,
        replica,
        outbox,
        log,
        applier: applier.clone(),
        to_disk,
        to_apply,
        disk_busy: disk.busy(),
        apply_busy,
        installing: Vec::new(),
        replaces_files: false,
        lease: LeaseRounds::default(),
        is_high_load: false,
    };
    (raft, Queues { disk, to_disk: disk_queue, applier, to_apply: apply_queue })
}

pub struct RaftThread {
    shared: Arc<Shared>,
    replica: Replica,
    outbox: Arc<dyn Outbox>,
    log: Arc<Mutex<Log>>,
    applier: Arc<Mutex<Applier>>,
    to_disk: Sender<DiskTask>,
    to_apply: Sender<ApplyTask>,
    /// Outstanding work of the other two threads. While there is any, this thread does none inline, to preserve order.
    disk_busy: Arc<AtomicUsize>,
    apply_busy: Arc<AtomicUsize>,
    /// Snapshots from the leader that are being written: (batch, file).
    installing: Vec<(u64, String)>,
    /// The next snapshot also removes the segments with entries that stay in memory for lagging members.
    replaces_files: bool,
    lease: LeaseRounds,
    /// The last round had many proposals.
    is_high_load: bool,
}

impl Drop for RaftThread {
    fn drop(&mut self) {
        let _ = self.to_apply.send(ApplyTask::Stop);
    }
}

/// Counters for one iteration of the raft thread.
#[derive(Default)]
pub struct Round {
    inputs: usize,
    proposals: usize,
    yields: usize,
}

/// The heartbeat rounds from which a leader derives its read lease.
#[derive(Default)]
struct LeaseRounds {
    number: u64,
    in_flight: Vec<LeaseRound>,
    next: Option<Instant>,
}

/// A round of heartbeats that a majority has not acknowledged yet.
#[derive(Clone, Copy)]
struct LeaseRound {
    number: u64,
    term: Term,
    sent_ns: u64,
}

impl RaftThread {
    fn run(mut self, inbox: &Receiver<Wake>, tick: Duration) -> Result<(), String> {
        let mut next_tick = Instant::now() + tick;
        self.flush()?;
        loop {
            // Any input still ends the wait, and brings the tick that is due.
            let wait = if self.replica.leads_without_peers() {
                WAIT_WITHOUT_PEERS
            } else {
                next_tick.saturating_duration_since(Instant::now())
            };
            let mut wake = match inbox.recv_timeout(wait) {
                Ok(wake) => Some(wake),
                Err(RecvTimeoutError::Timeout) => {
                    skiff_daemon::memory::release_if_due();
                    None
                }
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            };

            let mut round = Round::default();
            while let Some(current) = wake {
                let should_stop = self.handle_wake(current, &mut round);
                if should_stop {
                    return Ok(());
                }
                if round.inputs == INPUTS_PER_ROUND {
                    break;
                }
                wake = match inbox.try_recv() {
                    Ok(wake) => Some(wake),
                    Err(TryRecvError::Empty) => self.yield_for_batch(inbox, &mut round),
                    Err(TryRecvError::Disconnected) => return Ok(()),
                };
            }
            self.is_high_load = round.proposals >= HIGH_LOAD_PROPOSALS;

            let now = Instant::now();
            if now >= next_tick {
                // Missed ticks (SIGSTOP, a busy machine) are skipped, because the pause was local.
                next_tick = (next_tick + tick).max(now);
                self.tick(now);
            }
            self.flush()?;
        }
    }

    /// Advances Raft by one tick.
    pub fn tick(&mut self, now: Instant) {
        self.replica.take(Input::Tick);
        self.request_lease(now);
    }

    /// The replica, for inspection.
    #[cfg(simulation)]
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Handles one wakeup. Returns true for `Wake::Stop`.
    pub fn handle_wake(&mut self, wake: Wake, round: &mut Round) -> bool {
        round.inputs += 1;
        match wake {
            Wake::Stop => {
                self.shared.lease_until.store(0, Ordering::Release);
                return true;
            }
            Wake::Input(input) => self.handle_input(input),
            Wake::Propose(proposal) => {
                round.proposals += 1;
                self.replica.propose_one(proposal);
            }
            Wake::Progress(reply) => {
                let _ = reply.send(self.replica.progress());
            }
        }
        false
    }

    /// Group commit: under high load, yields the CPU so that more proposals join this batch, since a sync costs the
    /// same for one write as for a hundred. Returns immediately if no other thread is runnable.
    fn yield_for_batch(&self, inbox: &Receiver<Wake>, round: &mut Round) -> Option<Wake> {
        if !(self.is_high_load || round.proposals >= HIGH_LOAD_PROPOSALS) || round.yields == YIELDS_MAX {
            return None;
        }
        round.yields += 1;
        std::thread::yield_now();
        inbox.try_recv().ok()
    }

    fn handle_input(&mut self, input: Input) {
        if let Input::Message(message) = &input {
            self.shared.last_heard_ms.lock().insert(message.from, self.shared.clock.now_ms());
        }
        if let Input::Message(message) = &input
            && message.get_msg_type() == MessageType::MsgTimeoutNow
            && self.shared.disk_full.load(Ordering::Acquire)
        {
            // A leader needs disk space for every put, so the transfer is ignored. The old leader continues or tries
            // another member.
            return;
        }

        if let Input::Persisted(number) = &input {
            let persisted: Vec<_> = self.installing.extract_if(.., |(write, _)| *write <= *number).collect();
            for (_, file) in persisted {
                self.apply_later(ApplyTask::Install(file));
            }
        }

        if matches!(input, Input::ReplaceFiles) {
            self.replaces_files = true;
            self.write_later(DiskTask::CloseSegment);
            self.apply_later(ApplyTask::TakeSnapshot);
        }

        let snapshot_index = if let Input::SnapshotTaken(snapshot) = &input { Some(snapshot.index) } else { None };
        self.replica.take(input);
        if let Some(covered) = snapshot_index {
            let replaces_files = std::mem::take(&mut self.replaces_files);
            let index = if replaces_files { covered } else { self.replica.base_index() };
            self.write_later(DiskTask::DropUntil(index));
        }
    }

    fn apply_later(&self, work: ApplyTask) {
        self.apply_busy.fetch_add(1, Ordering::AcqRel);
        let _ = self.to_apply.send(work);
    }

    fn write_later(&self, work: DiskTask) {
        self.disk_busy.fetch_add(1, Ordering::AcqRel);
        let _ = self.to_disk.send(work);
    }

    /// Sends a round of heartbeats whose responses renew the read lease.
    fn request_lease(&mut self, now: Instant) {
        let ReadAuthority::Quorum(term) = self.replica.authority() else { return };
        if self.lease.next.is_some_and(|next| now < next) {
            return;
        }

        self.lease.next = Some(now + LEASE_EVERY);
        self.lease.number += 1;
        let number = LEASE_READ | self.lease.number;
        // The time is taken before anything is sent: others count from when they receive it.
        self.lease.in_flight.push(LeaseRound { number, term, sent_ns: self.shared.clock.now_ns() });
        if self.lease.in_flight.len() > LEASE_ROUNDS_MAX {
            self.lease.in_flight.remove(0);
        }
        self.replica.take(Input::ReadIndex(number));
    }

    /// Extends the lease after a majority has acknowledged a round.
    fn on_lease_acknowledged(&mut self, number: u64) {
        let Some(position) = self.lease.in_flight.iter().position(|round| round.number == number) else { return };
        let LeaseRound { term, sent_ns, .. } = self.lease.in_flight[position];
        self.lease.in_flight.drain(..=position);
        if self.replica.authority() == ReadAuthority::Quorum(term) {
            self.shared.lease_until.store(sent_ns + LEASE.as_nanos() as u64, Ordering::Release);
        }
    }

    /// Publishes the commit index and lease to readers. Must run before any message is sent.
    fn publish(&mut self) {
        self.shared.committed_index.store(self.replica.committed(), Ordering::Release);
        match self.replica.authority() {
            ReadAuthority::Sole => self.shared.lease_until.store(FOREVER, Ordering::Release),
            ReadAuthority::None => self.shared.lease_until.store(0, Ordering::Release),
            ReadAuthority::Quorum(_) if bug!("lease_read_without_quorum") => {
                self.shared.lease_until.store(FOREVER, Ordering::Release);
            }
            ReadAuthority::Quorum(_) => {
                // It was the only voter until now, and the new voters have granted no lease yet.
                let _ = self.shared.lease_until.compare_exchange(FOREVER, 0, Ordering::AcqRel, Ordering::Acquire);
            }
        }
    }

    /// Processes the replica's output for all inputs so far.
    pub fn flush(&mut self) -> Result<(), String> {
        loop {
            let output = self.replica.drain();
            self.publish();
            self.dispatch(output)?;
            if !self.replica.has_output() {
                return Ok(());
            }
        }
    }

    fn dispatch(&mut self, output: Output) -> Result<(), String> {
        for message in output.send {
            self.outbox.send(message);
        }
        if let Some(reason) = output.broken {
            return Err(reason);
        }

        if let Some((term, leader, is_leader)) = output.leadership {
            if is_leader {
                self.shared.counters.elections.fetch_add(1, Ordering::Relaxed);
            }
            let leader = (leader != 0).then_some(leader);
            self.shared.leadership.send_replace(Leadership { term, leader, this: self.shared.id });
        }

        if let Some(persist) = output.persist {
            self.persist(persist)?;
        }
        if output.snapshot_wanted {
            self.apply_later(ApplyTask::TakeSnapshot);
        }

        if !output.committed.is_empty() {
            if self.replica.is_alone() && self.apply_busy.load(Ordering::Acquire) == 0 {
                let last = self.applier.lock().apply(output.committed)?;
                self.replica.take(Input::Applied(last));
            } else {
                self.apply_later(ApplyTask::Committed(output.committed));
            }
        }

        for (number, index) in output.reads {
            if number & LEASE_READ != 0 {
                self.on_lease_acknowledged(number);
            } else if let Some(waiter) = self.shared.reads.lock().remove(&number) {
                let _ = waiter.send(index);
            }
        }

        if !output.rejected.is_empty() {
            let mut pending = self.shared.pending.lock();
            for proposal in output.rejected.iter().filter(|proposal| proposal.command.origin == self.shared.origin) {
                pending.send_again(proposal.command.sequence);
            }
            drop(pending);
            self.shared.pending_changed.notify_one();
        }
        Ok(())
    }

    fn persist(&mut self, persist: Persist) -> Result<(), String> {
        if let Some(snapshot) = &persist.snapshot {
            self.installing.push((persist.number, snapshot::file_name(snapshot.get_metadata().index)));
        } else if self.replica.is_alone() && self.disk_busy.load(Ordering::Acquire) == 0 {
            let mut log = self.log.lock();
            let entries = persist.entries.len();
            let written = log.append(&persist.entries, persist.hard_state.as_ref());
            let is_out_of_space = log.is_out_of_space();
            drop(log);

            if is_out_of_space && !self.shared.disk_full.load(Ordering::Acquire) {
                self.shared.set_disk_full(true);
                self.write_later(DiskTask::PollForSpace);
            }

            match written {
                Ok(()) => {
                    self.count_write(entries);
                    self.handle_input(Input::Persisted(persist.number));
                    return Ok(());
                }
                // The disk thread retries once space is available.
                Err(error) if is_full(&error) => {}
                Err(error) => return Err(write_failed(error)),
            }
        }

        let number = persist.number;
        let acknowledges_early = bug!("acknowledge_before_write") && persist.snapshot.is_none();
        self.write_later(DiskTask::Persist(Box::new(persist)));
        if acknowledges_early {
            self.handle_input(Input::Persisted(number));
        }
        Ok(())
    }

    fn count_write(&self, entries: usize) {
        self.shared.counters.syncs.fetch_add(1, Ordering::Relaxed);
        self.shared.counters.entries.fetch_add(entries as u64, Ordering::Relaxed);
    }
}
