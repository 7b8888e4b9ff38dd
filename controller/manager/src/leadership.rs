//! Starts and stops the leader-only tasks with each Raft term. Every write carries the term, so the store rejects
//! in-flight writes from a former leader.

use crate::custom_metrics;
use crate::task;
use crate::term::LeaderContext;
use anyhow::Context as _;
use skiff_api::kinds;
use skiff_apiserver::{ApiServer, PatchType, UserInfo};
use skiff_daemon::clock::{ClockSteps, when_trusted};
use skiff_daemon::tasks::{self, TaskResult, Tasks};
use skiff_json::json;
use skiff_reconcile::{CONTROLLERS, EndpointProgrammed, Liveness, Settings};
use skiff_view::{Changes, SharedView};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{broadcast, watch};

/// Delay before retrying the barrier. The cluster has no controllers meanwhile, so there is no backoff.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A CRD that is deleted during the wait never arrives, so the task then starts again.
const KINDS_TIMEOUT: Duration = Duration::from_secs(5);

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
    /// It is in the status of Ingresses and Services, so a change restarts the controllers too.
    pub virtual_ip: watch::Receiver<Option<std::net::IpAddr>>,
}

/// Channel on which the leader publishes node liveness.
pub type LivenessSender = Arc<watch::Sender<Arc<Liveness>>>;

/// Runs the controllers whenever this server is the leader. `on_lead` adds other tasks that stop when the term ends.
pub async fn run(mut candidate: Candidate, on_lead: impl Fn(&Tasks<LeaderContext>, LivenessSender)) -> TaskResult {
    let api = candidate.api.clone();
    let mut leadership = api.store().leadership();
    // Controllers need the bootstrap RBAC roles before they can write.
    api.ready().await;
    // Without the Gateways, they would give away their ports and addresses.
    let resources = api.loaded_resources().await.map_err(|status| anyhow::anyhow!("{}", status.message))?;
    let mut revision = candidate.view.revision.clone();
    let loaded = revision.wait_for(|_| candidate.view.read().has_kinds(&resources));
    tokio::time::timeout(KINDS_TIMEOUT, loaded).await.context("the view lacks some custom resources")??;

    loop {
        let term = leadership.wait_for(|leadership| leadership.is_leader()).await?.term;

        // After the barrier, this member has applied all writes of earlier terms, and their in-flight writes are
        // rejected.
        if let Err(error) = api.store().barrier().await {
            tasks::report_item_error(&format_args!("starting the term {term}: {error}"));
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        }
        tasks::report_success();
        tracing::info!(term, "this server leads");

        let mut clock = ClockSteps::subscribe();
        let liveness = Arc::new(watch::Sender::new(Arc::new(Liveness::default())));
        let tasks = Tasks::within(api.store().stop_token(), candidate.context(term, &liveness));
        let name = candidate.name.clone();
        on_lead(&tasks, liveness);
        tasks.spawn("leader-lease", move |leader| publish_leader_lease(name.clone(), leader));
        spawn_controllers(&tasks);

        tokio::select! {
            _ = leadership.wait_for(|leadership| !leadership.is_leader() || leadership.term != term) => {
                tracing::info!(term, "this server no longer leads");
            }
            // The CA bundle is in every namespace, so reconcile everything again.
            changed = candidate.bundles.changed() => changed?,
            changed = candidate.virtual_ip.changed() => changed?,
            // Queue deadlines and the times at which nodes were lost are from the old clock.
            _ = clock.stepped() => {}
        }
        tasks.shutdown().await;
    }
}

impl Candidate {
    fn context(&mut self, term: u64, liveness: &LivenessSender) -> LeaderContext {
        LeaderContext {
            api: self.api.clone(),
            term,
            from_revision: self.api.store().revision(),
            view: self.view.clone(),
            changes: self.changes.clone(),
            liveness: liveness.subscribe(),
            reached: self.reached.clone(),
            settings: Arc::new(Settings {
                ca: self.bundles.borrow_and_update().clone(),
                virtual_ip: *self.virtual_ip.borrow_and_update(),
                ..self.settings.clone()
            }),
            events: Arc::default(),
        }
    }
}

/// Spawns one task per controller.
pub fn spawn_controllers(tasks: &Tasks<LeaderContext>) {
    tasks.context().api.clear_custom_metrics();
    tasks.spawn("custom-metrics", custom_metrics::run);

    for controller in CONTROLLERS {
        let name = controller.name();
        if NEED_TRUSTED_CLOCK.contains(&name) {
            tasks.spawn(name, |leader| when_trusted(task::run(*controller, leader)));
        } else {
            tasks.spawn(name, |leader| task::run(*controller, leader));
        }
    }
}

/// Publishes the leader's name in the `skiff-leader` Lease. This is informational: Raft decides leadership.
async fn publish_leader_lease(name: String, leader: LeaderContext) -> TaskResult {
    // Written as the API server, not as a controller.
    let client = leader.api.client(UserInfo::apiserver()).with_manager("skiff-server").fenced(leader.term);
    let leases = kinds::by_resource("coordination.k8s.io", "v1", "leases").context("Leases are not served")?;

    let now = skiff_types::meta::format_micro_time(leader.api.outside().now());
    let spec = json!({"holderIdentity": name, "leaseDurationSeconds": 1, "acquireTime": now, "renewTime": now,
        "leaseTransitions": leader.term});
    let patch = json!({"spec": spec});
    let mut result = client.patch(&leases, "kube-system", "skiff-leader", "", PatchType::Merge, &patch).await;

    if result.as_ref().is_err_and(|status| status.code() == 404) {
        let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": "skiff-leader", "namespace": "kube-system"}, "spec": spec});
        result = client.create(&leases, "kube-system", lease).await;
    }
    result.map(drop).context("writing the Lease skiff-leader")
}
