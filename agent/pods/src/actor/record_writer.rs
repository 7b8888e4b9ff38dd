//! Writes a pod's record in the background, so that a stalled disk does not keep it from being probed or stopped.

use crate::life::record::PodRecord;
use crate::logging::{spawn_blocking_step, spawn_step};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// For all pods together, whose records would otherwise occupy every blocking thread during a stall.
const WRITES_AT_ONCE: u32 = 2;

static TURNS: Semaphore = Semaphore::const_new(WRITES_AT_ONCE as usize);

/// Completes when a write has ended, also with an error.
pub(super) type Written = Shared<BoxFuture<'static, ()>>;

pub(super) struct RecordWriter {
    dir: PathBuf,
    /// The record whose write has not begun yet. A newer one replaces it.
    queued: Arc<Mutex<Option<PodRecord>>>,
    last_write: Written,
}

impl RecordWriter {
    pub(super) fn new(dir: PathBuf) -> RecordWriter {
        RecordWriter { dir, queued: Arc::default(), last_write: std::future::ready(()).boxed().shared() }
    }

    pub(super) fn save(&mut self, record: PodRecord) {
        if self.queued.lock().replace(record).is_some() {
            return;
        }

        let previous = self.written();
        let queued = self.queued.clone();
        let dir = self.dir.clone();
        let write = spawn_step(async move {
            previous.await;
            if let Err(error) = write_queued(queued, dir.clone()).await {
                tracing::error!(dir = %dir.display(), "failed to save pod record: {error}");
            }
        });
        self.last_write = write.map(drop).boxed().shared();
    }

    /// Waits for every record that was saved before this call.
    pub(super) fn written(&self) -> Written {
        self.last_write.clone()
    }
}

/// Waits for the writes of all pods' records that are running or waiting for their turn.
pub async fn records_written() {
    drop(TURNS.acquire_many(WRITES_AT_ONCE).await);
}

async fn write_queued(queued: Arc<Mutex<Option<PodRecord>>>, dir: PathBuf) -> io::Result<()> {
    let _turn = TURNS.acquire().await.map_err(io::Error::other)?;

    let Some(record) = queued.lock().take() else { return Ok(()) };
    spawn_blocking_step(move || record.save(&dir)).await?
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::PodStatus;

    fn record(number: usize) -> PodRecord {
        let status = PodStatus { message: Some(number.to_string()), ..PodStatus::default() };
        PodRecord { pod: Default::default(), observed: Default::default(), status }
    }

    #[tokio::test]
    async fn the_newest_record_is_on_disk_once_it_counts_as_written() {
        let temp = skiff_test_support::temp_dir("record-writer");
        let dir = temp.path().join("pod");
        let mut writer = RecordWriter::new(dir.clone());

        for number in 0..200 {
            writer.save(record(number));
            // Later records then arrive before, during and after a write.
            for _ in 0..number % 3 {
                tokio::task::yield_now().await;
            }

            if number % 7 == 0 {
                writer.written().await;
                assert_eq!(PodRecord::load(&dir), Some(record(number)));
            }
        }
    }
}
