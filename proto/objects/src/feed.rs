//! The events by which the view follows the store.

use crate::object::{Key, Resource};
use crate::served::ServedKinds;
use std::sync::Arc;

/// An event in the store's change feed, in revision order.
#[derive(Clone, Debug, PartialEq)]
pub enum FeedEvent {
    /// Discard all state. A full snapshot follows, up to the next [`FeedEvent::Reached`].
    Reset,
    /// An object's current JSON with its resourceVersion, or `None` if it was deleted.
    Object { resource: Resource, key: Key, json: Option<Vec<u8>> },
    /// The kinds that are fully synced. For other kinds, a missing object may still exist.
    Kinds(Arc<ServedKinds>),
    /// All changes up to this revision have been delivered.
    Reached(u64),
}
