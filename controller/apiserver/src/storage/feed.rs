//! Ordered stream of all object changes, from which the control plane's in-memory cache of the cluster (the view) is
//! built.
//!
//! It is a single watch over all kinds, so a view is always a consistent prefix of history. A reader that falls behind
//! compaction gets a reset and a full relist.

use crate::storage::encode::Stored;
use crate::storage::keys;
use crate::storage::objects::{Error, ObjectStore, WatchError, Watcher};
use skiff_api::registry::Registry;
use skiff_daemon::tasks;
use skiff_objects::feed::FeedEvent;
use skiff_objects::object::{Key, Resource};
use skiff_store::{EventKind, RangeRequest, Revision, WatchBatch, WatchRequest};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Delay before relisting after an object failed to decrypt.
const RELIST_DELAY: Duration = Duration::from_secs(5);

/// The stream of changes. It does not end while the store runs.
pub struct Feed {
    store: ObjectStore,
    kinds: watch::Receiver<Arc<Registry>>,
    /// The kinds whose objects have all been delivered.
    delivered_kinds: Arc<Registry>,
    /// The revision up to which all changes have been delivered.
    delivered_revision: Revision,
    watcher: Option<Watcher>,
    queue: VecDeque<FeedEvent>,
}

impl Feed {
    /// Streams the objects of all served kinds, including kinds that are added later.
    pub fn new(store: ObjectStore) -> Feed {
        let kinds = store.kinds().subscribe();
        let delivered_kinds = kinds.borrow().clone();
        Feed { store, kinds, delivered_kinds, delivered_revision: 0, watcher: None, queue: VecDeque::new() }
    }

    /// The next event, or `None` once the store has stopped. Cancel safe.
    pub async fn next(&mut self) -> Option<FeedEvent> {
        loop {
            if let Some(event) = self.queue.pop_front() {
                return Some(event);
            }
            let Some(watcher) = &mut self.watcher else {
                self.relist().await?;
                continue;
            };

            let next = tokio::select! {
                next = watcher.next() => next,
                Ok(()) = self.kinds.changed() => {
                    let listed = self.list_new_kinds().await;
                    if listed.is_none() {
                        self.watcher = None;
                    }
                    continue;
                }
            };
            match next {
                Ok(batch) => self.enqueue(batch),
                Err(WatchError::Store(skiff_store::WatchError::Stopped)) => return None,
                Err(WatchError::Store(_)) => self.watcher = None,
                Err(WatchError::Sealed(error)) => {
                    self.watcher = None;
                    pause_on_unreadable(&error).await;
                }
            }
        }
    }

    async fn relist(&mut self) -> Option<()> {
        let kinds = self.kinds.borrow_and_update().clone();
        self.delivered_kinds = kinds.clone();
        // Read from this member's local state; the watch delivers anything newer.
        let request = RangeRequest { range: keys::range(keys::ROOT), serializable: true, ..Default::default() };
        let existing = match self.store.range(request).await {
            Ok(existing) => existing,
            Err(Error::Store(skiff_store::Error::Stopped)) => return None,
            Err(error) => {
                pause_on_unreadable(&error).await;
                return Some(());
            }
        };
        let watch_request = WatchRequest { range: keys::range(keys::ROOT), start_revision: existing.revision + 1 };
        match self.store.watch(watch_request).await {
            Ok(watcher) => self.watcher = Some(watcher),
            Err(WatchError::Store(skiff_store::WatchError::Stopped)) => return None,
            Err(_) => return Some(()),
        }
        tasks::report_success();

        self.queue.push_back(FeedEvent::Reset);
        for kv in &existing.kvs {
            if let Some((resource, key)) = locate(&kinds, &kv.key) {
                self.queue.push_back(FeedEvent::Object { resource, key, json: Some(Stored::of(kv).to_json()) });
            }
        }
        self.queue.extend([FeedEvent::Kinds(kinds.summary()), FeedEvent::Reached(existing.revision)]);
        self.delivered_revision = existing.revision;
        Some(())
    }

    /// Lists the objects of newly added kinds, which were skipped so far, at the revision already delivered. Returns
    /// `None` if that revision can no longer be read.
    async fn list_new_kinds(&mut self) -> Option<()> {
        let kinds = self.kinds.borrow_and_update().clone();
        let mut added: Vec<String> = Vec::new();
        for kind in kinds.served().iter().filter(|kind| kind.is_stored() && kind.stored_as.is_none()) {
            let prefix = keys::prefix(kind);
            if self.delivered_kinds.stored(&kind.group, &kind.plural).is_none() && !added.contains(&prefix) {
                added.push(prefix);
            }
        }

        for prefix in added {
            let request = RangeRequest {
                range: keys::range(&prefix),
                revision: self.delivered_revision,
                serializable: true,
                ..Default::default()
            };
            let existing = self.store.range(request).await.ok()?;
            for kv in &existing.kvs {
                if let Some((resource, key)) = locate(&kinds, &kv.key) {
                    self.queue.push_back(FeedEvent::Object { resource, key, json: Some(Stored::of(kv).to_json()) });
                }
            }
        }

        self.delivered_kinds = kinds.clone();
        self.queue.extend([FeedEvent::Kinds(kinds.summary()), FeedEvent::Reached(self.delivered_revision)]);
        Some(())
    }

    fn enqueue(&mut self, batch: WatchBatch) {
        let kinds = self.kinds.borrow().clone();
        for event in batch.events {
            let Some((resource, key)) = locate(&kinds, &event.kv.key) else { continue };
            let json = (event.kind == EventKind::Put).then(|| Stored::of(&event.kv).to_json());
            self.queue.push_back(FeedEvent::Object { resource, key, json });
        }
        self.queue.push_back(FeedEvent::Reached(batch.revision));
        self.delivered_revision = batch.revision;
    }
}

/// The full JSON of an object at a version that a [`Feed`] delivered. Returns `None` if it has since changed or been
/// deleted, which the feed will deliver.
pub fn full_object(store: &ObjectStore, resource: &Resource, key: &Key, version: Revision) -> Option<Vec<u8>> {
    let store_key = keys::object_of(&resource.group, &resource.plural, &key.namespace, &key.name);
    let read = |revision| {
        let kv = store.pairs([store_key.as_bytes()], revision).ok()?.pop()?;
        (kv.mod_revision == version).then(|| Stored::of(&kv).to_json())
    };
    // An old version is only readable at the current revision, and a just-replaced one only at its own.
    read(0).or_else(|| read(version))
}

/// Pauses while an object is unreadable. Controllers would treat it as absent, and garbage collect or recreate objects.
async fn pause_on_unreadable(error: &Error) {
    tasks::report_error(&format_args!("controllers and scheduler are paused on this server: {error}"));
    tokio::time::sleep(RELIST_DELAY).await;
}

/// The object that a store key refers to. Returns `None` for other keys, such as allocation records.
fn locate(kinds: &Registry, key: &[u8]) -> Option<(Resource, Key)> {
    let rest = std::str::from_utf8(key).ok()?.strip_prefix(keys::ROOT)?;
    let (group, rest) = rest.split_once('/')?;
    let (plural, rest) = rest.split_once('/')?;
    let group = if group == "core" { "" } else { group };
    let kind = kinds.stored(group, plural)?;
    let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
    let resource = Resource { group: group.into(), version: kind.version.clone(), plural: plural.into() };
    Some((resource, Key::new(namespace, name)))
}
