//! Gives nodes leave to go on with pods that must not run twice. Only the server that leads does, and it makes sure that it does lead.

use super::Shared;
use futures_util::future::BoxFuture;
use skiff_api::fencing::is_marked;
use skiff_fleet::Renewals;
use skiff_view::{Key, SharedView};
use std::sync::Arc;

/// Answers for a node, as [`skiff_fleet::Leave`] wants it.
pub fn ask(shared: &Arc<Shared>, view: &SharedView, renewals: &Arc<Renewals>) -> skiff_fleet::Leave {
    let (shared, view, renewals) = (shared.clone(), view.clone(), renewals.clone());
    Arc::new(move |node| Box::pin(leave(shared.clone(), view.clone(), renewals.clone(), node)) as BoxFuture<_>)
}

async fn leave(shared: Arc<Shared>, view: SharedView, renewals: Arc<Renewals>, node: String) -> Option<u64> {
    let leadership = shared.store.leadership();
    let leads_in = || Some(leadership.borrow()).filter(|now| now.is_leader()).map(|now| now.term);
    let term = leads_in()?;
    // A majority says so: another server that leads by now began after the heartbeat came, and waits a whole lease.
    shared.store.barrier().await.ok()?;
    if leads_in() != Some(term) {
        return None;
    }
    let view = view.read();
    let is_marked = is_marked(view.nodes.get(&Key::new("", node.as_str()))?);
    renewals.renew(&node, term, is_marked, view.revision)
}
