//! The watch hub: fans the state machine's events out to subscribers.
//!
//! ```text
//!   apply --publish--> [hub: subscribers by key] --one batch per feed--> [feed] --> its watches
//! ```
//!
//! Each event is created once and shared. A subscriber has a feed: a bounded queue for any number of ranges, each
//! identified by a token. A feed that lags is notified and dropped, so it never blocks the store or silently misses an
//! event. A watch of the past starts from the retained history. Joining and applying are mutually exclusive, so no
//! event falls between the two.

use crate::error::WatchError;
use crate::kv::Kv;
use crate::types::*;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Batches queued per feed: a few seconds' worth at a few thousand writes per second.
const QUEUE_MAX: usize = 4096;
/// Progress notification interval of an idle watch.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// History changes scanned per lock acquisition, about a millisecond of work.
const CHANGES_PER_SCAN: usize = 10_000;

/// Identifies a joined range in a feed's batches.
pub type RangeToken = u64;

/// One range's events from complete revisions that were published together, shared by all its watchers.
#[derive(Debug, Default)]
pub struct PublishedEvents {
    /// The last of the revisions.
    pub revision: Revision,
    /// In order, at least one.
    pub events: Vec<Arc<Event>>,
    /// Cache for the events' wire encoding, without and with previous values.
    pub encoded: [OnceLock<Bytes>; 2],
}

/// A feed's share of one publication.
pub type FeedBatch = Vec<(RangeToken, Arc<PublishedEvents>)>;

/// All feeds of this member.
#[derive(Default)]
pub struct Hub {
    index: Arc<Mutex<Index>>,
}

/// Subscriptions. Single keys are looked up; other ranges are scanned, each once regardless of its number of
/// subscribers.
#[derive(Default)]
struct Index {
    keys: HashMap<Bytes, Vec<Subscription>>,
    ranges: BTreeMap<(Bytes, Bytes), Vec<Subscription>>,
    feeds: HashMap<u64, Sink>,
    next_feed: u64,
    /// The last revision that was published.
    published: Revision,
}

/// A range that a feed has joined.
struct Subscription {
    feed: u64,
    token: RangeToken,
}

/// The hub's end of a feed.
struct Sink {
    queue: mpsc::Sender<FeedBatch>,
    /// 0, or, once the feed has lagged, the revision after the last one it received completely.
    lagged: Arc<AtomicU64>,
    joined: HashMap<KeyRange, RangeToken>,
    next_token: RangeToken,
    /// Its share of the current publication.
    batch: FeedBatch,
}

impl Index {
    fn join(&mut self, feed: u64, range: &KeyRange) -> Option<RangeToken> {
        let sink = self.feeds.get_mut(&feed)?;
        if let Some(token) = sink.joined.get(range) {
            return Some(*token);
        }

        let token = sink.next_token;
        sink.next_token += 1;
        sink.joined.insert(range.clone(), token);

        let subscription = Subscription { feed, token };
        if range.is_single() {
            self.keys.entry(range.start.clone()).or_default().push(subscription);
        } else {
            self.ranges.entry((range.start.clone(), range.end.clone())).or_default().push(subscription);
        }
        Some(token)
    }

    fn leave(&mut self, feed: u64, range: &KeyRange) {
        let was_joined = self.feeds.get_mut(&feed).is_some_and(|sink| sink.joined.remove(range).is_some());
        if was_joined {
            self.forget(feed, range);
        }
    }

    fn forget(&mut self, feed: u64, range: &KeyRange) {
        let unsubscribe = |subscriptions: &mut Vec<Subscription>| {
            subscriptions.retain(|subscription| subscription.feed != feed);
            subscriptions.is_empty()
        };

        if range.is_single() {
            let is_unwatched = self.keys.get_mut(&range.start).is_some_and(unsubscribe);
            if is_unwatched {
                self.keys.remove(&range.start);
            }
        } else {
            let key = (range.start.clone(), range.end.clone());
            let is_unwatched = self.ranges.get_mut(&key).is_some_and(unsubscribe);
            if is_unwatched {
                self.ranges.remove(&key);
            }
        }
    }

    fn drop_feed(&mut self, feed: u64) {
        if let Some(sink) = self.feeds.remove(&feed) {
            for range in sink.joined.keys() {
                self.forget(feed, range);
            }
        }
    }

    /// Adds events to the batches of these subscribers.
    fn add_to_batches(
        feeds: &mut HashMap<u64, Sink>,
        subscriptions: &[Subscription],
        published: PublishedEvents,
        touched: &mut Vec<u64>,
    ) {
        let published = Arc::new(published);
        for subscription in subscriptions {
            if let Some(sink) = feeds.get_mut(&subscription.feed) {
                if sink.batch.is_empty() {
                    touched.push(subscription.feed);
                }
                sink.batch.push((subscription.token, published.clone()));
            }
        }
    }
}

impl Hub {
    /// Publishes the events of complete revisions up to `revision`. Called while the machine is locked for writing.
    pub fn publish(&self, revision: Revision, events: &[Arc<Event>]) {
        let mut index = self.index.lock();
        let Index { keys, ranges, feeds, .. } = &mut *index;
        let mut touched = Vec::new();

        for ((start, end), subscriptions) in ranges.iter() {
            let is_in_range = |event: &&Arc<Event>| event.kv.key >= *start && (end[..] == [0] || event.kv.key < *end);
            let events: Vec<_> = events.iter().filter(is_in_range).cloned().collect();
            if !events.is_empty() {
                let published = PublishedEvents { revision, events, ..Default::default() };
                Index::add_to_batches(feeds, subscriptions, published, &mut touched);
            }
        }

        if !keys.is_empty() {
            let mut by_key: Vec<(&Bytes, Vec<Arc<Event>>)> = Vec::new();
            for event in events.iter().filter(|event| keys.contains_key(&event.kv.key)) {
                match by_key.iter_mut().find(|(key, _)| **key == event.kv.key) {
                    Some((_, events_of_key)) => events_of_key.push(event.clone()),
                    None => by_key.push((&event.kv.key, vec![event.clone()])),
                }
            }

            for (key, events) in by_key {
                if let Some(subscriptions) = keys.get(key) {
                    let published = PublishedEvents { revision, events, ..Default::default() };
                    Index::add_to_batches(feeds, subscriptions, published, &mut touched);
                }
            }
        }

        let published = index.published;
        for feed in touched {
            let Some(sink) = index.feeds.get_mut(&feed) else { continue };
            let batch = std::mem::take(&mut sink.batch);
            if let Err(error) = sink.queue.try_send(batch) {
                if let mpsc::error::TrySendError::Full(_) = error {
                    sink.lagged.store(published + 1, Ordering::Release);
                }
                index.drop_feed(feed);
            }
        }
        index.published = revision;
    }

    /// Drops every feed as lagged, because a snapshot replaced the machine and the events in between are unknown.
    pub fn interrupt(&self) {
        let mut index = self.index.lock();
        let published = index.published;
        for sink in index.feeds.values() {
            sink.lagged.store(published + 1, Ordering::Release);
        }
        let next_feed = index.next_feed;
        *index = Index { published, next_feed, ..Default::default() };
    }

    /// Closes every feed permanently.
    pub fn close(&self) {
        let mut index = self.index.lock();
        let next_feed = index.next_feed;
        *index = Index { next_feed, ..Default::default() };
    }

    /// Number of watched ranges, counted once per feed.
    pub fn watches(&self) -> usize {
        self.index.lock().feeds.values().map(|sink| sink.joined.len()).sum()
    }

    /// A feed that has joined nothing yet.
    pub fn feed(&self, published: watch::Receiver<(u64, Revision)>) -> Feed {
        let (queue, incoming) = mpsc::channel(QUEUE_MAX);
        let lagged = Arc::new(AtomicU64::new(0));

        let mut index = self.index.lock();
        let id = index.next_feed;
        index.next_feed += 1;
        let sink =
            Sink { queue, lagged: lagged.clone(), joined: HashMap::new(), next_token: 0, batch: FeedBatch::new() };
        index.feeds.insert(id, sink);
        drop(index);
        Feed { index: self.index.clone(), id, incoming, lagged, published }
    }

    /// Starts a watch. Called while the machine is locked for reading.
    pub fn register(
        &self,
        request: WatchRequest,
        kv: &Kv,
        published: watch::Receiver<(u64, Revision)>,
    ) -> Result<Watcher, WatchError> {
        let start = if request.start_revision == 0 { kv.revision() + 1 } else { request.start_revision };
        let Some(history) = kv.changes_from(start + bug!("watch_skips_a_revision") as u64) else {
            return Err(WatchError::Compacted { requested: start, oldest: kv.compacted() + 1 });
        };

        let mut backlog: VecDeque<WatchBatch> = VecDeque::new();
        for change in history.filter(|change| request.range.contains(change.key())) {
            let revision = change.revision();
            match backlog.back_mut().filter(|batch| batch.revision == revision) {
                Some(batch) => batch.events.push(change.event()),
                None => backlog.push_back(WatchBatch { revision, events: vec![change.event()] }),
            }
        }

        let feed = self.feed(published);
        self.index.lock().join(feed.id, &request.range);
        Ok(Watcher { backlog, feed, delivered: start - 1, start })
    }
}

/// One queue for any number of watches. Dropping it cancels them.
pub struct Feed {
    index: Arc<Mutex<Index>>,
    id: u64,
    incoming: mpsc::Receiver<FeedBatch>,
    lagged: Arc<AtomicU64>,
    published: watch::Receiver<(u64, Revision)>,
}

/// A chunk of a range's history, and whether the range has now joined the feed.
pub struct CatchUp {
    /// Complete revisions, in order.
    pub events: Vec<Arc<Event>>,
    /// The first revision that is not among them.
    pub next: Revision,
    /// The range's token in the feed's batches, which hold everything from `next` on (and possibly earlier events);
    /// `None` while history remains.
    pub joined: Option<RangeToken>,
}

impl Feed {
    /// The next batch. Cancel safe. After [`WatchError::Lagged`] every range has had everything up to the revision that
    /// it names.
    pub async fn next(&mut self) -> Result<FeedBatch, WatchError> {
        match self.incoming.recv().await {
            Some(batch) => Ok(batch),
            None => match self.lagged.load(Ordering::Acquire) {
                0 => Err(WatchError::Stopped),
                missed => Err(WatchError::Lagged { delivered: missed - 1 }),
            },
        }
    }

    /// The next batch if one is ready. Never waits.
    pub fn try_next(&mut self) -> Option<FeedBatch> {
        self.incoming.try_recv().ok()
    }

    /// A revision up to which all events were queued; `None` if this feed has lagged. A revision is published only
    /// after its events are queued and lagging feeds are marked.
    pub fn published(&self) -> Option<Revision> {
        let revision = self.published.borrow().1;
        (self.lagged.load(Ordering::Acquire) == 0).then_some(revision)
    }

    /// Returns up to about `events_max` events of a range from a revision on, and joins the range once it has caught
    /// up. Called while the machine is locked for reading. Fails with [`WatchError::Lagged`] if this feed was dropped
    /// meanwhile.
    pub fn catch_up(
        &self,
        kv: &Kv,
        range: &KeyRange,
        from: Revision,
        events_max: usize,
    ) -> Result<CatchUp, WatchError> {
        let Some(history) = kv.changes_from(from) else {
            return Err(WatchError::Compacted { requested: from, oldest: kv.compacted() + 1 });
        };

        let mut replay = CatchUp { events: Vec::new(), next: from, joined: None };
        for (scanned, change) in history.enumerate() {
            let has_enough = scanned >= CHANGES_PER_SCAN || replay.events.len() >= events_max;
            if has_enough && change.revision() >= replay.next {
                return Ok(replay);
            }
            if range.contains(change.key()) {
                replay.events.push(change.event());
            }
            replay.next = change.revision() + 1;
        }

        replay.next = from.max(kv.revision() + 1);
        replay.joined = self.index.lock().join(self.id, range);
        match replay.joined {
            Some(_) => Ok(replay),
            None => Err(WatchError::Lagged { delivered: from - 1 }),
        }
    }

    /// Unsubscribes from a range.
    pub fn leave(&self, range: &KeyRange) {
        self.index.lock().leave(self.id, range);
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.index.lock().drop_feed(self.id);
    }
}

/// A watch of one range, cancelled on drop.
pub struct Watcher {
    backlog: VecDeque<WatchBatch>,
    feed: Feed,
    delivered: Revision,
    start: Revision,
}

/// Converts the batch of a single-range feed.
fn to_watch_batch(batch: FeedBatch) -> WatchBatch {
    let published = batch.into_iter().next().map(|(_, published)| published).unwrap_or_default();
    match Arc::try_unwrap(published) {
        Ok(PublishedEvents { revision, events, .. }) => WatchBatch { revision, events },
        Err(shared) => WatchBatch { revision: shared.revision, events: shared.events.clone() },
    }
}

impl Watcher {
    /// The revisions of the past that are still to be delivered.
    pub fn backlog_len(&self) -> usize {
        self.backlog.len()
    }

    /// The next events, or an empty progress batch after a few idle seconds. Cancel safe.
    pub async fn next(&mut self) -> Result<WatchBatch, WatchError> {
        if let Some(batch) = self.backlog.pop_front() {
            self.delivered = batch.revision;
            return Ok(batch);
        }

        self.backlog.shrink_to_fit();
        match tokio::time::timeout(PROGRESS_EVERY, self.receive()).await {
            Ok(result) => result,
            Err(_) => Ok(self.progress()),
        }
    }

    /// The next events if they are ready. Never waits.
    pub fn try_next(&mut self) -> Option<WatchBatch> {
        if let Some(batch) = self.backlog.pop_front() {
            self.delivered = batch.revision;
            return Some(batch);
        }

        while let Some(batch) = self.feed.try_next() {
            let batch = to_watch_batch(batch);
            if batch.revision >= self.start {
                self.delivered = batch.revision;
                return Some(batch);
            }
        }
        None
    }

    async fn receive(&mut self) -> Result<WatchBatch, WatchError> {
        loop {
            match self.feed.next().await.map(to_watch_batch) {
                // A watch that starts at a future revision skips earlier events.
                Ok(batch) if batch.revision < self.start => continue,
                Ok(batch) => {
                    self.delivered = batch.revision;
                    return Ok(batch);
                }
                Err(WatchError::Lagged { .. }) => return Err(WatchError::Lagged { delivered: self.delivered }),
                Err(error) => return Err(error),
            }
        }
    }

    /// A progress notification, which advances only if no events are queued.
    pub fn progress(&mut self) -> WatchBatch {
        if let Some(revision) = self.feed.published()
            && self.backlog.is_empty()
            && self.feed.incoming.is_empty()
        {
            self.delivered = self.delivered.max(revision);
        }
        WatchBatch { revision: self.delivered, events: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A hub and a store, connected as by the apply thread.
    struct Fixture {
        hub: Hub,
        kv: Kv,
        applied: watch::Sender<(u64, Revision)>,
    }

    impl Fixture {
        fn new() -> Fixture {
            Fixture { hub: Hub::default(), kv: Kv::new(), applied: watch::Sender::new((0, 1)) }
        }

        fn put(&mut self, key: &'static str) -> Revision {
            let (response, events) = self.kv.txn(&Txn::of(Op::put(key, "v"))).unwrap();
            self.hub.publish(response.revision, &events);
            self.applied.send_replace((0, response.revision));
            response.revision
        }

        fn feed(&self) -> Feed {
            self.hub.feed(self.applied.subscribe())
        }
    }

    fn revisions(events: &[Arc<Event>]) -> Vec<Revision> {
        events.iter().map(|e| e.kv.mod_revision).collect()
    }

    #[test]
    fn range_catches_up_in_chunks_then_joins_feed() {
        let mut fixture = Fixture::new();
        let mut feed = fixture.feed();
        let written: Vec<_> = (0..5).map(|_| fixture.put("k")).collect();
        let range = KeyRange::key("k");
        let first = feed.catch_up(&fixture.kv, &range, 1, 3).unwrap();

        assert_eq!((revisions(&first.events), first.next, first.joined), (written[..3].to_vec(), written[3], None));
        let sixth = fixture.put("k");
        let rest = feed.catch_up(&fixture.kv, &range, first.next, 100).unwrap();
        assert_eq!(revisions(&rest.events), [written[3], written[4], sixth]);

        let token = rest.joined.unwrap();
        assert!(feed.try_next().is_none());

        let seventh = fixture.put("k");
        let batch = feed.try_next().unwrap();
        assert_eq!((batch[0].0, revisions(&batch[0].1.events)), (token, vec![seventh]));

        feed.leave(&range);
        fixture.put("k");
        assert!(feed.try_next().is_none());
        assert_eq!(fixture.hub.watches(), 0);
    }

    #[test]
    fn feeds_of_one_range_share_what_is_published() {
        let mut fixture = Fixture::new();
        let mut feeds = [fixture.feed(), fixture.feed()];

        for feed in &feeds {
            for range in [KeyRange::key("k"), KeyRange::prefix("k"), KeyRange::key("other")] {
                feed.catch_up(&fixture.kv, &range, fixture.kv.revision() + 1, 10).unwrap();
            }
        }

        fixture.put("k");
        let [a, b] = feeds.each_mut().map(|feed| feed.try_next().unwrap());
        assert_eq!((a.len(), b.len()), (2, 2), "one batch with both ranges of the key");
        assert!(a.iter().zip(&b).all(|(a, b)| Arc::ptr_eq(&a.1, &b.1)));
    }

    #[tokio::test]
    async fn lagging_feed_reports_last_delivered_revision() {
        let mut fixture = Fixture::new();
        let mut feed = fixture.feed();
        let range = KeyRange::key("k");
        feed.catch_up(&fixture.kv, &range, fixture.kv.revision() + 1, 10).unwrap();
        let written: Vec<_> = (0..QUEUE_MAX + 3).map(|_| fixture.put("k")).collect();

        assert_eq!(feed.published(), None);
        for revision in &written[..QUEUE_MAX] {
            assert_eq!(feed.next().await.unwrap()[0].1.revision, *revision);
        }

        let delivered = written[QUEUE_MAX - 1];
        assert!(matches!(feed.next().await, Err(WatchError::Lagged { delivered: d }) if d == delivered));
        assert!(matches!(feed.catch_up(&fixture.kv, &range, delivered + 1, 10), Err(WatchError::Lagged { .. })));

        let resumed = fixture.feed().catch_up(&fixture.kv, &range, delivered + 1, 10).unwrap();
        assert_eq!(revisions(&resumed.events), written[QUEUE_MAX..]);

        let mut last = fixture.feed();
        fixture.hub.close();
        assert!(matches!(last.next().await, Err(WatchError::Stopped)));
    }
}
