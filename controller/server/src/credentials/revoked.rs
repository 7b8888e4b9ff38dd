//! Triggers revalidation of client certificates when a Node or server is removed or the CA changes. Connections with an
//! invalid certificate are then closed; new requests are always checked individually.

use crate::ServerState;
use skiff_daemon::tasks::TaskResult;
use skiff_view::Changes;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast;

/// Polling interval for removed servers.
const PERIOD: Duration = Duration::from_secs(1);

/// Increments [`ServerState::revocations`] on each such change.
pub async fn watch_revocations(server: Arc<ServerState>) -> TaskResult {
    let mut changes = server.changes.subscribe();
    let mut bundles = server.cluster_ca.bundles();
    let members = || server.store.members().into_iter().map(|member| member.id).collect::<Vec<_>>();
    let mut known = members();

    loop {
        let should_refresh = tokio::select! {
            update = changes.recv() => match update {
                Ok(Changes::These(update)) => {
                    update.iter().any(|change| change.gone && change.resource.plural == "nodes")
                }
                Ok(Changes::Everything) | Err(broadcast::error::RecvError::Lagged(_)) => true,
                Err(broadcast::error::RecvError::Closed) => return Ok(()),
            },
            changed = bundles.changed() => changed.map(|()| true)?,
            () = skiff_daemon::polling::next_round(PERIOD) => {
                let now = members();
                std::mem::replace(&mut known, now) != known
            }
        };
        if should_refresh {
            server.revocations.send_modify(|count| *count += 1);
        }
    }
}
