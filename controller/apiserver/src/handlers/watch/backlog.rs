//! Counts the events that wait for a watch's client against the memory budget.
//!
//! A queued event costs nothing while the store's history has it too. After a compaction, only the watch keeps it.

use super::{CONVERSION_BATCH_MAX, WatchEvent, WatchStream};
use crate::protocol::memory_budget::Account;
use crate::storage::objects::Watcher;
use skiff_api::status::Status;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// A stream's own cost covers a backlog up to this size.
const BACKLOG_BYTES_MIN: usize = 16 << 10;
/// As often as the store compacts.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Shares a watch with a task that counts its compacted events, because nothing polls the watch of a stalled client.
pub(super) fn supervise(stream: WatchStream) -> Arc<Mutex<WatchStream>> {
    let shared = Arc::new(Mutex::new(stream));
    let weak = Arc::downgrade(&shared);
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Some(shared) = weak.upgrade() else { return };
            // A locked watch is waiting for its next event.
            if let Ok(mut stream) = shared.try_lock()
                && stream.reserve_compacted().is_err()
            {
                stream.expire();
            }
        }
    });
    shared
}

impl WatchStream {
    /// Counts the initial or replayed events against the memory budget. Decrypted and converted objects are copies,
    /// and the others are shared with the store.
    pub(crate) fn reserve_backlog(&mut self, account: &Account) -> Result<(), Status> {
        let converted = if self.converter.is_some() { CONVERSION_BATCH_MAX } else { 0 };
        let copies = self.ready.iter().enumerate().map(|(index, event)| match event {
            WatchEvent::Change { object, .. } if index < converted || object.bytes.is_unique() => object.bytes.len(),
            _ => 0,
        });
        let entries = self.ready.capacity() + self.watcher.as_ref().map_or(0, Watcher::backlog_len);
        let bytes = entries * size_of::<WatchEvent>() + copies.sum::<usize>();

        if bytes > BACKLOG_BYTES_MIN {
            self.backlog.push(account.try_reserve(bytes)?);
        }
        self.account = Some(account.clone());
        Ok(())
    }

    pub(super) fn release_sent_backlog(&mut self) {
        let is_sent = self.ready.is_empty() && self.watcher.as_ref().is_none_or(|watcher| watcher.backlog_len() == 0);
        if is_sent && !self.backlog.is_empty() {
            self.backlog.clear();
            self.ready.shrink_to_fit();
        }
    }

    fn reserve_compacted(&mut self) -> Result<(), Status> {
        let Some(account) = self.account.clone() else { return Ok(()) };
        let compacted = self.store.status().compacted;

        while self.last_seen < compacted
            && !self.has_failed
            && let Some(next) = self.watcher.as_mut().and_then(|watcher| watcher.try_next().transpose())
        {
            let queued = self.ready.len();
            self.receive(next);
            for event in self.ready.range(queued..) {
                if let WatchEvent::Change { object, .. } = event {
                    self.backlog.push(account.try_reserve(size_of::<WatchEvent>() + object.bytes.len())?);
                }
            }
        }
        Ok(())
    }

    fn expire(&mut self) {
        let message = "The watch fell behind by more than its user's memory budget; list again and watch from there.";
        self.ready = [WatchEvent::Error(Status::expired(message))].into();
        self.converted = 1;
        self.has_failed = true;
        self.watcher = None;
        self.backlog.clear();
    }
}
