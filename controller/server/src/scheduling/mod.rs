//! The async scheduler task: feeds cluster changes to the scheduling state machine ([`Placer`]) and executes its
//! bindings and preemptions.
//!
//! Each decision runs in a separate task. Scheduling continues meanwhile, because the scheduler assumes that its
//! decisions succeed.

pub mod placer;

use placer::{PlacementOutcome, Placer};
use skiff_daemon::tasks::{self, TaskResult};
use skiff_manager::LeaderContext;
use skiff_view::Changes;
use std::time::Instant;
use tokio::sync::broadcast::{self, error::RecvError, error::TryRecvError};
use tokio::task::JoinSet;

/// Maximum decisions in flight. The store batches concurrent writes, so this many take about as long as one; more would
/// only queue.
const IN_FLIGHT_MAX: usize = 256;

/// Runs while this server leads.
pub async fn run(leading: LeaderContext) -> TaskResult {
    let mut updates = leading.changes.subscribe();
    leading.wait_for_view().await?;

    let started_at = Instant::now();
    let mut placer = Placer::new(leading);
    let mut in_flight: JoinSet<PlacementOutcome> = JoinSet::new();
    loop {
        drain(&mut updates, |changes| placer.note(changes));
        for placement in placer.decide(started_at.elapsed(), IN_FLIGHT_MAX - in_flight.len()) {
            in_flight.spawn(tasks::inherit(placement.execute()));
        }
        // At the limit, wait for a decision to finish instead of for a timer.
        let due = placer.next_due().filter(|_| in_flight.len() < IN_FLIGHT_MAX);
        tokio::select! {
            updates = updates.recv() => match updates {
                Ok(changes) => placer.note(changes),
                Err(RecvError::Lagged(_)) => placer.note(Changes::Everything),
                Err(RecvError::Closed) => return Ok(()),
            },
            Some(finished) = in_flight.join_next() => {
                let mut finished = Some(finished);
                while let Some(result) = finished {
                    // Panics are caught inside the task.
                    if let Ok(outcome) = result {
                        placer.record_outcome(outcome, started_at.elapsed());
                    }
                    finished = in_flight.try_join_next();
                }
            },
            () = sleep_until(due.map(|due| started_at + due)) => {}
        }
    }
}

/// Sleeps until `time`, or forever if it is `None`.
async fn sleep_until(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time.into()).await,
        None => std::future::pending().await,
    }
}

/// Drains all pending changes. Missed changes require a full resync.
fn drain(updates: &mut broadcast::Receiver<Changes>, mut on_changes: impl FnMut(Changes)) {
    loop {
        match updates.try_recv() {
            Ok(changes) => on_changes(changes),
            Err(TryRecvError::Lagged(_)) => on_changes(Changes::Everything),
            Err(TryRecvError::Empty | TryRecvError::Closed) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_view::{Key, Resource, View};

    #[test]
    fn missed_changes_trigger_full_resync() {
        let check = |case: &str, batches: &[Option<usize>], expected: (usize, bool)| {
            let (sender, mut updates) = broadcast::channel(2);
            for size in batches {
                let update = size.map_or(Changes::Everything, |size| {
                    let change = View::default()
                        .apply(&Resource::new("", "v1", "pods"), &Key::new("d", "p"), None)
                        .expect("a deletion has no body to parse");
                    Changes::These(vec![change; size].into())
                });
                sender.send(update).expect("the receiver is open");
            }

            let mut batches = 0;
            let mut everything = false;
            drain(&mut updates, |changes| match changes {
                Changes::These(_) => batches += 1,
                Changes::Everything => everything = true,
            });

            assert_eq!((batches, everything), expected, "{case}");
        };

        check("nothing", &[], (0, false));
        check("two batches", &[Some(1), Some(3)], (2, false));
        check("the view was rebuilt", &[Some(1), None], (1, true));
        check("more than the buffer holds", &[Some(1), Some(1), Some(1)], (2, true));
    }
}
