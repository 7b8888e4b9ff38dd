//! Triggers revalidation of client certificates when a Node or server is removed or the CA changes. Connections with an
//! invalid certificate are then closed; new requests are always checked individually.

use crate::state::features::Credentials;
use skiff_daemon::tasks::TaskResult;
use skiff_view::Changes;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast;

/// Polling interval for removed servers.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Increments [`ServerState::revocations`] on each such change.
pub async fn watch_revocations(server: Arc<Credentials>) -> TaskResult {
    let mut changes = server.changes.subscribe();
    let mut bundles = server.cluster_ca.bundles();
    let members = || server.store.members().into_iter().map(|member| member.id).collect::<Vec<_>>();
    let mut last_members = members();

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
            () = skiff_daemon::polling::next_round(POLL_INTERVAL) => {
                let current_members = members();
                let has_changed = current_members != last_members;
                last_members = current_members;
                has_changed
            }
        };
        if should_refresh {
            server.revocations.send_modify(|count| *count += 1);
        }
    }
}
