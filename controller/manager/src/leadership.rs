//! Starts and stops the leader-only tasks with each Raft term. Every write carries the term, so the store rejects
//! in-flight writes from a former leader.

use crate::custom_metrics;
use crate::task;
use crate::term::LeaderContext;
use skiff_api::kinds;
use skiff_apiserver::{ApiServer, PatchType, UserInfo};
use skiff_daemon::clock::{ClockSteps, when_trusted};
use skiff_daemon::supervise;
use skiff_json::json;
use skiff_reconcile::{CONTROLLERS, EndpointProgrammed, Liveness, Settings};
use skiff_view::{Changes, SharedView};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{broadcast, watch};
use tokio::task::JoinSet;

/// Delay before retrying the barrier or the leader Lease write.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The controllers that start, fail or delete objects because of the date alone.
const NEED_TRUSTED_CLOCK: [&str; 4] = ["cronjob", "job", "events", "tokens"];

/// The state a server needs to act as leader.
pub struct Candidate {
    /// The identity written to the leader Lease.
    pub name: String,
    pub api: ApiServer,
    pub view: SharedView,
    pub changes: broadcast::Sender<Changes>,
    pub reached: Arc<EndpointProgrammed>,
    pub settings: Settings,
    /// The CA bundle in PEM. It is published to every namespace, so a change restarts the controllers.
    pub bundles: watch::Receiver<String>,
}

/// Channel on which the leader publishes node liveness.
pub type LivenessSender = Arc<watch::Sender<Arc<Liveness>>>;

/// Runs for the life of the process and runs the controllers while this server is leader. `begin` adds other tasks that
/// stop when the term ends.
pub async fn run(candidate: Candidate, begin: impl Fn(&mut JoinSet<()>, &LeaderContext, LivenessSender)) {
    let Candidate { name, api, view, changes, reached, settings, mut bundles } = candidate;
    let mut leadership = api.store().leadership();
    // Controllers need the bootstrap RBAC roles before they can write.
    api.ready().await;
    loop {
        let Ok(term) = leadership.wait_for(|l| l.is_leader()).await.map(|l| l.term) else { return };
        tracing::info!(term, "this server leads");
        // After the barrier, this member has applied all writes of earlier terms, and their in-flight writes are
        // rejected.
        if let Err(error) = api.store().barrier().await {
            tracing::debug!(term, "barrier at the start of the term failed, retrying: {error}");
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        }
        let from_revision = api.store().revision();
        let settings = Arc::new(Settings { ca: bundles.borrow_and_update().clone(), ..settings.clone() });
        let (liveness_tx, liveness) = watch::channel(Arc::new(Liveness::default()));
        let (view, changes) = (view.clone(), changes.clone());
        let leading = LeaderContext {
            api: api.clone(),
            term,
            from_revision,
            view,
            changes,
            liveness,
            reached: reached.clone(),
            settings,
            events: Arc::default(),
        };
        let mut clock = ClockSteps::subscribe();
        let mut tasks = JoinSet::new();
        begin(&mut tasks, &leading, Arc::new(liveness_tx));
        tasks.spawn(publish_leader_lease(name.clone(), leading.clone()));
        spawn_controllers(&mut tasks, &leading);
        let still_leads = tokio::select! {
            ended = leadership.wait_for(|l| !l.is_leader() || l.term != term) => {
                if ended.is_err() {
                    return;
                }
                false
            }
            // The CA bundle is in every namespace, so reconcile everything again.
            changed = bundles.changed() => changed.is_ok(),
            // Queue deadlines and the times at which nodes were lost are from the old clock.
            _ = clock.stepped() => true,
        };
        if !still_leads {
            tracing::info!(term, "this server no longer leads");
        }
        tasks.shutdown().await;
    }
}

/// Spawns one task per controller.
pub fn spawn_controllers(tasks: &mut JoinSet<()>, leading: &LeaderContext) {
    leading.api.clear_custom_metrics();
    let for_metrics = leading.clone();
    tasks.spawn(supervise::forever("figures", move || custom_metrics::run(for_metrics.clone())));
    for controller in CONTROLLERS {
        let leading = leading.clone();
        let run = supervise::forever(controller.name(), move || task::run(*controller, leading.clone()));
        if NEED_TRUSTED_CLOCK.contains(&controller.name()) {
            tasks.spawn(when_trusted(run));
        } else {
            tasks.spawn(run);
        }
    }
}

/// Publishes the leader's name in the `skiff-leader` Lease. This is informational: Raft decides leadership.
async fn publish_leader_lease(name: String, leading: LeaderContext) {
    // Written as the API server, not as a controller.
    let client = leading.api.client(UserInfo::apiserver()).with_manager("skiff-server").fenced(leading.term);
    let Some(leases) = kinds::by_resource("coordination.k8s.io", "v1", "leases") else { return };
    let now = skiff_api::meta::format_micro_time(leading.api.outside().now());
    let spec = json!({"holderIdentity": name, "leaseDurationSeconds": 1, "acquireTime": now, "renewTime": now,
        "leaseTransitions": leading.term});
    let object = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {"name": "skiff-leader", "namespace": "kube-system"}, "spec": spec});
    loop {
        let patch = json!({"spec": spec});
        let mut written = client.patch(&leases, "kube-system", "skiff-leader", "", PatchType::Merge, &patch).await;
        if written.as_ref().is_err_and(|s| s.code() == 404) {
            written = client.create(&leases, "kube-system", object.clone()).await;
        }
        if written.is_ok() {
            return std::future::pending().await;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
