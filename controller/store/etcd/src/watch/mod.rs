//! etcd's Watch service: many watches multiplexed on one stream, served by one task.
//!
//! ```text
//!   client --create, cancel, progress--> [session] <--event batches-- [the store's hub]
//!                                            |  one response per watch, events encoded once for all
//!   client <--------- body chunks -------- [writer]
//! ```
//!
//! Watches of the same range form a group. A group that starts in the past, or has lagged, replays history in chunks
//! until it joins the stream's feed. No event is lost, duplicated or reordered; otherwise the watch is cancelled with
//! the compaction revision. A stream-wide progress response is sent only after every event up to its revision.

mod encode;
#[cfg(test)]
mod tests;
mod writer;

use crate::api::EtcdApi;
use crate::error;
use encode::{EventFilter, Events};
use hyper::body::Incoming;
use prost::Message as _;
use skiff_proto::etcd::etcdserverpb as pb;
use skiff_store::*;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Status, Streaming};
use writer::StreamWriter;

/// Limits on the events and bytes batched into one response.
const EVENTS_PER_RESPONSE: usize = 1000;
const BYTES_PER_RESPONSE: usize = 1 << 20;
/// The watch id of stream-wide responses.
const STREAM_WATCH_ID: i64 = -1;
/// A stream that requires a leader fails after this long without one.
const LEADER_MISSING_MAX: Duration = Duration::from_secs(3);

/// The path of the service's only call.
pub const PATH: &str = "/etcdserverpb.Watch/Watch";

/// Serves a Watch call. Hand-written, because tonic would encode every response separately.
pub fn serve(
    api: EtcdApi,
    request: http::Request<Incoming>,
    request_bytes_max: usize,
) -> http::Response<tonic::body::Body> {
    let needs_leader = request.headers().get("hasleader").is_some_and(|value| value == "true");
    if needs_leader && api.store.leadership().borrow().leader.is_none() {
        return error::no_leader().into_http();
    }

    let (writer, body) = writer::channel();
    let decoder = tonic_prost::ProstDecoder::<pb::WatchRequest>::default();
    let requests = Streaming::new_request(decoder, request.into_body(), None, Some(request_bytes_max));
    let session = Session {
        api,
        writer,
        feed: None,
        registered: HashMap::new(),
        live: HashMap::new(),
        catching_up: VecDeque::new(),
        progress_due: BTreeSet::new(),
        progress_requests: Vec::new(),
        next_id: 0,
    };
    tokio::spawn(session.run(requests, needs_leader));

    let mut response = http::Response::new(tonic::body::Body::new(body));
    let grpc = http::HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(http::header::CONTENT_TYPE, grpc);
    response
}

/// One stream.
struct Session {
    api: EtcdApi,
    writer: StreamWriter,
    /// Created with the first watch, and recreated after lagging.
    feed: Option<Feed>,
    registered: HashMap<i64, WatchEntry>,
    /// Groups that receive events from the feed.
    live: HashMap<RangeToken, Group>,
    /// Groups that are still replaying history.
    catching_up: VecDeque<Group>,
    /// Progress notification deadlines, with their watch ids.
    progress_due: BTreeSet<(Instant, i64)>,
    /// Revisions of pending progress requests, which complete when all watches reach them.
    progress_requests: Vec<Revision>,
    next_id: i64,
}

/// Bookkeeping for one watch.
struct WatchEntry {
    /// None while it catches up.
    token: Option<RangeToken>,
    progress_due: Option<Instant>,
}

/// The watches of one range.
struct Group {
    range: KeyRange,
    /// The first revision that was not passed on to it.
    next: Revision,
    watches: Vec<Watch>,
}

struct Watch {
    id: i64,
    filter: EventFilter,
    fragment: bool,
}

/// The client has disconnected.
struct Disconnected;

impl Session {
    async fn run(mut self, requests: Streaming<pb::WatchRequest>, needs_leader: bool) {
        let leader_loss = leader_lost(self.api.store.clone(), needs_leader);
        // Reports the loss of the leader. A disconnected client needs no error.
        if let Ok(()) = self.serve(requests, leader_loss).await {
            self.writer.fail(error::no_leader()).await;
        }
    }

    /// Serves until the leader is lost.
    async fn serve(
        &mut self,
        mut requests: Streaming<pb::WatchRequest>,
        leader_loss: impl Future<Output = ()>,
    ) -> Result<(), Disconnected> {
        tokio::pin!(leader_loss);
        let client = self.writer.client();

        loop {
            let due = self.progress_due.first().map(|(deadline, _)| *deadline);
            tokio::select! {
                request = requests.message() => match request {
                    Ok(Some(request)) => self.request(request).await?,
                    _ => {
                        let _ = self.writer.flush().await;
                        return Err(Disconnected);
                    }
                },
                batch = feed_batch(self.feed.as_mut()) => self.handle_batches(batch).await?,
                () = std::future::ready(()), if !self.catching_up.is_empty() => self.catch_up().await?,
                () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => self.send_progress().await?,
                () = client.closed() => return Err(Disconnected),
                () = &mut leader_loss => return Ok(()),
            }

            self.handle_progress_requests().await?;
            self.flush().await?;
        }
    }

    async fn request(&mut self, request: pb::WatchRequest) -> Result<(), Disconnected> {
        use pb::watch_request::RequestUnion;
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create),
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.progress_requests.push(self.api.store.revision()),
            None => {}
        }
        self.flush_if_full().await
    }

    fn send(&mut self, response: &pb::WatchResponse) {
        self.writer.message(&[&response.encode_to_vec()]);
    }

    async fn flush_if_full(&mut self) -> Result<(), Disconnected> {
        if self.writer.flush_if_full().await { Ok(()) } else { Err(Disconnected) }
    }

    async fn flush(&mut self) -> Result<(), Disconnected> {
        if self.writer.flush().await { Ok(()) } else { Err(Disconnected) }
    }

    fn reject(&mut self, reason: String) {
        let header = self.api.header();
        self.send(&pb::WatchResponse {
            header,
            watch_id: STREAM_WATCH_ID,
            created: true,
            canceled: true,
            cancel_reason: reason,
            ..Default::default()
        });
    }

    /// Creates a watch.
    fn create(&mut self, create: pb::WatchCreateRequest) {
        let id = match create.watch_id {
            0 => {
                while self.registered.contains_key(&self.next_id) {
                    self.next_id += 1;
                }
                self.next_id += 1;
                self.next_id - 1
            }
            id if self.registered.contains_key(&id) => {
                return self.reject(format!("etcdserver: mvcc: duplicate watch ID {id} provided on the WatchStream"));
            }
            id => id,
        };

        // An empty key with an end means from the first key on.
        let start = if create.key.is_empty() { bytes::Bytes::from_static(&[0]) } else { create.key };
        let range = KeyRange { start, end: create.range_end };
        if !range.is_single() && range.end[..] != [0] && range.end <= range.start {
            return self.reject("etcdserver: mvcc: watcher range is empty".into());
        }

        let revision = self.api.store.revision();
        let from = match create.start_revision {
            revision if revision > 0 => revision as Revision,
            _ => revision + 1,
        };
        let header = self.api.header_at(revision);
        self.send(&pb::WatchResponse { header, watch_id: id, created: true, ..Default::default() });

        use pb::watch_create_request::FilterType;
        let filters_out = |filter: FilterType| create.filters.contains(&(filter as i32));
        let filter = EventFilter {
            puts: !filters_out(FilterType::Noput),
            deletes: !filters_out(FilterType::Nodelete),
            prev_kv: create.prev_kv,
            from,
        };

        let due = create.progress_notify.then(|| Instant::now() + self.api.settings.progress_every);
        self.progress_due.extend(due.map(|deadline| (deadline, id)));
        self.registered.insert(id, WatchEntry { token: None, progress_due: due });
        let watch = Watch { id, filter, fragment: create.fragment };
        self.catching_up.push_back(Group { range, next: from, watches: vec![watch] });
    }

    fn cancel(&mut self, id: i64) {
        let Some(registered) = self.registered.remove(&id) else { return };
        self.unschedule_progress(registered.progress_due, id);

        match registered.token {
            Some(token) => {
                if let Some(group) = self.live.get_mut(&token) {
                    group.watches.retain(|watch| watch.id != id);
                    if group.watches.is_empty()
                        && let (Some(feed), Some(group)) = (&self.feed, self.live.remove(&token))
                    {
                        feed.leave(&group.range);
                    }
                }
            }
            None => {
                for group in self.catching_up.iter_mut() {
                    group.watches.retain(|watch| watch.id != id);
                }
                self.catching_up.retain(|group| !group.watches.is_empty());
            }
        }

        let header = self.api.header();
        self.send(&pb::WatchResponse { header, watch_id: id, canceled: true, ..Default::default() });
    }

    fn unschedule_progress(&mut self, due: Option<Instant>, id: i64) {
        if let Some(deadline) = due {
            self.progress_due.remove(&(deadline, id));
        }
    }

    /// Cancels watches because of a store error.
    async fn cancel_watches(
        &mut self,
        watches: Vec<Watch>,
        oldest: Revision,
        status: &Status,
    ) -> Result<(), Disconnected> {
        for watch in watches {
            if let Some(registered) = self.registered.remove(&watch.id) {
                self.unschedule_progress(registered.progress_due, watch.id);
            }
            let header = self.api.header();
            self.send(&pb::WatchResponse {
                header,
                watch_id: watch.id,
                canceled: true,
                compact_revision: oldest as i64,
                cancel_reason: status.message().to_owned(),
                ..Default::default()
            });
            self.flush_if_full().await?;
        }
        Ok(())
    }

    /// Processes a feed batch and any others that are ready.
    async fn handle_batches(&mut self, first: Result<FeedBatch, WatchError>) -> Result<(), Disconnected> {
        let first = match first {
            Ok(feed_batch) => feed_batch,
            Err(WatchError::Lagged { delivered }) => {
                self.handle_lag(delivered);
                return Ok(());
            }
            Err(_) => return self.cancel_all().await,
        };

        let mut next = Some(first);
        while let Some(feed_batch) = next {
            let mut batches: Vec<(RangeToken, Vec<Arc<PublishedEvents>>)> = Vec::new();
            let mut positions: HashMap<RangeToken, usize> = HashMap::new();
            let mut events = 0;
            let mut bytes = 0;
            next = Some(feed_batch);
            while let Some(feed_batch) = next {
                for (token, published) in feed_batch {
                    events += published.events.len();
                    bytes += published.events.iter().map(|event| event.kv.value.len()).sum::<usize>();
                    let position = *positions.entry(token).or_insert_with(|| {
                        batches.push((token, Vec::new()));
                        batches.len() - 1
                    });
                    batches[position].1.push(published);
                }

                let is_full = events >= EVENTS_PER_RESPONSE || bytes >= BYTES_PER_RESPONSE;
                if is_full {
                    next = None;
                    break;
                }
                next = self.feed.as_mut().and_then(Feed::try_next);
            }

            for (token, batches) in batches {
                // The group may have been cancelled meanwhile.
                if let Some(mut group) = self.live.remove(&token) {
                    let sent = self.send_events(&mut group, &batches).await;
                    self.live.insert(token, group);
                    sent?;
                }
            }

            if next.is_none() {
                next = self.feed.as_mut().and_then(Feed::try_next);
            }
        }
        Ok(())
    }

    /// Sends events of a group's range to its watches, one response each.
    async fn send_events(&mut self, group: &mut Group, batches: &[Arc<PublishedEvents>]) -> Result<(), Disconnected> {
        let Some(revision) = batches.last().map(|published| published.revision) else { return Ok(()) };

        let head = self.api.header_at(revision).map(|header| encode::header(&header)).unwrap_or_default();
        let bytes_max = self.api.settings.request_bytes_max;
        let mut events = Events::new(batches);
        let mut id_buffer = [0; 16];

        for watch in &group.watches {
            let encoded = events.of(watch.filter);
            if encoded.is_empty() {
                continue;
            }
            if watch.fragment && encoded.len() > bytes_max {
                let parts = events.parts_of(watch.filter, bytes_max);
                for (i, part) in parts.iter().enumerate() {
                    let id = encode::watch_id(watch.id, i + 1 < parts.len(), &mut id_buffer);
                    self.writer.message(&[&head, id, part]);
                    self.flush_if_full().await?;
                }
                continue;
            }
            self.writer.message(&[&head, encode::watch_id(watch.id, false, &mut id_buffer), encoded]);
            self.flush_if_full().await?;
        }

        group.next = group.next.max(revision + 1);
        Ok(())
    }

    /// Replays one chunk of history for the first lagging group, and moves it to the feed once it has caught up.
    async fn catch_up(&mut self) -> Result<(), Disconnected> {
        let Some(mut group) = self.catching_up.pop_front() else { return Ok(()) };
        let replay = match self.feed_for(&group) {
            Ok(replay) => replay,
            // The hub dropped the feed; the lag error follows its remaining batches.
            Err(WatchError::Lagged { .. }) => {
                self.catching_up.push_back(group);
                return self.drain_lagged_feed().await;
            }
            Err(WatchError::Compacted { oldest, .. }) => {
                return self.cancel_watches(group.watches, oldest, &error::compacted()).await;
            }
            Err(WatchError::Stopped) => return self.cancel_watches(group.watches, 0, &error::stopped()).await,
        };

        if !replay.events.is_empty() {
            let published = PublishedEvents { revision: replay.next - 1, events: replay.events, ..Default::default() };
            self.send_events(&mut group, &[Arc::new(published)]).await?;
        }
        group.next = replay.next;

        let Some(token) = replay.joined else {
            self.catching_up.push_back(group);
            return Ok(());
        };
        for watch in &mut group.watches {
            // The feed may still hold events that were just replayed.
            watch.filter.from = watch.filter.from.max(replay.next);
            if let Some(registered) = self.registered.get_mut(&watch.id) {
                registered.token = Some(token);
            }
        }

        match self.live.get_mut(&token) {
            Some(live) => live.watches.append(&mut group.watches),
            None => {
                self.live.insert(token, group);
            }
        }
        Ok(())
    }

    fn feed_for(&mut self, group: &Group) -> Result<CatchUp, WatchError> {
        let feed = match &mut self.feed {
            Some(feed) => feed,
            slot => slot.insert(self.api.store.feed()?),
        };
        self.api.store.catch_up(feed, &group.range, group.next, EVENTS_PER_RESPONSE)
    }

    /// Drains the feed until it reports the lag.
    async fn drain_lagged_feed(&mut self) -> Result<(), Disconnected> {
        let batch = feed_batch(self.feed.as_mut()).await;
        self.handle_batches(batch).await
    }

    /// Handles a lagged feed: events up to `delivered` were sent, and the rest must be replayed from history.
    fn handle_lag(&mut self, delivered: Revision) {
        self.feed = None;
        for (_, mut group) in self.live.drain() {
            group.next = group.next.max(delivered + 1);
            for watch in &group.watches {
                if let Some(registered) = self.registered.get_mut(&watch.id) {
                    registered.token = None;
                }
            }
            self.catching_up.push_back(group);
        }
    }

    /// Cancels all watches after the store has stopped.
    async fn cancel_all(&mut self) -> Result<(), Disconnected> {
        self.feed = None;
        let groups: Vec<_> = self.live.drain().map(|(_, group)| group).chain(self.catching_up.drain(..)).collect();
        for group in groups {
            self.cancel_watches(group.watches, 0, &error::stopped()).await?;
        }
        Ok(())
    }

    /// Sends pending events and returns the revision that every live watch has reached; `None` if the feed lagged.
    async fn deliver_pending(&mut self) -> Result<Option<Revision>, Disconnected> {
        let Some(feed) = &mut self.feed else { return Ok(None) };
        let reached = feed.published();
        if let Some(feed_batch) = feed.try_next() {
            self.handle_batches(Ok(feed_batch)).await?;
        }
        Ok(reached)
    }

    /// Sends the progress notifications that are due, except to watches that are catching up.
    async fn send_progress(&mut self) -> Result<(), Disconnected> {
        let reached = self.deliver_pending().await?;

        let now = Instant::now();
        while let Some((deadline, id)) = self.progress_due.first().copied().filter(|(deadline, _)| *deadline <= now) {
            self.progress_due.remove(&(deadline, id));
            let Some(registered) = self.registered.get_mut(&id) else { continue };
            let next = now + self.api.settings.progress_every;
            registered.progress_due = Some(next);
            self.progress_due.insert((next, id));
            if let (Some(_), Some(revision)) = (registered.token, reached) {
                let header = self.api.header_at(revision);
                self.send(&pb::WatchResponse { header, watch_id: id, ..Default::default() });
                self.flush_if_full().await?;
            }
        }

        Ok(())
    }

    /// Responds to each progress request once all watches have reached the revision at which it was made.
    async fn handle_progress_requests(&mut self) -> Result<(), Disconnected> {
        if self.progress_requests.is_empty() {
            return Ok(());
        }

        let is_behind = |group: &Group, requested: Revision| group.next <= requested;
        let reached = self.deliver_pending().await?;
        let mut waiting = Vec::new();
        for requested in std::mem::take(&mut self.progress_requests) {
            let is_live_caught_up = self.live.is_empty() || reached.is_some_and(|reached| reached >= requested);
            if is_live_caught_up && !self.catching_up.iter().any(|group| is_behind(group, requested)) {
                let header = self.api.header_at(requested);
                self.send(&pb::WatchResponse { header, watch_id: STREAM_WATCH_ID, ..Default::default() });
            } else {
                waiting.push(requested);
            }
        }

        self.progress_requests = waiting;
        self.flush_if_full().await
    }
}

/// The feed's next batch; pending forever if there is no feed.
async fn feed_batch(feed: Option<&mut Feed>) -> Result<FeedBatch, WatchError> {
    match feed {
        Some(feed) => feed.next().await,
        None => std::future::pending().await,
    }
}

/// Completes after too long without a leader; never if `needs_leader` is false.
async fn leader_lost(store: Store, needs_leader: bool) {
    if !needs_leader {
        return std::future::pending().await;
    }
    let mut leadership = store.leadership();
    loop {
        if leadership.wait_for(|state| state.leader.is_none()).await.is_err() {
            return;
        }
        let elected = leadership.wait_for(|state| state.leader.is_some());
        if tokio::time::timeout(LEADER_MISSING_MAX, elected).await.is_err() {
            return;
        }
    }
}
