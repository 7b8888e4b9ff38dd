//! Renews the fencing leases that nodes need to run at-most-once pods. Only the leader renews them, after confirming
//! its leadership.

use crate::state::features::Nodes;
use futures_util::future::BoxFuture;
use skiff_failover::fencing::{is_lease_revoked, is_lease_withheld};
use skiff_view::Key;
use std::sync::Arc;

/// Returns the renewal callback for the fleet ([`skiff_fleet::RenewLease`]).
pub fn lease_renewer(server: &Arc<Nodes>) -> skiff_fleet::RenewLease {
    let server = server.clone();
    Arc::new(move |node| Box::pin(renew_lease(server.clone(), node)) as BoxFuture<_>)
}

async fn renew_lease(server: Arc<Nodes>, node: String) -> Option<u64> {
    let leadership = server.store.leadership();
    let leader_term = || Some(leadership.borrow()).filter(|state| state.is_leader()).map(|state| state.term);
    let term = leader_term()?;
    // A quorum confirms leadership. Any newer leader started after this heartbeat arrived and waits a full lease.
    server.store.barrier().await.ok()?;
    if leader_term() != Some(term) {
        return None;
    }
    let view = server.view.read();
    let object = view.nodes.get(&Key::new("", node.as_str()))?;
    if skiff_reconcile::has_orphaned_pods(&view, object) {
        return None;
    }

    let revision = server.renewals.renew(&node, term, is_lease_withheld(object), view.revision)?;

    // An earlier leader's mark says that storage extends no lease of this node, which a renewal would make untrue.
    (view.revision >= revision && !is_lease_revoked(object)).then_some(revision)
}
