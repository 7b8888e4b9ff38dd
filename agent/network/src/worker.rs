//! The handle of a thread that maintains the network. Such work blocks on netlink in the node's namespace, so it cannot
//! be an async task, but a task can follow it.

use anyhow::{Context as _, Result};
use tokio::sync::{oneshot, watch};

/// Takes the result of each round of a thread.
pub(crate) type Rounds = watch::Sender<Result<(), String>>;

/// Dropping the handle leaves the thread running.
pub struct Worker {
    pub(crate) rounds: watch::Receiver<Result<(), String>>,
    pub(crate) exit: oneshot::Receiver<Result<()>>,
}

impl Worker {
    /// Passes the result of each round to `report`, and returns the thread's result when it has exited.
    pub async fn follow<T>(mut self, report: impl Fn(Result<(), String>) -> T) -> Result<()> {
        while self.rounds.changed().await.is_ok() {
            let round = self.rounds.borrow_and_update().clone();
            report(round);
        }
        self.exit.await.ok().context("the thread has panicked; see the log")?
    }
}

/// Publishes a round's result. A success that follows another wakes no task.
pub(crate) fn publish(rounds: &Rounds, round: Result<(), String>) {
    rounds.send_if_modified(|last| std::mem::replace(last, round).is_err() || last.is_err());
}
