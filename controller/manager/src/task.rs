//! The event loop of one controller. It feeds changes and write results to its [`Worker`], and runs writes
//! concurrently.

use crate::metrics::Reporter;
use crate::pacing;
use crate::runner::Outcome;
use crate::term::LeaderContext;
use crate::worker::{NeedsResync, WRITES_MAX, Worker};
use skiff_daemon::clock::ClockSteps;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_reconcile::Controller;
use skiff_view::{Changes, Key};
use std::time::Duration;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep_until};

/// Full resync interval. Changes are never lost, so this only guards against bugs.
const RESYNC: Duration = Duration::from_secs(300);
/// Resync delay after a change could not be mapped to keys.
const RESYNC_AFTER_ERROR: Duration = Duration::from_secs(30);
/// The pause after a step of the clock, in which the leader restarts its tasks.
const PAUSE_AFTER_CLOCK_STEP: Duration = Duration::from_secs(5);

struct Task {
    controller: &'static dyn Controller,
    worker: Worker,
    writes: JoinSet<(Key, Outcome)>,
    resync_at: Instant,
    /// The time spent on plans since the queue was last empty.
    planning_time: Duration,
}

/// Runs one controller while this server is leader.
pub async fn run(controller: &'static dyn Controller, leader: LeaderContext) -> TaskResult {
    let mut clock = ClockSteps::subscribe();
    let mut changes_rx = leader.changes.subscribe();
    let mut revision = leader.view.revision.clone();
    leader.wait_for_view().await?;

    let (reporter, counts) = Reporter::begin(controller.name());
    let environment = leader.api.outside().clone();
    let view = leader.view.clone();
    let worker = Worker::new(controller, leader, WRITES_MAX, counts);
    let mut task =
        Task { controller, worker, writes: JoinSet::new(), resync_at: Instant::now(), planning_time: Duration::ZERO };
    task.resync_all();
    loop {
        loop {
            match changes_rx.try_recv() {
                Ok(changes) => task.on_changes(&changes),
                Err(TryRecvError::Lagged(_)) => task.resync_all(),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Closed) => return Ok(()),
            }
        }
        while let Some(result) = task.writes.try_join_next() {
            task.wrote(result);
        }
        if clock.take().is_some() {
            // A plan would take the step for elapsed time, and evict the pods of a node that was lost seconds ago.
            tokio::time::sleep(PAUSE_AFTER_CLOCK_STEP).await;
            task.resync_all();
        }
        let has_more = task.plan();
        reporter.report(task.worker.counts(), task.worker.load());
        if has_more {
            tokio::task::yield_now().await;
            continue;
        }

        let pause = pacing::after_planning(std::mem::take(&mut task.planning_time), pacing::cluster_size(&view.read()));
        let is_drained = task.worker.load().0 == 0;
        if let Some(pause) = pause.filter(|_| is_drained) {
            tokio::time::sleep(pause).await;
        }

        let wake_at = task.worker.next_due().map(|deadline| {
            // A past deadline fires at once. The wait is capped at the resync interval.
            let wait = Duration::try_from(deadline.duration_since(environment.now())).unwrap_or(Duration::ZERO);
            Instant::now() + wait.min(RESYNC)
        });
        let wake_at = wake_at.map_or(task.resync_at, |wake_at| wake_at.min(task.resync_at));
        tokio::select! {
            received = changes_rx.recv() => match received {
                Ok(changes) => task.on_changes(&changes),
                Err(RecvError::Lagged(_)) => task.resync_all(),
                Err(RecvError::Closed) => return Ok(()),
            },
            Some(result) = task.writes.join_next() => task.wrote(result),
            changed = revision.changed(), if task.worker.is_waiting() => changed?,
            () = sleep_until(wake_at) => if Instant::now() >= task.resync_at { task.resync_all() },
        }
    }
}

impl Task {
    fn on_changes(&mut self, changes: &Changes) {
        match (self.worker.on_changes(changes), changes) {
            (Ok(()), Changes::These(_)) => {}
            (Ok(()), Changes::Everything) => self.resync_at = Instant::now() + RESYNC,
            (Err(NeedsResync), _) => self.resync_at = self.resync_at.min(Instant::now() + RESYNC_AFTER_ERROR),
        }
    }

    fn resync_all(&mut self) {
        let wait = if self.worker.resync_all().is_ok() { RESYNC } else { RESYNC_AFTER_ERROR };
        self.resync_at = Instant::now() + wait;
    }

    /// Plans the next keys. Returns true if more may be ready.
    fn plan(&mut self) -> bool {
        let started_at = Instant::now();
        let (work, has_more) = self.worker.plan();
        self.planning_time += started_at.elapsed();

        for work in work {
            self.writes.spawn(tasks::inherit(async move {
                let outcome = work.execute().await;
                (work.key, outcome)
            }));
        }
        has_more
    }

    fn wrote(&mut self, result: Result<(Key, Outcome), JoinError>) {
        match result {
            Ok((key, outcome)) => self.worker.wrote(&key, outcome),
            // Only this task can abort its writes, and their panics are caught.
            Err(error) => {
                tracing::error!(controller = self.controller.name(), "write task exited unexpectedly: {error}");
            }
        }
    }
}
