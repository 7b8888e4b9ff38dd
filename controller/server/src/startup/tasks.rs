//! The background tasks of a server, by when they start. The store and the API server start their own.

use super::boot_clock;
use crate::credentials::{ca, csr_signer, renew, revoked, token_keys};
use crate::membership::{embedded_agent, join, promotion};
use crate::messaging::tunnel;
use crate::nodes::{liveness, welcome};
use crate::state::Leader;
use crate::{
    ServerState, acme, alerts, backup, dns, encryption, health, history, images, maintenance, manifests, rollouts,
    scheduling, settings, storage, timeline, virtual_ip, volumes,
};
use skiff_apiserver::ApiServer;
use skiff_daemon::clock::when_trusted;
use skiff_daemon::tasks::{TaskResult, Tasks};
use skiff_manager::{Candidate, LeaderContext, leadership};
use skiff_reconcile::{Liveness, Settings};
use std::sync::Arc;
use tokio::sync::watch;

/// The tasks that need neither a quorum nor the API.
pub(super) fn spawn_at_start(tasks: &Tasks<Arc<ServerState>>) {
    let options = &tasks.context().options;

    tasks.with(boot_clock::check(&options.data_dir)).spawn("clock", boot_clock::run);
    tasks.spawn("quorum", |server| join::report_missing_quorum(server.store.clone(), server.options.data_dir.clone()));
    tasks.spawn("elections", |server| server.elections.clone().run(server.store.clone()));

    tasks.spawn("alerts", alerts::run);

    tasks.spawn("encryption-keys", encryption::run);
    tasks.spawn("certificate", renew::run);
    tasks.spawn("ca", ca::follow);
    tasks.spawn("revocations", revoked::watch_revocations);

    tasks.spawn("virtual-ip", virtual_ip::holder::run);
    tasks.spawn("virtual-ip-peers", virtual_ip::peers::run);
    tasks.spawn("dns-provider", dns::stored::follow);

    tasks.spawn("health", health::run);
    tasks.spawn("health-disk", health::own::monitor_disk);
    tasks.spawn("health-process", health::own::monitor_process);
    tasks.spawn("health-peers", health::peers::run);
    tasks.spawn("health-probes", health::probes::run);
    tasks.spawn("health-credentials", health::credentials::run);
    tasks.spawn("health-prospects", health::prospects::run);
    tasks.spawn("problem-history", history::problems::record);

    tasks.spawn("fleet", publish_node_state);
    tasks.spawn("welcome", welcome::publish_changes);
    if options.agent_flags.is_some() {
        tasks.spawn("agent", embedded_agent::run);
    }
}

/// The tasks that use the API.
pub(super) fn spawn_when_ready(tasks: &Tasks<Arc<ServerState>>) {
    tasks.spawn("promotion", promotion::run);
    tasks.spawn("settings", settings::sync::follow);
    tasks.spawn("encryption-purge", encryption::purge::run);
    tasks.spawn("admin-kubeconfig", renew::list_servers_in_kubeconfig);
    tasks.spawn("token-keys", token_keys::run);
    tasks.spawn("images", images::replicate);
    tasks.spawn("manifests", manifests::run);
    tasks.spawn("backups", |server| when_trusted(backup::run(server)));
    tasks.spawn("backup-status", backup::publish_status);
    if tasks.context().options.https.is_some() {
        tasks.spawn("https", acme::flags::apply);
    }
    if tasks.context().options.agent_flags.is_some() {
        tasks.spawn("node-role", embedded_agent::keep_role);
    }
}

/// The tasks of each term in which this server is the leader, besides the controllers.
fn spawn_as_leader(tasks: &Tasks<Leader>) {
    tasks.spawn("failure-detector", liveness::detect_failures);
    tasks.spawn("cut-off-nodes", health::cut_off::run);
    tasks.spawn("scheduler", |leader| scheduling::run(leader.leading));
    tasks.spawn("timeline", timeline::run);
    tasks.spawn("rollouts", |leader| rollouts::run(leader.leading));
    tasks.spawn("folders", backup::track_folders);
    tasks.spawn("volume-moves", volumes::run);
    tasks.spawn("kept-files", volumes::carry_files);
    // It runs all maintenance. Its name is a label of metrics.
    tasks.spawn("reboots", maintenance::run);
    tasks.spawn("storage", storage::run);
    tasks.spawn("storage-drain-guards", storage::guard_drains);
    tasks.spawn("storage-failover", storage::fail_over);
    tasks.spawn("storage-faults", storage::watch_machines);
    tasks.spawn("csr-signer", |leader| when_trusted(csr_signer::run(leader)));
    tasks.spawn("dns-records", dns::task::run);
    tasks.spawn("acme", |leader| when_trusted(acme::run(leader)));
    tasks.spawn("csi", |leader| skiff_csi_controller::run(leader.leading, tunnel::dial(leader.server.calls.clone())));
}

/// Starts the task that starts and stops the leader's tasks.
pub(super) fn spawn_leadership(tasks: &Tasks<Arc<ServerState>>, api: &ApiServer) {
    if tasks.context().options.controllers {
        let api = api.clone();
        tasks.spawn("leadership", move |server| lead(server, api.clone()));
    }
}

async fn lead(server: Arc<ServerState>, api: ApiServer) -> TaskResult {
    let candidate = Candidate {
        name: server.options.name.clone(),
        api,
        view: server.view.clone(),
        changes: server.changes.clone(),
        reached: Arc::new(server.publisher.reached(server.view.clone(), server.heartbeats.clone())),
        settings: controller_settings(&server),
        bundles: server.cluster_ca.bundles(),
        virtual_ip: server.virtual_ip.address.subscribe(),
    };

    leadership::run(candidate, |tasks, liveness| {
        let leading = tasks.context().clone();
        server.renewals.lead(leading.term, leading.from_revision);
        spawn_as_leader(&tasks.with(Leader { server: server.clone(), leading, liveness }));
    })
    .await
}

fn controller_settings(server: &ServerState) -> Settings {
    Settings {
        ca: server.cluster_ca.bundle(),
        eviction_grace_ms: server.options.eviction_grace_ms,
        stateful_failover: server.options.stateful_failover,
        event_ttl_seconds: 3600,
        balancer_pool: server.options.balancer_pool.clone(),
        virtual_ip: server.virtual_ip.get(),
        pod_ranges: server.ranges.pods.clone(),
    }
}

async fn publish_node_state(server: Arc<ServerState>) -> TaskResult {
    server.publisher.clone().run(server.view.clone(), server.changes.subscribe(), server.heartbeats.clone()).await;
    anyhow::bail!("the view has stopped")
}

/// Runs the controllers and scheduler without agents, treating every node as live, until dropped. For tests.
pub async fn run_without_agents(api: ApiServer, settings: Settings) -> TaskResult {
    let (view, changes) = skiff_manager::follow(api.objects().clone(), Default::default());
    let term = api.store().leadership().wait_for(|leadership| leadership.is_leader()).await?.term;
    api.ready().await;

    let liveness = watch::Sender::new(Arc::new(Liveness::default()));
    let tasks = Tasks::new(LeaderContext {
        from_revision: api.store().revision(),
        api,
        term,
        view,
        changes,
        liveness: liveness.subscribe(),
        settings: Arc::new(settings),
        reached: Arc::new(|_| true),
        events: Arc::default(),
    });
    tasks.spawn("scheduler", scheduling::run);
    leadership::spawn_controllers(&tasks);
    std::future::pending().await
}
