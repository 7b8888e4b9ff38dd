//! `SharedView`: the process-wide handle to the in-memory cluster cache, which one writer updates and readers take
//! snapshots of.

use crate::changes::Changes;
use crate::view::View;
use arc_swap::ArcSwap;
use skiff_objects::components::Disabled;
use std::sync::Arc;
use tokio::sync::{broadcast, watch};

/// The number of batches that a reader may lag before it must resync.
const BATCHES_MAX: usize = 4096;

/// A reader's handle to the view.
#[derive(Clone)]
pub struct SharedView {
    view: Arc<ArcSwap<View>>,
    /// The view's current revision, or 0 before the first view is published.
    pub revision: watch::Receiver<u64>,
}

/// The writer's handle to a [`SharedView`].
pub struct Publisher {
    view: Arc<ArcSwap<View>>,
    revision: watch::Sender<u64>,
    changes_tx: broadcast::Sender<Changes>,
}

impl SharedView {
    /// Returns an empty view, its publisher and its change channel.
    pub fn new() -> (SharedView, Publisher, broadcast::Sender<Changes>) {
        SharedView::without(Disabled::default())
    }

    /// Like [`SharedView::new`], for a server on which these components are turned off.
    pub fn without(disabled: Disabled) -> (SharedView, Publisher, broadcast::Sender<Changes>) {
        let (sender, revision) = watch::channel(0);
        let (changes_tx, _) = broadcast::channel(BATCHES_MAX);
        let view = Arc::new(ArcSwap::from_pointee(View::empty(disabled)));
        let publisher = Publisher { view: view.clone(), revision: sender, changes_tx: changes_tx.clone() };
        (SharedView { view, revision }, publisher, changes_tx)
    }

    /// An immutable snapshot of the cluster. Holding it never blocks the writer.
    pub fn read(&self) -> Arc<View> {
        self.view.load_full()
    }
}

impl Publisher {
    /// The last published view.
    pub(crate) fn last(&self) -> View {
        View::clone(&self.view.load())
    }

    /// Stores the view first, so a reader that receives the changes or the revision finds them in it.
    pub(crate) fn publish(&self, view: View, changes: Option<Changes>) {
        let revision = view.revision;
        self.view.store(Arc::new(view));
        if let Some(changes) = changes {
            // There may be no subscribers.
            let _ = self.changes_tx.send(changes);
        }
        self.revision.send_replace(revision);
    }
}
