//! Holds up the drain of a storage machine that must stay online.
//!
//! A drain skips Ceph's static pods, so each machine has a guard pod, which the API server does not evict. The guard
//! exits at once, because only its object is needed. The leader deletes it while the machine is cordoned and may go.

use super::{exclusions, machines, stored};
use crate::ServerState;
use crate::state::Leader;
use crate::state::features::ReplicatedStorage;
use anyhow::{Context as _, Result};
use skiff_apiserver::{Client, DeleteOptions, PatchType, Select, UserInfo};
use skiff_daemon::tasks::{self, TaskResult};
use skiff_json::{Value, json};
use skiff_routes::agent::storage::OBSERVE;
use skiff_storage::replicated::DRIVER;
use skiff_storage::spec::{Phase, Spec};
use skiff_storage::status::{Health, Status};
use skiff_storage_controller::drain::Maintenance;
use skiff_storage_controller::{World, blocked};
use skiff_types::keys::DRAIN_GUARD;
use skiff_types::meta;
use skiff_view::{Change, Changes, Key, View};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::broadcast::Receiver;
use tokio::time::timeout;

const NAMESPACE: &str = "kube-system";
const APP: &str = "ceph-drain-guard";
/// The annotation of the CSIDriver that stores [`Maintenance::turn`].
const TURN: &str = "skiff.dev/drained-machine";
const CORDONED_INTERVAL: Duration = Duration::from_secs(3);
const UNHEALTHY_INTERVAL: Duration = Duration::from_secs(15);
const IDLE_INTERVAL: Duration = Duration::from_secs(600);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn run(leader: Leader<ReplicatedStorage>) -> TaskResult {
    let server = &leader.server;
    let client =
        leader.leading.api.client(UserInfo::apiserver()).with_manager("skiff-server").fenced(leader.leading.term);
    leader.leading.wait_for_view().await?;

    loop {
        let mut changes = leader.leading.changes.subscribe();
        let is_unhealthy = lacks_copies(server.storage.borrow().as_ref());
        let pause = tasks::report(round(server, &client, is_unhealthy).await).unwrap_or(CORDONED_INTERVAL);
        let mut statuses = server.storage.subscribe();

        tokio::select! {
            () = wait_for_input(server, &mut changes) => {}
            _ = statuses.wait_for(|status| lacks_copies(status.as_ref()) != is_unhealthy) => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

fn lacks_copies(status: Option<&Status>) -> bool {
    status.is_some_and(|status| status.health != Health::Healthy)
}

async fn wait_for_input(server: &ServerState, changes: &mut Receiver<Changes>) {
    let is_input = |Change { resource, key, .. }: &Change| match resource.plural.as_str() {
        "nodes" => server.view.read().storage_machines().contains(&key.name),
        "csidrivers" => key.name == DRIVER,
        "pods" => key.namespace == NAMESPACE && key.name.starts_with(APP),
        _ => false,
    };
    while matches!(changes.recv().await, Ok(Changes::These(batch)) if !batch.iter().any(is_input)) {}
}

/// Returns the pause before the next round. The garbage collector deletes the guards with the CSIDriver.
async fn round(server: &ReplicatedStorage, client: &Client, is_unhealthy: bool) -> Result<Duration> {
    if server.view.read().storage_machines().is_empty() {
        return Ok(IDLE_INTERVAL);
    }

    let drivers = stored::kind("storage.k8s.io", "csidrivers")?;
    let Some(driver) = client.find(&drivers, "", DRIVER).await? else { return Ok(CORDONED_INTERVAL) };
    let Some((spec, _)) = stored::load(client).await?.filter(|(spec, _)| spec.phase == Phase::Running) else {
        return Ok(CORDONED_INTERVAL);
    };

    let last_turn = meta::annotation(&driver, TURN).map(String::from);
    let is_any_cordoned = !cordoned(&server.view.read(), &spec).is_empty();
    let maintenance = if !is_any_cordoned && !is_unhealthy {
        None
    } else {
        Some(Maintenance { last_turn: last_turn.clone(), ..observe(server, spec.clone()).await })
    };

    // The turn is stored before its guard is deleted, so that the next leader releases no other machine.
    let turn = maintenance.as_ref().and_then(Maintenance::turn);
    if turn != last_turn.as_ref() {
        let patch = json!({"metadata": {"annotations": {TURN: turn}}});
        client.patch(&drivers, "", DRIVER, "", PatchType::Merge, &patch).await.context("writing the CSIDriver")?;
    }

    let nodes = machine_names(&server.view.read(), &spec);
    let wanted = nodes.iter().filter_map(|node| {
        let reason = match &maintenance {
            Some(maintenance) if maintenance.cordoned.contains(node) => maintenance.objection(node)?.to_string(),
            // A dry run cordons nothing.
            Some(maintenance) => maintenance.objection(node).map(|objection| objection.to_string()).unwrap_or_default(),
            None => String::new(),
        };
        Some(guard(&driver, &spec, node, &reason))
    });
    sync_guards(client, wanted.collect()).await?;

    Ok(match (is_any_cordoned, is_unhealthy) {
        (true, _) => CORDONED_INTERVAL,
        (false, true) => UNHEALTHY_INTERVAL,
        (false, false) => IDLE_INTERVAL,
    })
}

pub(super) async fn running_spec(server: &ServerState) -> Result<Option<Spec>> {
    Ok(stored::load(&server.client()?).await?.map(|(spec, _)| spec).filter(|spec| spec.phase == Phase::Running))
}

/// Why replicated storage cannot spare a machine now.
pub async fn objection_to_stop(server: &ServerState, node: &str) -> Result<Option<String>> {
    let Some(spec) = running_spec(server).await?.filter(|spec| spec.has_daemon_on(node)) else { return Ok(None) };
    Ok(observe(server, spec).await.objection(node).map(|objection| objection.to_string()))
}

/// `None` once replicated storage has all its copies, so that it could lose any one machine.
pub async fn missing_copies(server: &ServerState) -> Result<Option<String>> {
    let Some(spec) = running_spec(server).await? else { return Ok(None) };
    let Maintenance { spec, ceph, .. } = observe(server, spec).await;

    let ceph = ceph.map_err(|error| anyhow::anyhow!("the state of replicated storage is unknown: {error}"))?;
    let is_short = spec.daemons().any(|daemon| ceph.reason_to_stay(&spec, &daemon.node).is_some());
    Ok(is_short.then(|| "replicated storage lacks a copy or a monitor; see `skiff storage status`".into()))
}

/// Collects what the decision needs, from Ceph and the machines themselves.
pub async fn observe(server: &ServerState, spec: Spec) -> Maintenance {
    let observed = timeout(CALL_TIMEOUT, machines::call_any(server, &spec, &OBSERVE, &())).await;
    let ceph = observed.context("Ceph did not respond").flatten().map_err(|error| format!("{error:#}"));
    let nodes = machines::sync(server, &spec, CALL_TIMEOUT).await;

    let view = server.view.read();
    let world = World { spec, nodes, ceph, excluded: exclusions::current(&view) };
    let blocked = blocked::paths(&world);

    let is_ready = |name: &str| {
        let status = view.nodes.get(&Key::new("", name)).and_then(|node| node.status.as_ref());
        let mut conditions = status.into_iter().flat_map(|status| status.conditions.iter().flatten());
        conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
    };

    let has_responded = |name: &str| matches!(world.nodes.get(name), Some(Some(Ok(_))));
    let mut unready = machine_names(&view, &world.spec);
    unready.retain(|name| !has_responded(name) || !is_ready(name));

    let driver = view.csi_drivers.get(&Key::new("", DRIVER));
    let last_turn = driver.and_then(|driver| meta::annotation(&driver.json, TURN)).map(String::from);
    Maintenance {
        cordoned: cordoned(&view, &world.spec),
        spec: world.spec,
        ceph: world.ceph,
        unready,
        blocked,
        last_turn,
    }
}

/// The storage machines that have a Node.
fn machine_names(view: &View, spec: &Spec) -> BTreeSet<String> {
    let names = spec.daemons().map(|daemon| daemon.node.clone());
    names.filter(|name| view.nodes.get(&Key::new("", name)).is_some()).collect()
}

fn cordoned(view: &View, spec: &Spec) -> BTreeSet<String> {
    let is_cordoned = |name: &String| {
        view.nodes.get(&Key::new("", name)).and_then(|node| node.spec.as_ref()?.unschedulable) == Some(true)
    };
    machine_names(view, spec).into_iter().filter(is_cordoned).collect()
}

fn guard(driver: &Value, spec: &Spec, node: &str, reason: &str) -> Value {
    let owner = json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "name": DRIVER,
        "uid": meta::uid(driver), "controller": true});

    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "namespace": NAMESPACE, "name": format!("{APP}-{node}"), "labels": {"app": APP},
            "annotations": {DRAIN_GUARD: reason}, "ownerReferences": [owner],
        },
        "spec": {
            "nodeName": node, "hostNetwork": true, "priorityClassName": "system-node-critical",
            "restartPolicy": "Never", "terminationGracePeriodSeconds": 0, "automountServiceAccountToken": false,
            "tolerations": [{"operator": "Exists"}],
            "containers": [
                {"name": "guard", "image": spec.client_image, "imagePullPolicy": "IfNotPresent", "command": ["true"]},
            ],
        },
    })
}

async fn sync_guards(client: &Client, wanted: Vec<Value>) -> Result<()> {
    let pods = stored::kind("", "pods")?;
    let existing = client.list(&pods, &Select::labels(NAMESPACE, &format!("app={APP}"))).await?.items;

    for guard in &wanted {
        let name = meta::name(guard);
        let reason = meta::annotation(guard, DRAIN_GUARD);
        let written = match existing.iter().find(|pod| meta::name(pod) == name) {
            Some(pod) if meta::annotation(pod, DRAIN_GUARD) == reason => continue,
            Some(_) => {
                let patch = json!({"metadata": {"annotations": {DRAIN_GUARD: reason}}});
                client.patch(&pods, NAMESPACE, name, "", PatchType::Merge, &patch).await
            }
            None => client.create(&pods, NAMESPACE, guard.clone()).await,
        };
        written.with_context(|| format!("writing the pod {NAMESPACE}/{name}"))?;
    }

    for name in existing.iter().map(meta::name).filter(|name| wanted.iter().all(|guard| meta::name(guard) != *name)) {
        let options = DeleteOptions { grace_seconds: Some(0), ..DeleteOptions::default() };
        let deleted = client.delete(&pods, NAMESPACE, name, &options).await;
        deleted.with_context(|| format!("deleting the pod {NAMESPACE}/{name}"))?;
        tracing::info!(pod = %format_args!("{NAMESPACE}/{name}"), "released a machine: replicated storage can spare it");
    }
    Ok(())
}
