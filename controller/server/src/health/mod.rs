//! Keeps this server's list of problems. Every server observes and evaluates the cluster by itself, in memory, so the
//! list needs neither a leader nor a quorum, and writes nothing. Only [`cut_off`] acts on it.

mod api;
mod certificates;
pub mod cut_off;
mod observer;
pub mod own;
pub mod peers;

pub use api::service;

use crate::ServerState;
use crate::state::health_inputs::PAUSE_MIN;
use observer::Observer;
use skiff_daemon::metrics::{family, labels};
use skiff_daemon::polling::next_round;
use skiff_daemon::tasks::TaskResult;
use skiff_health::observed::INTERVAL;
use skiff_health_controller::{Memory, evaluate};
use std::sync::Arc;
use std::time::Instant;

/// In a large cluster, evaluations take at most this share of the time.
const PAUSE_PER_COST: u32 = 20;
const SERIES_MAX: usize = 500;

pub async fn run(server: Arc<ServerState>) -> TaskResult {
    let inputs = &server.health_inputs;
    let mut leadership = server.store.leadership();
    let mut is_ready = server.is_ready.subscribe();
    let mut observer = Observer::default();
    let mut memory = Memory::default();

    loop {
        let started = Instant::now();
        let mut seen = observer.observe(&server).await;
        let known_sites = observer.sites_at(seen.view.revision);

        let evaluation = tokio::task::spawn_blocking(move || {
            let begun = Instant::now();
            seen.sites = known_sites.unwrap_or_else(|| Arc::new(skiff_reconcile::sites::sites(&seen.view)));
            let (report, memory) = evaluate(&seen, &memory);
            (report, memory, seen, begun.elapsed())
        });
        let (report, next_memory, seen, cost) = evaluation.await?;
        memory = next_memory;
        observer.keep_sites(seen.view.revision, seen.sites.clone());
        // An old view would keep replaced objects in memory.
        drop(seen);

        server.health.send_replace(Some(Arc::new(report)));
        inputs.evaluated.send_replace(Some(started));

        tokio::select! {
            () = next_round(INTERVAL) => {}
            () = inputs.refresh.notified() => {}
            changed = leadership.changed() => changed?,
            changed = is_ready.changed() => changed?,
        }
        let pause = (cost * PAUSE_PER_COST).clamp(PAUSE_MIN, 2 * INTERVAL);
        tokio::time::sleep(pause.saturating_sub(started.elapsed())).await;
    }
}

pub fn metrics(server: &ServerState) -> String {
    let Some(report) = server.health.borrow().clone() else { return String::new() };

    let series = report.problems.iter().take(SERIES_MAX).map(|problem| {
        let kind = format!("{:?}", problem.kind);
        let severity = format!("{:?}", problem.severity).to_lowercase();
        let cause = problem.cause.as_ref().map(ToString::to_string).unwrap_or_default();
        let subject = problem.subject.to_string();
        (labels(&[("kind", &kind), ("subject", &subject), ("severity", &severity), ("cause", &cause)]), 1.0)
    });
    family("skiff_problem", "A problem that `skiff status` lists.", series)
}
