//! Simulated control plane servers, each with a view (in-memory cluster cache) that lags the store. Leadership moves
//! between them.

use skiff_objects::feed::FeedEvent;
use skiff_view::{Changes, Publisher, SharedView};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::broadcast;

pub const SERVERS: usize = 2;

pub struct Server {
    publisher: Arc<Publisher>,
    pub view: SharedView,
    pub changes: broadcast::Sender<Changes>,
    /// Batches that are in the store but not yet in the view.
    undelivered: VecDeque<Arc<Vec<FeedEvent>>>,
}

impl Server {
    pub fn new() -> Server {
        let (view, publisher, changes) = SharedView::new();
        Server { publisher: Arc::new(publisher), view, changes, undelivered: VecDeque::new() }
    }

    pub fn wrote(&mut self, batch: Arc<Vec<FeedEvent>>) {
        self.undelivered.push_back(batch);
    }

    /// The number of undelivered batches.
    pub fn behind(&self) -> usize {
        self.undelivered.len()
    }

    /// Delivers the oldest undelivered batch to the view.
    pub async fn deliver(&mut self) {
        let Some(batch) = self.undelivered.pop_front() else { return };
        let feed = futures_util::stream::iter(batch.iter().cloned());
        skiff_view::follow(feed, self.publisher.clone(), |_, work| {
            work();
            true
        })
        .await;
    }
}
