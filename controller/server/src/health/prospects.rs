//! Keeps the prospects of the running pods current. They need a scheduler's run for each node, so they have a task and
//! a slower pace of their own.

use crate::state::features::Health;
use jiff::Timestamp;
use skiff_daemon::polling::next_round;
use skiff_daemon::tasks::TaskResult;
use skiff_health::prospect::Prospects;
use skiff_view::View;
use std::mem::discriminant;
use std::sync::Arc;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(15);
/// In a large cluster, this takes at most 2 % of a core.
const PAUSE_PER_COST: u32 = 50;

pub async fn run(server: Arc<Health>) -> TaskResult {
    let mut previous = Prospects::new();
    let mut revision = 0;

    loop {
        next_round(INTERVAL).await;
        let started = Instant::now();
        let view = View::clone(&server.view.read());

        let has_changed = std::mem::replace(&mut revision, view.revision) != view.revision;
        let current = if has_changed {
            tokio::task::spawn_blocking(move || skiff_disruption::prospects(&view, Timestamp::now())).await?
        } else {
            previous.clone()
        };

        server.health_inputs.prospects.send_replace(Arc::new(lasting(&previous, &current)));
        previous = current;
        tokio::time::sleep((started.elapsed() * PAUSE_PER_COST).saturating_sub(INTERVAL)).await;
    }
}

/// Leaves out what only one round has found, as between the steps of a deploy.
fn lasting(previous: &Prospects, current: &Prospects) -> Prospects {
    let mut lasting = current.clone();
    lasting.retain(|uid, prospect| previous.get(uid).map(discriminant) == Some(discriminant(prospect)));
    lasting
}
