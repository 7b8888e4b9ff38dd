//! Suspends the heartbeats while a disk that hangs holds up the pods' records, or the agent's whole main runtime.
//!
//! The heartbeats have another runtime, so that a slow disk does not look like a lost node. But a node that can no
//! longer start or restart its pods must lose them, and get no new ones.

use super::Link;
use skiff_daemon::polling::next_round;
use skiff_daemon::tasks::TaskResult;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A disk under a flood of writes may block a call for more than 10 s.
const STALL_MAX: Duration = Duration::from_secs(30);

impl Link {
    pub async fn watch_for_stalls(self, main_runtime: Handle) -> TaskResult {
        detect(&main_runtime, &self.inner.is_stalled).await
    }
}

async fn detect(runtime: &Handle, is_stalled: &watch::Sender<bool>) -> TaskResult {
    loop {
        next_round(CHECK_INTERVAL).await;
        let mut written = runtime.spawn(skiff_pods::records_written());
        if tokio::time::timeout(STALL_MAX, &mut written).await.is_ok() {
            continue;
        }

        is_stalled.send_replace(true);
        tracing::error!(
            "the agent has been unable to manage its pods for {} s, so it sends no heartbeats; check this node's disk",
            STALL_MAX.as_secs()
        );

        let finished = written.await;
        is_stalled.send_replace(false);
        finished?;
        tracing::info!("the agent manages its pods again, and sends heartbeats");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::timeout;

    #[tokio::test(start_paused = true)]
    async fn only_a_long_stall_counts_and_only_until_it_ends() {
        // It runs its tasks only while a thread drives it.
        let main_runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let handle = main_runtime.handle().clone();
        let (sender, mut is_stalled) = watch::channel(false);
        tokio::spawn(async move { detect(&handle, &sender).await });

        assert!(timeout(STALL_MAX, is_stalled.changed()).await.is_err());
        timeout(2 * CHECK_INTERVAL, is_stalled.changed()).await.unwrap().unwrap();
        assert!(*is_stalled.borrow_and_update());
        assert!(timeout(10 * STALL_MAX, is_stalled.changed()).await.is_err());

        std::thread::spawn(move || main_runtime.block_on(tokio::task::yield_now())).join().unwrap();
        is_stalled.changed().await.unwrap();
        assert!(!*is_stalled.borrow());
    }
}
