//! Change notifications from the view (the in-memory cluster cache) to readers such as controllers and the scheduler.

use crate::identity::Identity;
use crate::metadata::Labels;
use skiff_objects::object::{Key, Resource};
use std::sync::Arc;

/// A change to one object.
#[derive(Clone, Debug)]
pub struct Change {
    pub resource: Resource,
    pub key: Key,
    /// The object was deleted.
    pub gone: bool,
    /// The identity before and after (the same for an ordinary change).
    pub before: Option<Arc<Identity>>,
    pub after: Option<Arc<Identity>>,
    /// For pods: the nodes before and after.
    pub nodes: [Option<String>; 2],
    /// For pods: the previous labels, which identify the Services that selected it.
    pub labels_before: Option<Arc<Labels>>,
}

impl Change {
    /// A change that does not come from the store, such as a node's heartbeat state.
    pub fn synthetic(resource: Resource, key: Key) -> Change {
        Change { resource, key, gone: false, before: None, after: None, nodes: [None, None], labels_before: None }
    }
}

/// The changes of one batch.
#[derive(Clone, Debug)]
pub enum Changes {
    /// In the store's order.
    These(Arc<[Change]>),
    /// The view was rebuilt, so anything may have changed. A lagging reader must assume the same.
    Everything,
}
