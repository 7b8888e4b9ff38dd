//! The registry of the resource kinds that the API server currently serves, replaced atomically when it changes.
//!
//! A request takes one snapshot when it arrives and uses it throughout. Watchers are notified of changes.

use skiff_api::kinds;
use skiff_api::registry::Registry;
use std::sync::Arc;
use tokio::sync::watch;

/// The served kinds. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Kinds {
    current: watch::Sender<Arc<Registry>>,
}

/// Starts with the built-in kinds.
impl Default for Kinds {
    fn default() -> Kinds {
        Kinds { current: watch::Sender::new(kinds::builtin().clone()) }
    }
}

impl Kinds {
    /// The current registry.
    pub fn now(&self) -> Arc<Registry> {
        self.current.borrow().clone()
    }

    /// Subscribes to registry changes.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Registry>> {
        self.current.subscribe()
    }

    /// Replaces the registry with the result of `change`. Changes are serialized.
    pub fn change(&self, change: impl FnOnce(&Registry) -> Registry) {
        self.current.send_modify(|current| *current = Arc::new(change(current)));
    }
}
