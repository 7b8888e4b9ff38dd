//! The leader's task that carries out the plan, and the metrics of its last round.

use super::{exclusions, machines, stored};
use crate::ServerState;
use crate::state::Leader;
use crate::state::features::ReplicatedStorage;
use anyhow::Result;
use skiff_apiserver::{Client, UserInfo};
use skiff_daemon::metrics::single;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_json::json;
use skiff_routes::agent::storage::COMMAND;
use skiff_storage::exclusion::Exclusion;
use skiff_storage::status::Health;
use skiff_storage_controller::peering::PeeringWatch;
use skiff_storage_controller::plan::{self, Action};
use skiff_storage_controller::{World, status};
use std::time::{Duration, Instant};

const BUSY_INTERVAL: Duration = Duration::from_secs(1);
const UNHEALTHY_INTERVAL: Duration = Duration::from_secs(5);
const IDLE_INTERVAL: Duration = Duration::from_secs(20);

pub async fn run(leader: Leader<ReplicatedStorage>) -> TaskResult {
    let server = &leader.server;
    let client =
        leader.leading.api.client(UserInfo::apiserver()).with_manager("skiff-server").fenced(leader.leading.term);
    server.storage.send_replace(None);
    leader.leading.wait_for_view().await?;
    let mut peering = Peering { watch: PeeringWatch::default(), started: Instant::now() };

    loop {
        let seen = inputs(&leader);
        let pause = match seen {
            Some(_) => tasks::report(round(server, &client, &mut peering).await).unwrap_or(BUSY_INTERVAL),
            None => {
                server.storage.send_replace(None);
                tasks::report_success();
                Duration::MAX
            }
        };

        let started = Instant::now();
        while started.elapsed() < pause && inputs(&leader) == seen {
            tokio::time::sleep(BUSY_INTERVAL).await;
        }
    }
}

/// A change of these starts a round early.
#[derive(PartialEq)]
struct Inputs {
    spec_version: String,
    nodes: usize,
    live_nodes: usize,
    excluded: Option<Exclusion>,
}

/// `None` if storage is not enabled.
fn inputs(leader: &Leader<ReplicatedStorage>) -> Option<Inputs> {
    let view = leader.server.view.read();
    let spec_version = stored::version(&view)?;
    let liveness = leader.leading.liveness.borrow();
    let live_nodes = liveness.0.keys().filter(|node| liveness.is_live(node)).count();

    Some(Inputs { spec_version, nodes: view.nodes.len(), live_nodes, excluded: exclusions::current(&view) })
}

struct Peering {
    watch: PeeringWatch,
    started: Instant,
}

impl Peering {
    /// Returns whether any group is peering. A failure must not hold up the plan, which may be what helps.
    async fn restart_if_stuck(&mut self, server: &ServerState, world: &World) -> bool {
        let Ok(ceph) = &world.ceph else { return false };
        let stuck = self.watch.observe(&ceph.groups, self.started.elapsed().as_millis() as u64);

        if !stuck.is_empty() {
            tracing::info!(groups = stuck.join(" "), "replicated storage: restarting the peering of stuck groups");
            let commands: Vec<_> = stuck.iter().map(|name| json!({"prefix": "pg repeer", "pgid": name})).collect();
            if let Err(error) = machines::call_any(server, &world.spec, &COMMAND, &commands).await {
                tracing::warn!("replicated storage: cannot restart the peering: {error:#}");
            }
        }
        ceph.groups.iter().any(|group| group.peering_epoch.is_some())
    }
}

/// Takes one step, and returns the pause before the next.
async fn round(server: &ReplicatedStorage, client: &Client, peering: &mut Peering) -> Result<Duration> {
    let Some((spec, version)) = stored::load(client).await? else { return Ok(BUSY_INTERVAL) };
    stored::sync_driver(client, &server.view.read(), &spec).await?;

    let world = machines::gather(server, spec).await;
    let status = status::describe(&world);
    let is_healthy =
        status.health == Health::Healthy && world.nodes.values().all(|report| matches!(report, Some(Ok(_))));
    if server.storage.send_replace(Some(status.clone())).is_none_or(|last| last.health != status.health) {
        tracing::info!(health = ?status.health, "replicated storage: {}", status.summary);
    }

    let pause = if peering.restart_if_stuck(server, &world).await {
        BUSY_INTERVAL
    } else if is_healthy {
        IDLE_INTERVAL
    } else {
        UNHEALTHY_INTERVAL
    };

    let Some(step) = plan::next(&world) else { return Ok(pause) };
    match step.action {
        Action::Wait => return Ok(BUSY_INTERVAL),
        Action::Store(spec) => stored::store(client, *spec, Some(&version)).await?,
        Action::Run(commands) => machines::call_any(server, &world.spec, &COMMAND, &commands).await?,
        Action::DeleteSpec => stored::delete(client).await?,
    }

    tracing::info!("replicated storage: {}", step.activity);
    Ok(BUSY_INTERVAL)
}

pub fn metrics(server: &ReplicatedStorage) -> String {
    let is_leader = server.store.leadership().borrow().is_leader();
    let status = server.storage.borrow().clone();
    let Some(status) =
        status.filter(|status| is_leader && ![Health::Disabled, Health::Starting].contains(&status.health))
    else {
        return String::new();
    };

    let gauges = [
        ("skiff_storage_copies", "Copies online of the least protected data.", status.copies as u64),
        ("skiff_storage_rebuilt_percent", "Progress of a rebuild, or 100.", status.rebuilt_percent.unwrap_or(100)),
        ("skiff_storage_capacity_bytes", "Total size of the volumes that fit.", status.capacity_bytes),
        ("skiff_storage_reserved_bytes", "Total size of volumes and snapshots.", status.reserved_bytes),
        ("skiff_storage_used_bytes", "Disk space that one copy uses.", status.used_bytes),
        ("skiff_storage_problems", "Problems that `skiff storage status` lists.", status.problems.len() as u64),
    ];
    gauges.map(|(name, help, value)| single(name, help, value as f64)).concat()
}
