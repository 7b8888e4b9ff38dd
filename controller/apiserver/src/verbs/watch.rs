//! `watch`: the changes of a collection, from a version on, without a gap.
//!
//! The state machine of one watch: first the initial events (when the client gave no version, or asked for them), then what
//! the store's watch delivers. A selector turns changes into appearances: an object that begins to match is ADDED, one
//! that ceases to match is DELETED.

use crate::call::Call;
use crate::custom::{Served, convert};
use crate::state::State;
use crate::storage::encode::Stored;
use crate::storage::forms;
use crate::storage::objects::{WatchError, Watcher};
use crate::storage::read::Fresh;
use crate::storage::refusal::store_status;
use crate::verbs::selection::Selection;
use crate::verbs::versions::{check_options, parse_version, reach};
use skiff_api::Kind;
use skiff_api::status::Status;
use skiff_store::{Event, RangeRequest, Revision, WatchBatch, WatchError as StoreWatchError, WatchRequest};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How often a client that asked for bookmarks gets one.
const BOOKMARK_EVERY: Duration = Duration::from_secs(55);
/// A watch without a time-out ends somewhere between this and twice this, so that clients spread over servers.
const LIFETIME: Duration = Duration::from_secs(30 * 60);

/// How many events a webhook converts at once.
const CONVERTED_MAX: usize = 500;

/// No watch lasts longer, whatever its client asks for.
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

/// What a watch says.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "an error ends the watch; boxing it would only clutter")]
pub enum Notice {
    Change {
        change: Change,
        object: Stored,
    },
    /// Everything up to this revision has been told; `initial_end` closes the initial events.
    Bookmark {
        revision: Revision,
        initial_end: bool,
    },
    /// The watch cannot go on; it ends after this.
    Error(Status),
}

/// A running watch.
pub struct WatchStream {
    pub kind: Arc<Kind>,
    selection: Selection,
    served: Served,
    watcher: Option<Watcher>,
    ready: VecDeque<Notice>,
    /// By whom objects are converted of which only a webhook knows another version.
    converter: Option<Arc<State>>,
    /// How many of those that are ready are converted.
    converted: usize,
    bookmarks: bool,
    next_bookmark: Instant,
    deadline: Instant,
    seen: Revision,
    last_bookmark: Revision,
    failed: bool,
}

pub async fn watch(state: &Arc<State>, call: &Call) -> Result<WatchStream, Status> {
    check_options(call, true)?;
    let timeout = call.query.integer("timeoutSeconds")?.filter(|s| *s > 0);
    let timeout = timeout.map(|s| Duration::from_secs(s.unsigned_abs()).min(TIMEOUT_MAX));
    let selection = Selection::parse(call)?;
    let version = parse_version(call.query.text("resourceVersion"))?;
    let wants_initial = call.query.flag("sendInitialEvents");
    let mut options = Options {
        bookmarks: call.query.flag("allowWatchBookmarks"),
        initial: wants_initial || matches!(version, None | Some(0)) && !call.query.has("sendInitialEvents"),
        initial_bookmark: wants_initial,
        version: version.unwrap_or(0),
        timeout,
    };
    options.initial_bookmark &= options.bookmarks;
    if !options.initial && options.version == 0 {
        // Neither a version nor initial events: the watch starts now.
        let range = selection.range(&call.kind, call.key_namespace());
        let request = RangeRequest { range, limit: 1, keys_only: true, ..Default::default() };
        options.version = state.store.range_sealed(request).await.map_err(store_status)?.revision;
    }
    open(state, &call.kind, call.key_namespace(), selection, options).await
}

/// How a watch begins and ends.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub bookmarks: bool,
    /// Tell what is there before telling what changes.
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
    let mut from = options.version;
    if options.initial {
        reach(state, options.version).await?;
        let fresh = if options.version == 0 && !options.initial_bookmark { Fresh::Linearizable } else { Fresh::Local };
        let request = RangeRequest { range: range.clone(), serializable: fresh == Fresh::Local, ..Default::default() };
        let response = state.store.range(request).await.map_err(store_status)?;
        for kv in response.kvs.iter().filter(|kv| selection.matches(kv)) {
            ready.push_back(Notice::Change { change: Change::Added, object: Stored::of(kv) });
        }
        from = response.revision;
        if options.initial_bookmark {
            ready.push_back(Notice::Bookmark { revision: from, initial_end: true });
        }
    }
    let watcher = state.store.watch(WatchRequest { range, start_revision: from.saturating_add(1) }).await;
    let (watcher, failed) = match watcher {
        Ok(watcher) => (Some(watcher), false),
        Err(error) => {
            ready.push_back(Notice::Error(watch_status(&error, options.version)));
            (None, true)
        }
    };
    let now = Instant::now();
    let lifetime =
        options.timeout.unwrap_or_else(|| LIFETIME + Duration::from_secs(rand::random_range(0..LIFETIME.as_secs())));
    Ok(WatchStream {
        kind: kind.clone(),
        selection,
        served: Served::follow(state.store.kinds(), kind),
        watcher,
        ready,
        converter: kind.rules.conversion().map(|_| state.clone()),
        converted: 0,
        bookmarks: options.bookmarks,
        next_bookmark: now + BOOKMARK_EVERY,
        deadline: now + lifetime,
        seen: from,
        last_bookmark: from,
        failed,
    })
}

fn watch_status(error: &WatchError, asked: Revision) -> Status {
    let error = match error {
        WatchError::Store(error) => error,
        WatchError::Sealed(error) => return Status::internal_error(error),
    };
    match error {
        StoreWatchError::Compacted { oldest, .. } => {
            Status::expired(format!("too old resource version: {asked} ({oldest})"))
        }
        StoreWatchError::Lagged { .. } => {
            Status::expired("The watch fell behind and its queue is full; list again and watch from there.")
        }
        StoreWatchError::Stopped => Status::service_unavailable("the server is stopping; watch again at another one"),
    }
}

impl WatchStream {
    /// The next thing to tell, its object in the version of the watch's kind; None when the watch is over. Cancel safe.
    pub async fn next(&mut self) -> Option<Notice> {
        loop {
            while let Some(state) = self.converter.clone().filter(|_| self.converted == 0 && !self.ready.is_empty()) {
                self.convert(&state).await;
            }
            self.converted = self.converted.saturating_sub(1);
            match self.ready.pop_front() {
                Some(Notice::Change { change, object }) => {
                    return Some(Notice::Change { change, object: forms::as_kind(object, &self.kind) });
                }
                Some(notice) => return Some(notice),
                None => {}
            }
            if self.failed {
                return None;
            }
            let watcher = self.watcher.as_mut()?;
            let wake = if self.bookmarks { self.deadline.min(self.next_bookmark) } else { self.deadline };
            let next = tokio::select! {
                biased;
                // What comes from now on may be in another form: its client watches again.
                is_gone = self.served.ended() => {
                    if !is_gone {
                        return self.end();
                    }
                    self.take_last();
                    continue;
                }
                next = tokio::time::timeout_at(wake, watcher.next()) => next,
            };
            match next {
                Ok(Ok(batch)) => self.take(&batch),
                Ok(Err(error)) => {
                    self.failed = true;
                    self.ready.push_back(Notice::Error(watch_status(&error, self.seen)));
                }
                Err(_) if Instant::now() >= self.deadline => return self.end(),
                Err(_) => {
                    self.next_bookmark = Instant::now() + BOOKMARK_EVERY;
                    self.last_bookmark = self.seen;
                    return Some(Notice::Bookmark { revision: self.seen, initial_end: false });
                }
            }
        }
    }

    fn take(&mut self, batch: &WatchBatch) {
        self.seen = self.seen.max(batch.revision);
        for event in &batch.events {
            match (self.notice(event), &event.prev) {
                // Whether the object matched before and matches now shows only after conversion: see `select_converted`.
                (Some(Notice::Change { change: Change::Modified, object }), Some(prev))
                    if self.selection.is_of_converted() =>
                {
                    let before = Stored::at(prev, object.revision);
                    self.ready.push_back(Notice::Change { change: Change::Deleted, object: before });
                    self.ready.push_back(Notice::Change { change: Change::Added, object });
                }
                (notice, _) => self.ready.extend(notice),
            }
        }
    }

    /// Ends with what happened until the kind went, its last deletions: its client cannot ask for them again.
    fn take_last(&mut self) {
        let Some(mut watcher) = self.watcher.take() else { return };
        while let Ok(Some(batch)) = watcher.try_next() {
            self.take(&batch);
        }
    }

    /// The last word of a watch that ends in order: where to go on, for who wants to hear that.
    fn end(&mut self) -> Option<Notice> {
        self.watcher = None;
        let is_news = self.bookmarks && self.seen > self.last_bookmark;
        self.last_bookmark = self.seen;
        is_news.then_some(Notice::Bookmark { revision: self.seen, initial_end: false })
    }

    /// Whether something can be told without waiting.
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty() && (self.converter.is_none() || self.converted > 0)
    }

    /// Has the first of those that are ready converted; where that fails, the watch ends with the reason.
    async fn convert(&mut self, state: &State) {
        let splits_pair = matches!(self.ready.get(CONVERTED_MAX), Some(Notice::Change { change: Change::Added, .. }));
        let first = self.ready.iter().take(CONVERTED_MAX + usize::from(splits_pair));
        let objects = first.clone().filter_map(|notice| match notice {
            Notice::Change { object, .. } => Some(object.clone()),
            _ => None,
        });
        let (count, objects) = (first.count(), objects.collect());
        // Until here is an answer nothing has changed, so that it can be begun again.
        match convert::to_kind(&state.converter, &self.kind, objects).await {
            Ok(objects) => {
                let changes = self.ready.iter_mut().filter_map(|notice| match notice {
                    Notice::Change { object, .. } => Some(object),
                    _ => None,
                });
                changes.zip(objects).for_each(|(old, new)| *old = new);
                self.converted = count;
                if self.selection.is_of_converted() {
                    self.select_converted();
                }
            }
            Err(status) => {
                self.ready = [Notice::Error(status)].into();
                self.converted = 1;
                self.failed = true;
            }
        }
    }

    /// Applies the field selector to the converted events. An update was queued as a deletion and an addition: if both match, they become one again.
    fn select_converted(&mut self) {
        let mut selected: Vec<Notice> = Vec::new();
        for notice in self.ready.drain(..self.converted) {
            match (notice, selected.last_mut()) {
                (Notice::Change { object, .. }, _) if !self.selection.has_fields(&object) => {}
                (
                    Notice::Change { change: Change::Added, object },
                    Some(Notice::Change { change: change @ Change::Deleted, object: before }),
                ) if before.revision == object.revision => (*change, *before) = (Change::Modified, object),
                (notice, _) => selected.push(notice),
            }
        }
        self.converted = selected.len();
        selected.into_iter().rev().for_each(|notice| self.ready.push_front(notice));
    }

    fn notice(&self, event: &Arc<Event>) -> Option<Notice> {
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
        Some(Notice::Change { change, object })
    }
}
