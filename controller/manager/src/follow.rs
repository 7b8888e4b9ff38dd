//! Builds the server's in-memory cache of the cluster (the view) from the API server's change feed. Every server does
//! this, leader or not, because node updates are also served from the view.

use crate::pacing;
use futures_util::{Stream, StreamExt as _, stream};
use skiff_apiserver::ObjectStore;
use skiff_apiserver::feed::Feed;
use skiff_daemon::supervise;
use skiff_daemon::tasks::Tasks;
use skiff_objects::components::Disabled;
use skiff_objects::feed::FeedEvent;
use skiff_view::{Changes, SharedView};
use std::sync::Arc;
use tokio::sync::broadcast;

/// The most feed events that are merged into one batch.
const BATCH_EVENTS_MAX: usize = 512;

/// Starts following the store until it stops. Returns the view and its change channel.
pub fn follow(objects: ObjectStore, disabled: Disabled) -> (SharedView, broadcast::Sender<Changes>) {
    let (shared, publisher, changes) = SharedView::without(disabled);
    let tasks = Tasks::until(objects.store().stop_token(), (objects.clone(), Arc::new(publisher), shared.clone()));

    tasks.spawn("view", |(objects, publisher, view)| async move {
        let feed = stream::unfold(Feed::new(objects), async |mut feed| Some((feed.next().await?, feed)));
        let feed = coalesce(feed.boxed(), view);
        skiff_view::follow(feed, publisher, |key, work| supervise::catch_panic("view", key, work).is_ok()).await;
        Ok(())
    });
    (shared, changes)
}

/// Merges the batches that are ready, and pauses between them as [`pacing`] decides.
fn coalesce(feed: impl Stream<Item = FeedEvent> + Unpin, view: SharedView) -> impl Stream<Item = FeedEvent> {
    let state = (feed.ready_chunks(BATCH_EVENTS_MAX), view, None);
    let batches = stream::unfold(state, |(mut chunks, view, pause)| async move {
        if let Some(pause) = pause {
            tokio::time::sleep(pause).await;
        }

        let events = chunks.next().await?;
        let has_caught_up = events.len() < BATCH_EVENTS_MAX;
        let changes = events.iter().filter(|event| matches!(event, FeedEvent::Object { .. })).count();
        let pause = pacing::after_changes(changes, pacing::cluster_size(&view.read())).filter(|_| has_caught_up);
        Some((stream::iter(merge_batches(events)), (chunks, view, pause)))
    });
    batches.flatten()
}

/// Removes all ends of batches but the last. Each change of the kinds needs its own batch, which drops the objects of
/// the removed kinds.
fn merge_batches(mut events: Vec<FeedEvent>) -> Vec<FeedEvent> {
    if events.iter().any(|event| matches!(event, FeedEvent::Reset | FeedEvent::Kinds(_))) {
        return events;
    }

    let is_end = |event: &FeedEvent| matches!(event, FeedEvent::Reached(_));
    let rest = events.split_off(events.iter().rposition(is_end).unwrap_or(0));
    events.retain(|event| !is_end(event));
    events.extend(rest);
    events
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_view::{Key, Resource};

    /// A number ends a batch at that revision.
    fn event(word: &str) -> FeedEvent {
        match (word, word.parse()) {
            (_, Ok(revision)) => FeedEvent::Reached(revision),
            ("reset", _) => FeedEvent::Reset,
            _ => FeedEvent::Object { resource: Resource::new("", "v1", "pods"), key: Key::new("d", word), json: None },
        }
    }

    #[test]
    fn merged_batch_ends_at_a_store_batch_boundary() {
        let events = |script: &str| script.split(' ').map(event).collect::<Vec<_>>();

        for (script, expected) in [
            ("a", "a"),
            ("a 1", "a 1"),
            ("a 1 b c 2 3", "a b c 3"),
            ("a 1 b 2 c", "a b 2 c"),
            ("a 1 reset b 2", "a 1 reset b 2"),
        ] {
            assert_eq!(format!("{:?}", merge_batches(events(script))), format!("{:?}", events(expected)));
        }
    }
}
