//! The task that keeps the view (the in-memory cluster cache) current: it applies the store's watch events in batches
//! and notifies readers.

use crate::changes::{Change, Changes};
use crate::shared::Publisher;
use crate::view::View;
use futures_util::{Stream, StreamExt as _};
use skiff_objects::feed::FeedEvent;
use skiff_objects::object::{Key, Resource};
use skiff_types::bug;
use std::sync::Arc;

/// Runs the work for one object and returns false if it panicked. Only that object is skipped.
pub type Guard = fn(&Key, &mut dyn FnMut()) -> bool;

/// Applies `feed` until it ends.
pub async fn follow(feed: impl Stream<Item = FeedEvent> + Send, publisher: Arc<Publisher>, guard: Guard) {
    let mut feed = std::pin::pin!(feed);
    let mut batch = Vec::new();
    let mut is_reset = false;
    let mut kinds = None;

    while let Some(event) = feed.next().await {
        match event {
            FeedEvent::Reset => {
                batch.clear();
                is_reset = true;
            }
            FeedEvent::Object { resource, key, json } => batch.push((resource, key, json)),
            FeedEvent::Kinds(new_kinds) => kinds = Some(new_kinds),
            FeedEvent::Reached(revision) => {
                let mut view = if is_reset { View::empty(publisher.last().disabled) } else { publisher.last() };
                let changes = apply_batch(&mut view, batch.drain(..), guard);
                view.revision = revision;
                // Publish new kinds together with their objects, never earlier.
                if let Some(kinds) = kinds.take() {
                    view.set_kinds(kinds);
                }

                let notification = if is_reset {
                    Some(Changes::Everything)
                } else {
                    (!changes.is_empty()).then(|| Changes::These(changes.into()))
                };
                is_reset = false;
                publisher.publish(view, notification);
            }
        }
    }
}

fn apply_batch(
    view: &mut View,
    batch: impl Iterator<Item = (Resource, Key, Option<Vec<u8>>)>,
    guard: Guard,
) -> Vec<Change> {
    let mut changes = Vec::new();
    for (resource, key, json) in batch {
        guard(&key, &mut || {
            let change = view.apply(&resource, &key, json.as_deref()).unwrap_or_else(|unreadable| {
                tracing::error!("{unreadable}");
                *unreadable.change
            });
            changes.push(change);
        });
    }

    if bug!("deletions_are_no_news") {
        changes.retain(|change| !change.gone);
    }

    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::SharedView;
    use tokio::sync::broadcast::error::TryRecvError;

    fn config_map_event(name: &str, json: Option<&str>) -> FeedEvent {
        let json = json.map(|json| json.as_bytes().to_vec());
        FeedEvent::Object { resource: Resource::new("", "v1", "configmaps"), key: Key::new("d", name), json }
    }

    /// Each row has the feed's items, the resulting names in the view, and the published changes.
    #[tokio::test]
    async fn batch_is_atomic_and_published_before_its_changes() {
        let (shared, publisher, notification) = SharedView::new();
        let publisher = Arc::new(publisher);
        let mut notification = notification.subscribe();
        let object = Some(r#"{"metadata": {"uid": "u"}}"#);
        let script = [
            (
                vec![
                    FeedEvent::Reset,
                    config_map_event("a", object),
                    config_map_event("b", object),
                    FeedEvent::Reached(5),
                ],
                "a b",
                "everything",
            ),
            (vec![config_map_event("c", object), config_map_event("a", None), FeedEvent::Reached(7)], "b c", "c a"),
            (vec![FeedEvent::Reached(8)], "b c", ""),
            // An incomplete batch is never visible.
            (vec![config_map_event("x", object)], "b c", ""),
            (vec![config_map_event("b", Some("7")), FeedEvent::Reached(9)], "b c", "b"),
            (vec![FeedEvent::Reset, config_map_event("d", object), FeedEvent::Reached(9)], "d", "everything"),
        ];

        for (feed, expected_names, expected_changes) in script {
            let label = format!("{feed:?}");
            let before = shared.read();
            let revision_before = before.revision;
            follow(futures_util::stream::iter(feed), publisher.clone(), |_, work| {
                work();
                true
            })
            .await;
            assert_eq!(before.revision, revision_before, "a held view does not change");
            let view = shared.read();
            let visible_names: Vec<_> = view.config_maps.iter().map(|(k, _)| k.name.as_str()).collect();
            assert_eq!(visible_names.join(" "), expected_names, "{label}");
            assert_eq!(*shared.revision.borrow(), view.revision, "{label}");
            let changes = match notification.try_recv() {
                Ok(Changes::Everything) => "everything".into(),
                Ok(Changes::These(list)) => list.iter().map(|c| c.key.name.as_str()).collect::<Vec<_>>().join(" "),
                Err(TryRecvError::Empty) => String::new(),
                Err(e) => panic!("{e}"),
            };
            assert_eq!(changes, expected_changes, "{label}");
        }
    }
}
