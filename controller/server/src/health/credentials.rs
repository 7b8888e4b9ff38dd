//! Looks for stored objects that a project's credential could no longer create.

use crate::state::features::Health;
use skiff_daemon::polling::next_round;
use skiff_daemon::tasks::TaskResult;
use skiff_health_controller::observations::CredentialExcess;
use std::sync::Arc;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(30);
/// In a large cluster, this takes at most 1 % of a core.
const PAUSE_PER_COST: u32 = 100;

pub async fn run(server: Arc<Health>) -> TaskResult {
    let mut checked_revision = 0;
    loop {
        next_round(INTERVAL).await;
        let revision = server.view.read().revision;
        let Some(api) = server.api.get().filter(|_| revision != checked_revision) else { continue };

        let started = Instant::now();
        match api.beyond_credentials().await {
            Ok(found) => {
                let found = found.into_iter().map(|excess| CredentialExcess {
                    namespace: excess.namespace,
                    description: format!("{} {}", excess.object, excess.reason),
                });
                server.health_inputs.credential_excesses.send_replace(found.collect());
                checked_revision = revision;
                tokio::time::sleep((started.elapsed() * PAUSE_PER_COST).saturating_sub(INTERVAL)).await;
            }
            // It needs a quorum, whose loss is a problem of its own.
            Err(status) => tracing::debug!("cannot check the objects of projects' credentials: {}", status.message),
        }
    }
}
