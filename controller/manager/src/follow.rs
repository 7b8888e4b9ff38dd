//! The process's one view, made from the API server's feed. It is followed on every server, whoever leads: nodes are told from it, too.

use futures_util::stream;
use skiff_apiserver::Objects;
use skiff_apiserver::feed::Feed;
use skiff_daemon::supervise;
use skiff_view::{Changes, SharedView};
use std::sync::Arc;
use tokio::sync::broadcast;

/// Starts following the store, for as long as the process lives; gives the view, and where news of it are told.
pub fn follow(objects: Objects) -> (SharedView, broadcast::Sender<Changes>) {
    let (shared, publisher, news) = SharedView::new();
    let publisher = Arc::new(publisher);
    let taking = move || {
        let feed = stream::unfold(Feed::new(objects.clone()), async |mut feed| Some((feed.next().await?, feed)));
        skiff_view::follow(feed, publisher.clone(), |key, work| supervise::caught("view", key, work).is_ok())
    };
    tokio::spawn(supervise::forever("view", taking));
    (shared, news)
}
