//! An index over some objects of the store, kept by the store's watch, and how to wait until it has come far enough.
//!
//! One task owns the watch. The index may be some milliseconds behind; whoever must not decide on that calls [`Followed::reach`], which
//! reads nothing: it learns how far the store is (wherever the newest write was acknowledged) and has the task take in what lies queued.

use crate::storage::keys;
use crate::storage::objects::{Error as ObjectsError, Objects};
use crate::storage::refusal::store_status;
use skiff_api::kinds::Registry;
use skiff_api::status::Status;
use skiff_store::{EventKind, KeyValue, RangeRequest, Revision, WatchBatch, WatchRequest, Watcher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The pause before the objects are read anew, when the watch could not go on.
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// How long a request waits for the index before it is told to try again.
const REACH_MAX: Duration = Duration::from_secs(10);

/// What is made of the objects.
pub trait Index: Default + Send + Sync + 'static {
    /// Whether objects are taken in by their kind: then those of a kind that is another now are read anew.
    const BY_KIND: bool = false;

    /// The keys below which objects were taken in by another kind than `_kinds` have for them.
    fn outdated(&self, _kinds: &Registry) -> Vec<String> {
        Vec::new()
    }

    /// From now on these are the kinds. What was [`Index::outdated`] is forgotten; it is taken in again.
    fn exchange(&mut self, _kinds: &Arc<Registry>) {}

    /// The key below the prefix, and the object; None when it went away.
    fn take(&mut self, key: &str, object: Option<&[u8]>);

    /// The object at the key does not open: whether the index can go on without it. Otherwise all is read anew until it opens.
    fn unreadable(&mut self, _key: &str) -> bool {
        false
    }
}

/// A shared index; clones are the same one.
pub struct Followed<I> {
    inner: Arc<Inner<I>>,
}

struct Inner<I> {
    kept: RwLock<Kept<I>>,
    /// Everything up to here is taken in.
    reached: watch::Sender<Revision>,
    /// Wakes the task to take in what lies queued.
    nudge: Notify,
    /// How often the objects were read whole.
    loads: AtomicU64,
}

struct Kept<I> {
    index: I,
    /// The index is what the objects were as of this revision.
    revision: Revision,
}

impl<I> Clone for Followed<I> {
    fn clone(&self) -> Self {
        Followed { inner: self.inner.clone() }
    }
}

impl<I: Index> Default for Followed<I> {
    fn default() -> Self {
        let kept = RwLock::new(Kept { index: I::default(), revision: 0 });
        let reached = watch::Sender::new(0);
        Followed { inner: Arc::new(Inner { kept, reached, nudge: Notify::new(), loads: AtomicU64::new(0) }) }
    }
}

impl<I: Index> Followed<I> {
    /// Looks at the index as it is.
    pub fn with<T>(&self, look: impl FnOnce(&I) -> T) -> T {
        self.with_revision(|index, _| look(index))
    }

    /// The same, with the revision as of which the index is.
    pub fn with_revision<T>(&self, look: impl FnOnce(&I, Revision) -> T) -> T {
        let kept = self.inner.kept.read().unwrap_or_else(PoisonError::into_inner);
        look(&kept.index, kept.revision)
    }

    /// Whether the objects have been loaded once.
    pub fn is_synced(&self) -> bool {
        self.inner.loads.load(Ordering::Relaxed) > 0 && *self.inner.reached.borrow() > 0
    }

    /// Tells of each revision that was taken in.
    pub fn reached(&self) -> watch::Receiver<Revision> {
        self.inner.reached.subscribe()
    }

    /// How often the objects were read whole: once, and again where the watch fell behind.
    #[cfg(test)]
    pub fn loads(&self) -> u64 {
        self.inner.loads.load(Ordering::Relaxed)
    }

    /// Returns once the index holds every write that was acknowledged before the call, by whichever server.
    pub async fn reach(&self, store: &Objects) -> Result<(), Status> {
        store.store().barrier().await.map_err(store_status)?;
        self.reach_local(store).await
    }

    /// Returns once the index holds what this member has at the time of the call.
    pub async fn reach_local(&self, store: &Objects) -> Result<(), Status> {
        let wanted = store.revision();
        let mut reached = self.inner.reached.subscribe();
        if *reached.borrow_and_update() >= wanted {
            return Ok(());
        }
        self.inner.nudge.notify_one();
        match tokio::time::timeout(REACH_MAX, reached.wait_for(|r| *r >= wanted)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Status::service_unavailable(
                "an index of this server over the store has not caught up within 10 s; try again, or at another server",
            )),
        }
    }

    /// Follows the objects below `prefix` until the process ends.
    pub async fn follow(self, store: Objects, prefix: String) {
        let mut kinds = store.kinds().follow();
        loop {
            kinds.mark_unchanged();
            let loaded = self.load(&store, &prefix).await;
            if let Err(error) = &loaded {
                tracing::debug!("reading {prefix}: {error:#}; trying again");
            }
            if let Ok(mut watcher) = loaded {
                'following: loop {
                    let batch = tokio::select! {
                        batch = watcher.next() => batch,
                        () = self.inner.nudge.notified() => Ok(WatchBatch::default()),
                        Ok(()) = kinds.changed(), if I::BY_KIND => match self.exchange(&store, &prefix).await {
                            Ok(()) => Ok(WatchBatch::default()),
                            Err(error) => {
                                tracing::debug!("reading objects of other kinds: {error:#}; reading all anew");
                                break 'following;
                            }
                        },
                    };
                    let Ok(batch) = batch else { break 'following };
                    let mut taken = self.take(&store, &prefix, &batch);
                    while let (Ok(()), Some(batch)) = (&taken, watcher.try_next()) {
                        taken = self.take(&store, &prefix, &batch);
                    }
                    let taken = taken.and_then(|()| self.take(&store, &prefix, &watcher.progress()));
                    if let Err(error) = taken {
                        tracing::debug!("following {prefix}: {error}; reading all anew");
                        break 'following;
                    }
                }
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    async fn load(&self, store: &Objects, prefix: &str) -> anyhow::Result<Watcher> {
        self.inner.loads.fetch_add(1, Ordering::Relaxed);
        // From this member's own state: what is newer comes by the watch.
        let request = RangeRequest { range: keys::range(prefix), serializable: true, ..Default::default() };
        let there = store.store().range(request).await?;
        let from = WatchRequest { range: keys::range(prefix), start_revision: there.revision + 1 };
        let watcher =
            store.store().watch(from).await.map_err(|error| anyhow::anyhow!("watching {prefix}: {error:?}"))?;
        let mut fresh = I::default();
        fresh.exchange(&store.kinds().now());
        for kv in &there.kvs {
            if let Some(key) = below(prefix, &kv.key) {
                put(&mut fresh, store, key, kv)?;
            }
        }
        *self.inner.kept.write().unwrap_or_else(PoisonError::into_inner) =
            Kept { index: fresh, revision: there.revision };
        self.inner.reached.send_replace(there.revision);
        Ok(watcher)
    }

    /// Takes in anew what is of another kind now, as it was at the revision that the index has.
    async fn exchange(&self, store: &Objects, prefix: &str) -> anyhow::Result<()> {
        let kinds = store.kinds().now();
        let (outdated, revision) = self.with_revision(|index, revision| (index.outdated(&kinds), revision));
        let mut objects = Vec::new();
        for place in outdated {
            let range = keys::range(&format!("{prefix}{place}"));
            let request = RangeRequest { range, revision, serializable: true, ..Default::default() };
            objects.extend(store.store().range(request).await?.kvs);
        }
        let mut kept = self.inner.kept.write().unwrap_or_else(PoisonError::into_inner);
        kept.index.exchange(&kinds);
        for kv in &objects {
            if let Some(key) = below(prefix, &kv.key) {
                put(&mut kept.index, store, key, kv)?;
            }
        }
        Ok(())
    }

    fn take(&self, store: &Objects, prefix: &str, batch: &WatchBatch) -> Result<(), ObjectsError> {
        let further = batch.revision > *self.inner.reached.borrow();
        if batch.events.is_empty() && !further {
            return Ok(());
        }
        {
            let mut kept = self.inner.kept.write().unwrap_or_else(PoisonError::into_inner);
            for event in &batch.events {
                match (below(prefix, &event.kv.key), event.kind) {
                    (Some(key), EventKind::Put) => put(&mut kept.index, store, key, &event.kv)?,
                    (Some(key), EventKind::Delete) => kept.index.take(key, None),
                    (None, _) => {}
                }
            }
            kept.revision = kept.revision.max(batch.revision);
        }
        if further {
            self.inner.reached.send_replace(batch.revision);
        }
        Ok(())
    }
}

fn put<I: Index>(index: &mut I, store: &Objects, key: &str, kv: &KeyValue) -> Result<(), ObjectsError> {
    match store.opened(kv) {
        Ok(value) => index.take(key, Some(&value)),
        Err(error) => {
            if !index.unreadable(key) {
                return Err(error);
            }
        }
    }
    Ok(())
}

fn below<'k>(prefix: &str, key: &'k [u8]) -> Option<&'k str> {
    std::str::from_utf8(key).ok()?.strip_prefix(prefix)
}
