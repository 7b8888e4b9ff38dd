//! A generic in-memory index of store objects, updated by a watch.
//!
//! One task owns the watch, so the index may lag by milliseconds. Callers that need fresh data use
//! [`WatchCache::catch_up`], which reads no objects: it fetches the latest committed revision and waits for the task to
//! reach it.

use crate::storage::errors::store_status;
use crate::storage::keys;
use crate::storage::objects::{Error as ObjectsError, ObjectStore};
use anyhow::Context as _;
use parking_lot::RwLock;
use skiff_api::registry::Registry;
use skiff_api::status::Status;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_store::{EventKind, KeyValue, RangeRequest, Revision, WatchBatch, WatchRequest, Watcher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// Delay before relisting after the watch fails.
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// How long a request waits for the index to catch up before it fails with 503.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// An index that is built from stored objects.
pub trait Index: Default + Send + Sync + 'static {
    /// Whether the index depends on the objects' kinds, and must reload those of a changed kind.
    const BY_KIND: bool = false;

    /// The key prefixes whose objects must be loaded: their kind differs in `_kinds`, or a reader asked for them.
    fn outdated(&self, _kinds: &Registry) -> Vec<String> {
        Vec::new()
    }

    /// Switches to a new registry, and drops the entries of `_outdated`, whose objects are applied next.
    fn set_kinds(&mut self, _kinds: &Arc<Registry>, _outdated: &[String]) {}

    /// Applies a change. `key` is relative to the prefix, and `None` is a deletion.
    fn apply(&mut self, key: &str, object: Option<&[u8]>);

    /// Called when an object cannot be decrypted. Returning false relists until it can; true continues without it.
    fn unreadable(&mut self, _key: &str) -> bool {
        false
    }
}

/// A shared index. Clones share the same state.
pub struct WatchCache<I> {
    inner: Arc<Inner<I>>,
}

struct Inner<I> {
    snapshot: RwLock<Snapshot<I>>,
    /// The revision up to which all changes are applied.
    reached: watch::Sender<Revision>,
    /// Wakes the task to apply queued events.
    wake: Notify,
    /// Wakes the task to load what [`Index::outdated`] names.
    reload: Notify,
    /// The number of full lists.
    loads: AtomicU64,
}

struct Snapshot<I> {
    index: I,
    /// The revision that the index reflects.
    revision: Revision,
}

impl<I> Clone for WatchCache<I> {
    fn clone(&self) -> Self {
        WatchCache { inner: self.inner.clone() }
    }
}

impl<I: Index> Default for WatchCache<I> {
    fn default() -> Self {
        let snapshot = RwLock::new(Snapshot { index: I::default(), revision: 0 });
        let reached = watch::Sender::new(0);
        let wake = Notify::new();
        let reload = Notify::new();
        WatchCache { inner: Arc::new(Inner { snapshot, reached, wake, reload, loads: AtomicU64::new(0) }) }
    }
}

impl<I: Index> WatchCache<I> {
    /// Reads the index.
    pub fn with<T>(&self, read_index: impl FnOnce(&I) -> T) -> T {
        self.with_revision(|index, _| read_index(index))
    }

    /// Reads the index and its revision.
    pub fn with_revision<T>(&self, read_index: impl FnOnce(&I, Revision) -> T) -> T {
        let snapshot = self.inner.snapshot.read();
        read_index(&snapshot.index, snapshot.revision)
    }

    /// Has the task load what [`Index::outdated`] names, for as long as `is_missing` holds.
    pub async fn reload_while(&self, is_missing: impl Fn(&I) -> bool) {
        let mut changes = self.reached();
        while self.with(&is_missing) {
            self.inner.reload.notify_one();
            // The sender lives as long as `self`.
            let _ = changes.changed().await;
        }
    }

    /// Whether the objects have been loaded once.
    pub fn is_synced(&self) -> bool {
        self.inner.loads.load(Ordering::Relaxed) > 0 && *self.inner.reached.borrow() > 0
    }

    /// Subscribes to the index's revision.
    pub fn reached(&self) -> watch::Receiver<Revision> {
        self.inner.reached.subscribe()
    }

    /// The number of full lists: one, plus one each time the watch fell behind.
    #[cfg(test)]
    pub fn loads(&self) -> u64 {
        self.inner.loads.load(Ordering::Relaxed)
    }

    /// Waits until the index reflects all writes acknowledged so far by any server.
    pub async fn catch_up(&self, store: &ObjectStore) -> Result<(), Status> {
        store.store().barrier().await.map_err(store_status)?;
        self.catch_up_local(store).await
    }

    /// Waits until the index has caught up with this store member.
    pub async fn catch_up_local(&self, store: &ObjectStore) -> Result<(), Status> {
        let target_revision = store.revision();
        let mut reached = self.inner.reached.subscribe();
        if *reached.borrow_and_update() >= target_revision {
            return Ok(());
        }

        self.inner.wake.notify_one();
        match tokio::time::timeout(CATCH_UP_TIMEOUT, reached.wait_for(|revision| *revision >= target_revision)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Status::service_unavailable(
                "this server's cache did not catch up with the store within 10 s; retry, or use another server",
            )),
        }
    }

    /// Watches the objects under `prefix` until the process exits.
    pub async fn follow(self, store: ObjectStore, prefix: String) -> TaskResult {
        // Requests wait for the cache, so it retries without backoff.
        loop {
            tasks::report(self.list_and_watch(&store, &prefix).await.with_context(|| format!("reading {prefix}")));
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    /// Returns when the watch ends, as it does after falling behind.
    async fn list_and_watch(&self, store: &ObjectStore, prefix: &str) -> anyhow::Result<()> {
        let mut kinds = store.kinds().subscribe();
        let mut watcher = self.load(store, prefix).await?;
        tasks::report_success();

        loop {
            let batch = tokio::select! {
                batch = watcher.next() => batch,
                () = self.inner.wake.notified() => Ok(WatchBatch::default()),
                Ok(()) = kinds.changed(), if I::BY_KIND => {
                    self.inner.reload.notify_one();
                    continue;
                }
                () = self.inner.reload.notified() => match self.set_kinds(store, prefix).await {
                    Ok(()) => Ok(WatchBatch::default()),
                    Err(error) => {
                        tracing::debug!("failed to reload changed kinds: {error:#}; relisting");
                        return Ok(());
                    }
                },
            };
            let Ok(batch) = batch.inspect_err(|error| tracing::debug!("{error}; relisting")) else { return Ok(()) };

            self.apply(store, prefix, &batch)?;
            while let Some(batch) = watcher.try_next() {
                self.apply(store, prefix, &batch)?;
            }
            self.apply(store, prefix, &watcher.progress())?;
        }
    }

    async fn load(&self, store: &ObjectStore, prefix: &str) -> anyhow::Result<Watcher> {
        self.inner.loads.fetch_add(1, Ordering::Relaxed);

        // Read from this member's local state; the watch delivers anything newer.
        let request = RangeRequest { range: keys::range(prefix), serializable: true, ..Default::default() };
        let existing = store.store().range(request).await?;

        let watch_request = WatchRequest { range: keys::range(prefix), start_revision: existing.revision + 1 };
        let watcher = store
            .store()
            .watch(watch_request)
            .await
            .map_err(|error| anyhow::anyhow!("watching {prefix}: {error:?}"))?;

        let mut index = I::default();
        index.set_kinds(&store.kinds().now(), &[]);
        for kv in &existing.kvs {
            if let Some(key) = relative_key(prefix, &kv.key) {
                put(&mut index, store, key, kv)?;
            }
        }

        *self.inner.snapshot.write() = Snapshot { index, revision: existing.revision };
        self.inner.reached.send_replace(existing.revision);
        Ok(watcher)
    }

    /// Loads the outdated objects at the index's revision.
    async fn set_kinds(&self, store: &ObjectStore, prefix: &str) -> anyhow::Result<()> {
        let kinds = store.kinds().now();
        let (outdated, revision) = self.with_revision(|index, revision| (index.outdated(&kinds), revision));
        let mut objects = Vec::new();
        for kind_prefix in &outdated {
            let range = keys::range(&format!("{prefix}{kind_prefix}"));
            let request = RangeRequest { range, revision, serializable: true, ..Default::default() };
            objects.extend(store.store().range(request).await?.kvs);
        }

        let mut snapshot = self.inner.snapshot.write();
        snapshot.index.set_kinds(&kinds, &outdated);
        for kv in &objects {
            if let Some(key) = relative_key(prefix, &kv.key) {
                put(&mut snapshot.index, store, key, kv)?;
            }
        }
        drop(snapshot);

        // Wakes `reload_while`.
        self.inner.reached.send_modify(|_| {});
        Ok(())
    }

    fn apply(&self, store: &ObjectStore, prefix: &str, batch: &WatchBatch) -> Result<(), ObjectsError> {
        let is_newer = batch.revision > *self.inner.reached.borrow();
        if batch.events.is_empty() && !is_newer {
            return Ok(());
        }

        {
            let mut snapshot = self.inner.snapshot.write();
            for event in &batch.events {
                match (relative_key(prefix, &event.kv.key), event.kind) {
                    (Some(key), EventKind::Put) => put(&mut snapshot.index, store, key, &event.kv)?,
                    (Some(key), EventKind::Delete) => snapshot.index.apply(key, None),
                    (None, _) => {}
                }
            }
            snapshot.revision = snapshot.revision.max(batch.revision);
        }

        if is_newer {
            self.inner.reached.send_replace(batch.revision);
        }
        Ok(())
    }
}

fn put<I: Index>(index: &mut I, store: &ObjectStore, key: &str, kv: &KeyValue) -> Result<(), ObjectsError> {
    match store.decrypt(kv) {
        Ok(value) => index.apply(key, Some(&value)),
        Err(error) => {
            if !index.unreadable(key) {
                return Err(error);
            }
        }
    }
    Ok(())
}

fn relative_key<'k>(prefix: &str, key: &'k [u8]) -> Option<&'k str> {
    std::str::from_utf8(key).ok()?.strip_prefix(prefix)
}
