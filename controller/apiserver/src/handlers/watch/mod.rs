//! The `watch` verb: a gapless stream of a collection's changes from a resourceVersion.
//!
//! A watch first sends the initial events (if the client gave no version, or requested them), then the store's events.
//! With a selector, an object that starts to match is ADDED and one that stops matching is DELETED.

mod backlog;
pub mod events;

use super::selection::Selection;
use super::versions::{check_options, parse_version, wait_for_revision};
use crate::components::call::Call;
use crate::components::custom::{KindMonitor, convert};
use crate::context::node_leases::{self, RENEW_INTERVAL};
use crate::handlers::state::State;
use crate::protocol::memory_budget::{Account, Reservation};
use crate::storage::encode::Stored;
use crate::storage::errors::store_status;
use crate::storage::forms;
use crate::storage::objects::{WatchError, Watcher};
use crate::storage::read::Consistency;
use skiff_api::Kind;
use skiff_api::status::Status;
use skiff_store::{
    Event, KeyRange, RangeRequest, Revision, Store, WatchBatch, WatchError as StoreWatchError, WatchRequest,
};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Interval between bookmarks.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(55);
/// A watch without a timeout ends after one to two times this duration, which spreads clients across servers.
const LIFETIME: Duration = Duration::from_secs(30 * 60);

/// How many events a webhook converts at once.
const CONVERSION_BATCH_MAX: usize = 500;

/// Upper limit for a client's timeout.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Added,
    Modified,
    Deleted,
}

impl Change {
    pub fn name(self) -> &'static str {
        match self {
            Change::Added => "ADDED",
            Change::Modified => "MODIFIED",
            Change::Deleted => "DELETED",
        }
    }
}

/// A watch event.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "an error ends the watch; boxing it would only clutter")]
pub enum WatchEvent {
    Change {
        change: Change,
        object: Stored,
    },
    /// All events up to this revision have been sent. `initial_end` marks the end of the initial events.
    Bookmark {
        revision: Revision,
        initial_end: bool,
    },
    /// A terminal error.
    Error(Status),
}

/// A running watch.
pub struct WatchStream {
    pub kind: Arc<Kind>,
    selection: Selection,
    kind_monitor: KindMonitor,
    watcher: Option<Watcher>,
    ready: VecDeque<WatchEvent>,
    /// The state for webhook conversion, if the kind needs it.
    converter: Option<Arc<State>>,
    /// The number of queued events that are already converted.
    converted: usize,
    allows_bookmarks: bool,
    next_bookmark: Instant,
    deadline: Instant,
    last_seen: Revision,
    last_bookmark: Revision,
    has_failed: bool,
    renewals: Option<Renewals>,
    store: Store,
    /// `None` for the in-process client.
    account: Option<Account>,
    /// Covers queued events until all of them are sent.
    backlog: Vec<Reservation>,
}

/// The source of the events that a watch of node Leases reports without a write.
struct Renewals {
    state: Arc<State>,
    range: KeyRange,
    due: Instant,
}

pub async fn watch(state: &Arc<State>, call: &Call) -> Result<WatchStream, Status> {
    check_options(call, true)?;
    let timeout = call.query.integer("timeoutSeconds")?.filter(|seconds| *seconds > 0);
    let timeout = timeout.map(|seconds| Duration::from_secs(seconds.unsigned_abs()).min(TIMEOUT_MAX));
    let selection = Selection::parse(call)?;
    let version = parse_version(call.query.text("resourceVersion"))?;
    let wants_initial = call.query.flag("sendInitialEvents");

    let bookmarks = call.query.flag("allowWatchBookmarks");
    let mut options = Options {
        bookmarks,
        initial: wants_initial || matches!(version, None | Some(0)) && !call.query.has("sendInitialEvents"),
        initial_bookmark: wants_initial && bookmarks,
        version: version.unwrap_or(0),
        timeout,
    };

    if !options.initial && options.version == 0 {
        // Neither a version nor initial events: the watch starts now.
        let range = selection.range(&call.kind, call.key_namespace());
        let request = RangeRequest { range, limit: 1, keys_only: true, ..Default::default() };
        options.version = state.store.range_sealed(request).await.map_err(store_status)?.revision;
    }

    open(state, &call.kind, call.key_namespace(), selection, options).await
}

/// Start and stop conditions of a watch.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub bookmarks: bool,
    /// Send the existing objects before any changes.
    pub initial: bool,
    /// Close the initial events with a marked bookmark.
    pub initial_bookmark: bool,
    /// Changes after this revision; with `initial`, the state at least as new as this.
    pub version: Revision,
    pub timeout: Option<Duration>,
}

/// Starts a watch.
pub async fn open(
    state: &Arc<State>,
    kind: &Arc<Kind>,
    namespace: &str,
    selection: Selection,
    options: Options,
) -> Result<WatchStream, Status> {
    let range = selection.range(kind, namespace);
    let mut ready = VecDeque::new();
    let mut last_revision = options.version;
    if options.initial {
        wait_for_revision(state, options.version).await?;
        let consistency = if options.version == 0 && !options.initial_bookmark {
            Consistency::Linearizable
        } else {
            Consistency::Local
        };
        let request = RangeRequest {
            range: range.clone(),
            serializable: consistency == Consistency::Local,
            ..Default::default()
        };
        let response = state.store.range(request).await.map_err(store_status)?;
        for kv in response.kvs.iter().filter(|kv| selection.matches(kv)) {
            ready.push_back(WatchEvent::Change { change: Change::Added, object: Stored::of(kv) });
        }
        last_revision = response.revision;
        if options.initial_bookmark {
            ready.push_back(WatchEvent::Bookmark { revision: last_revision, initial_end: true });
        }
    }

    let renewals = node_leases::applies(state, kind, namespace).then(|| Renewals {
        state: state.clone(),
        range: range.clone(),
        due: Instant::now() + RENEW_INTERVAL,
    });
    let watcher = state.store.watch(WatchRequest { range, start_revision: last_revision.saturating_add(1) }).await;
    let (watcher, has_failed) = match watcher {
        Ok(watcher) => (Some(watcher), false),
        Err(error) => {
            ready.push_back(WatchEvent::Error(watch_status(&error, options.version)));
            (None, true)
        }
    };

    let now = Instant::now();
    let lifetime =
        options.timeout.unwrap_or_else(|| LIFETIME + Duration::from_secs(rand::random_range(0..LIFETIME.as_secs())));
    Ok(WatchStream {
        kind: kind.clone(),
        selection,
        kind_monitor: KindMonitor::follow(state.store.kinds(), kind),
        watcher,
        ready,
        converter: kind.rules.conversion().map(|_| state.clone()),
        converted: 0,
        allows_bookmarks: options.bookmarks,
        next_bookmark: now + BOOKMARK_INTERVAL,
        deadline: now + lifetime,
        last_seen: last_revision,
        last_bookmark: last_revision,
        has_failed,
        renewals,
        store: state.store.store().clone(),
        account: None,
        backlog: Vec::new(),
    })
}

fn watch_status(error: &WatchError, requested: Revision) -> Status {
    let error = match error {
        WatchError::Store(error) => error,
        WatchError::Sealed(error) => return Status::internal_error(error),
    };
    match error {
        StoreWatchError::Compacted { oldest, .. } => {
            Status::expired(format!("too old resource version: {requested} ({oldest})"))
        }
        StoreWatchError::Lagged { .. } => {
            Status::expired("The watch fell behind and its queue is full; list again and watch from there.")
        }
        StoreWatchError::Stopped => Status::service_unavailable("the server is stopping; watch again at another one"),
    }
}

impl WatchStream {
    /// The next event, with its object in the watched version. Returns `None` when the watch has ended. Cancel safe.
    pub async fn next(&mut self) -> Option<WatchEvent> {
        loop {
            while let Some(state) = self.converter.clone().filter(|_| self.converted == 0 && !self.ready.is_empty()) {
                self.convert(&state).await;
            }

            self.converted = self.converted.saturating_sub(1);
            match self.ready.pop_front() {
                Some(WatchEvent::Change { change, mut object }) => {
                    if let Some(renewals) = &self.renewals {
                        object = node_leases::current(&renewals.state, object);
                    }
                    return Some(WatchEvent::Change { change, object: forms::as_kind(object, &self.kind) });
                }
                Some(watch_event) => return Some(watch_event),
                None => {}
            }
            self.release_sent_backlog();
            if self.has_failed {
                return None;
            }

            // Checked first, because the timeout below never elapses while other Leases keep changing.
            let due = self.renewals.as_ref().map(|renewals| renewals.due).filter(|_| self.watcher.is_some());
            if due.is_some_and(|due| due <= Instant::now()) {
                self.queue_renewals().await;
                continue;
            }

            let watcher = self.watcher.as_mut()?;
            let wake_at = if self.allows_bookmarks { self.deadline.min(self.next_bookmark) } else { self.deadline };
            let next = tokio::select! {
                biased;
                // The CRD changed, so the client must restart the watch.
                is_gone = self.kind_monitor.ended() => {
                    if !is_gone {
                        return self.end();
                    }
                    self.drain_final_events();
                    continue;
                }
                () = tokio::time::sleep_until(due.unwrap_or(wake_at)), if due.is_some() => continue,
                next = tokio::time::timeout_at(wake_at, watcher.next()) => next,
            };
            match next {
                Ok(next) => self.receive(next),
                Err(_) if Instant::now() >= self.deadline => return self.end(),
                Err(_) => {
                    self.next_bookmark = Instant::now() + BOOKMARK_INTERVAL;
                    self.last_bookmark = self.last_seen;
                    return Some(WatchEvent::Bookmark { revision: self.last_seen, initial_end: false });
                }
            }
        }
    }

    /// Queues an event for each Lease whose node sent a heartbeat since the last call. The events carry the watch's
    /// current revision, from which a client can resume.
    async fn queue_renewals(&mut self) {
        let Some(Renewals { state, range, due }) = &mut self.renewals else { return };
        let request = RangeRequest { range: range.clone(), serializable: true, ..Default::default() };
        let leases = state.store.range(request).await.map(|response| response.kvs).unwrap_or_default();
        *due = Instant::now() + RENEW_INTERVAL;
        for kv in leases.iter().filter(|kv| kv.mod_revision <= self.last_seen && self.selection.matches(kv)) {
            let renewed = node_leases::renewed(state, &Stored::at(kv, self.last_seen), RENEW_INTERVAL);
            self.ready.extend(renewed.map(|object| WatchEvent::Change { change: Change::Modified, object }));
        }
    }

    fn receive(&mut self, next: Result<WatchBatch, WatchError>) {
        match next {
            Ok(batch) => self.queue_batch(&batch),
            Err(error) => {
                self.has_failed = true;
                self.ready.push_back(WatchEvent::Error(watch_status(&error, self.last_seen)));
            }
        }
    }

    fn queue_batch(&mut self, batch: &WatchBatch) {
        self.last_seen = self.last_seen.max(batch.revision);
        for event in &batch.events {
            match (self.watch_event(event), &event.prev) {
                // Whether the object matched before and matches now shows only after conversion: see
                // `select_converted`.
                (Some(WatchEvent::Change { change: Change::Modified, object }), Some(prev))
                    if self.selection.needs_conversion() =>
                {
                    let before = Stored::at(prev, object.revision);
                    self.ready.push_back(WatchEvent::Change { change: Change::Deleted, object: before });
                    self.ready.push_back(WatchEvent::Change { change: Change::Added, object });
                }
                (watch_event, _) => self.ready.extend(watch_event),
            }
        }
    }

    /// Queues the final deletions of a removed kind, which the client could not watch again.
    fn drain_final_events(&mut self) {
        let Some(mut watcher) = self.watcher.take() else { return };
        while let Ok(Some(batch)) = watcher.try_next() {
            self.queue_batch(&batch);
        }
    }

    /// Ends the watch, with a final bookmark if the client wants one.
    fn end(&mut self) -> Option<WatchEvent> {
        self.watcher = None;
        let needs_bookmark = self.allows_bookmarks && self.last_seen > self.last_bookmark;
        self.last_bookmark = self.last_seen;
        needs_bookmark.then_some(WatchEvent::Bookmark { revision: self.last_seen, initial_end: false })
    }

    /// Whether an event is available without waiting.
    pub fn has_ready(&mut self) -> bool {
        self.release_sent_backlog();

        // A watch that fell behind sends several of the store's batches in one write.
        while self.ready.is_empty()
            && let Some(next) =
                self.watcher.as_mut().filter(|_| !self.has_failed).and_then(|watcher| watcher.try_next().transpose())
        {
            self.receive(next);
        }
        !self.ready.is_empty() && (self.converter.is_none() || self.converted > 0)
    }

    /// Converts the next batch of queued events. A failure ends the watch with an error.
    async fn convert(&mut self, state: &State) {
        let splits_pair =
            matches!(self.ready.get(CONVERSION_BATCH_MAX), Some(WatchEvent::Change { change: Change::Added, .. }));
        let batch = self.ready.iter().take(CONVERSION_BATCH_MAX + usize::from(splits_pair));
        let objects = batch.clone().filter_map(|watch_event| match watch_event {
            WatchEvent::Change { object, .. } => Some(object.clone()),
            _ => None,
        });
        let count = batch.count();
        let objects = objects.collect();

        // Nothing is modified before the webhook responds, which keeps this cancel safe.
        match convert::to_kind(&state.converter, &self.kind, objects).await {
            Ok(objects) => {
                let changes = self.ready.iter_mut().filter_map(|watch_event| match watch_event {
                    WatchEvent::Change { object, .. } => Some(object),
                    _ => None,
                });
                for (old, new) in changes.zip(objects) {
                    *old = new;
                }
                self.converted = count;
                if self.selection.needs_conversion() {
                    self.select_converted();
                }
            }
            Err(status) => {
                self.ready = [WatchEvent::Error(status)].into();
                self.converted = 1;
                self.has_failed = true;
            }
        }
    }

    /// Applies the field selector to the converted events. An update was queued as a deletion and an addition: if both
    /// match, they become one again.
    fn select_converted(&mut self) {
        let mut selected: Vec<WatchEvent> = Vec::new();
        for watch_event in self.ready.drain(..self.converted) {
            match (watch_event, selected.last_mut()) {
                (WatchEvent::Change { object, .. }, _) if !self.selection.has_fields(&object) => {}
                (
                    WatchEvent::Change { change: Change::Added, object },
                    Some(WatchEvent::Change { change: change @ Change::Deleted, object: before }),
                ) if before.revision == object.revision => (*change, *before) = (Change::Modified, object),
                (watch_event, _) => selected.push(watch_event),
            }
        }

        self.converted = selected.len();
        for watch_event in selected.into_iter().rev() {
            self.ready.push_front(watch_event);
        }
    }

    fn watch_event(&self, event: &Arc<Event>) -> Option<WatchEvent> {
        let revision = event.kv.mod_revision;
        let change = match self.selection.matches_event(event) {
            (false, false) => return None,
            (false, true) => Change::Added,
            (true, true) => Change::Modified,
            (true, false) => Change::Deleted,
        };

        let object = match change {
            Change::Deleted => Stored::at(event.prev.as_ref()?, revision),
            _ => Stored::of(&event.kv),
        };

        Some(WatchEvent::Change { change, object })
    }
}
