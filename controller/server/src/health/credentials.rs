//! Looks for stored objects that a project's credential could no longer create.

use crate::state::features::Health;
use skiff_daemon::polling::next_round;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_health_controller::observations::CredentialExcess;
use std::sync::Arc;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// In a large cluster, this takes at most 1 % of a core.
const PAUSE_PER_COST: u32 = 100;

pub async fn run(server: Arc<Health>) -> TaskResult {
    let mut checked_revision = 0;
    let mut interval = INTERVAL;
    loop {
        next_round(interval).await;
        let revision = server.view.read().revision;
        let Some(api) = server.api.get().filter(|_| revision != checked_revision) else { continue };

        let started = Instant::now();
        let result = api.beyond_credentials().await;
        let result = result.map_err(|status| format!("checking the objects of projects: {}", status.message));
        let Some(found) = tasks::report(result) else {
            interval = RETRY_INTERVAL;
            continue;
        };

        let found = found.into_iter().map(|excess| CredentialExcess {
            namespace: excess.namespace,
            description: format!("{} {}", excess.object, excess.reason),
        });
        server.health_inputs.credential_excesses.send_replace(found.collect());
        checked_revision = revision;
        interval = INTERVAL;

        tokio::time::sleep((started.elapsed() * PAUSE_PER_COST).saturating_sub(INTERVAL)).await;
    }
}
