//! Keeps this server's list of problems. Every server observes and evaluates the cluster by itself, in memory, so the
//! list needs neither a leader nor a quorum, and writes nothing. Only [`cut_off`] acts on it.

mod api;
mod background;
mod certificates;
pub mod credentials;
pub mod cut_off;
mod metric;
mod observer;
pub mod own;
pub mod peers;
pub mod probes;
pub mod prospects;

pub(crate) use api::routes;
pub use metric::metrics;

use crate::state::features::Health;
use crate::state::health_inputs::PAUSE_MIN;
use background::Background;
use observer::Observer;
use skiff_daemon::polling::next_round;
use skiff_daemon::tasks::TaskResult;
use skiff_health::observed::INTERVAL;
use skiff_health_controller::observations::Observations;
use skiff_health_controller::{Memory, TenantHealth, evaluate, evaluate_tenants};
use skiff_reconcile::sites::{Site, sites};
use skiff_view::Key;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// In a large cluster, evaluations on request take at most this share of the time.
const PAUSE_PER_COST: u32 = 20;

/// One evaluation of the tenants' objects.
#[derive(Default)]
struct Tenants {
    health: TenantHealth,
    sites: Arc<BTreeMap<Key, Site>>,
    /// The revision of the view that the sites are from.
    revision: u64,
    cost: Duration,
}

impl Tenants {
    fn next(&self, mut seen: Observations, memory: &Memory) -> Tenants {
        let begun = Instant::now();
        let revision = seen.view.revision;
        seen.sites = if revision == self.revision { self.sites.clone() } else { Arc::new(sites(&seen.view)) };

        let health = evaluate_tenants(&seen, memory);
        Tenants { health, sites: seen.sites, revision, cost: begun.elapsed() }
    }
}

pub async fn run(server: Arc<Health>) -> TaskResult {
    let inputs = &server.health_inputs;
    let mut leadership = server.store.leadership();
    let mut is_ready = server.is_ready.subscribe();
    let mut observer = Observer::default();
    let mut memory = Arc::new(Memory::default());
    let mut tenants = Background::<Tenants>::default();

    loop {
        let started = Instant::now();
        let mut seen = observer.observe(&server, &tenants.latest.sites).await;

        let previous = tenants.latest.clone();
        let start = || {
            let seen = seen.clone();
            let memory = memory.clone();
            tokio::task::spawn_blocking(move || previous.next(seen, &memory))
        };
        tenants.refresh(start).await?;
        seen.are_tenants_outdated = tenants.is_outdated() || tenants.latest.revision == 0;

        inputs.probe_plan.send_replace(tenants.latest.health.probe_plan.clone());

        let latest = tenants.latest.clone();
        let evaluation = tokio::task::spawn_blocking(move || {
            let begun = Instant::now();
            let (report, memory) = evaluate(&seen, &latest.health, &memory);
            (report, memory, latest.cost + begun.elapsed())
        });
        let (report, next_memory, cost) = evaluation.await?;
        memory = Arc::new(next_memory);

        server.health.send_replace(Some(Arc::new(report)));
        inputs.evaluated.send_replace(Some(started));

        tokio::select! {
            () = next_round(INTERVAL) => {}
            () = inputs.refresh.notified() => {}
            changed = leadership.changed() => changed?,
            changed = is_ready.changed() => changed?,
        }
        let pause = (cost * PAUSE_PER_COST).clamp(PAUSE_MIN, INTERVAL);
        tokio::time::sleep(pause.saturating_sub(started.elapsed())).await;
    }
}
