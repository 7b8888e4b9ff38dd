//! Builds the server's in-memory cache of the cluster (the view) from the API server's change feed. Every server does
//! this, leader or not, because node updates are also served from the view.

use futures_util::stream;
use skiff_apiserver::ObjectStore;
use skiff_apiserver::feed::Feed;
use skiff_daemon::supervise;
use skiff_view::{Changes, SharedView};
use std::sync::Arc;
use tokio::sync::broadcast;

/// Starts following the store for the life of the process. Returns the view and its change channel.
pub fn follow(objects: ObjectStore) -> (SharedView, broadcast::Sender<Changes>) {
    let (shared, publisher, changes) = SharedView::new();
    let publisher = Arc::new(publisher);
    let run_once = move || {
        let feed = stream::unfold(Feed::new(objects.clone()), async |mut feed| Some((feed.next().await?, feed)));
        skiff_view::follow(feed, publisher.clone(), |key, work| supervise::catch_panic("view", key, work).is_ok())
    };
    tokio::spawn(supervise::forever("view", run_once));
    (shared, changes)
}
