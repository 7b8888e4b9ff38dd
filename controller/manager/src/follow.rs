//! Builds the server's in-memory cache of the cluster (the view) from the API server's change feed. Every server does
//! this, leader or not, because node updates are also served from the view.

use futures_util::stream;
use skiff_api::components::Disabled;
use skiff_apiserver::ObjectStore;
use skiff_apiserver::feed::Feed;
use skiff_daemon::supervise;
use skiff_daemon::tasks::Tasks;
use skiff_view::{Changes, SharedView};
use std::sync::Arc;
use tokio::sync::broadcast;

/// Starts following the store until it stops. Returns the view and its change channel.
pub fn follow(objects: ObjectStore, disabled: Disabled) -> (SharedView, broadcast::Sender<Changes>) {
    let (shared, publisher, changes) = SharedView::without(disabled);
    let tasks = Tasks::until(objects.store().stop_token(), (objects.clone(), Arc::new(publisher)));

    tasks.spawn("view", |(objects, publisher)| async move {
        let feed = stream::unfold(Feed::new(objects), async |mut feed| Some((feed.next().await?, feed)));
        skiff_view::follow(feed, publisher, |key, work| supervise::catch_panic("view", key, work).is_ok()).await;
        Ok(())
    });
    (shared, changes)
}
