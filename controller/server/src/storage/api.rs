//! Serves `skiff storage`. A request only checks and stores the spec, and the leader carries it out.

use super::{guards, machines, one_network, stored};
use crate::ServerState;
use crate::messaging::response::conflict;
use crate::messaging::router::Router;
use crate::operations::claims;
use crate::state::features::ReplicatedStorage;
use crate::volumes::check_servers;
use anyhow::{Result, anyhow, bail, ensure};
use futures_util::future::try_join_all;
use skiff_maintenance::exclusion::{Activity, Kind};
use skiff_routes::storage::{CHANGE, STATUS};
use skiff_storage::observed::{DELETED, TEMPORARY, TRASH, even_capacity_bytes};
use skiff_storage::replicated::{DRIVER, MONITOR_PORT, OSD_PORTS, image_of};
use skiff_storage::request::{Machine, Request};
use skiff_storage::spec::{Membership, Phase, Spec};
use skiff_storage::status::{Health, Status, size};
use skiff_storage_controller::{World, edit, status};
use skiff_view::claims::claim_of;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) fn routes(router: &mut Router<ReplicatedStorage>) {
    router.json(&STATUS, async |call| current_status(&call.server).await.map_err(conflict));
    router.json(&CHANGE, async |call| {
        Box::pin(change(&call.server, &call.user().name, call.request)).await.map_err(conflict)
    });
}

pub(crate) async fn current_status(server: &ServerState) -> Result<Status> {
    Ok(match stored::load(&server.client()?).await? {
        Some((spec, _)) => status::describe(&machines::gather(server, spec).await),
        None if server.view.read().storage_machines().is_empty() => status::disabled(),
        None => Status {
            health: Health::Degraded,
            summary: "Ceph keeps running, but the cluster has lost its settings.".into(),
            problems: vec!["the Secret kube-system/skiff-storage is missing; run `skiff storage enable`".into()],
            ..Status::default()
        },
    })
}

async fn change(server: &Arc<ReplicatedStorage>, user: &str, request: Request) -> Result<Vec<String>> {
    let client = server.client()?;
    let (current, version) = stored::load(&client).await?.unzip();

    let next = match (request, current.clone()) {
        (Request::Enable { machines, size_bytes, image }, current) => {
            let (spec, is_new) = enable(server, current, machines, size_bytes, image.as_deref()).await?;
            if is_new && image.is_none() {
                return Ok(describe(&spec));
            }
            spec
        }
        (Request::CheckStop { .. }, None) => return Ok(Vec::new()),
        (_, None) => bail!("replicated storage is not enabled; see `skiff storage status`"),
        (Request::CheckStop { node }, Some(_)) => {
            return guards::objection_to_stop(server, &node).await?.map_or(Ok(Vec::new()), |reason| bail!(reason));
        }
        (Request::Disable { dry_run }, Some(spec)) => {
            check_unused(server, &current_world(server, spec.clone()).await?)?;
            if dry_run { spec } else { Spec { phase: Phase::Disabling, ..spec } }
        }
        (request, Some(spec)) => reconfigure(server, current_world(server, spec).await?, request).await?,
    };

    let lines = describe(&next);
    if current.as_ref() != Some(&next) {
        let activity = Activity::new(Kind::StorageChange, &unsettled(&next));
        claims::exclusively(&server.server, activity, user, stored::store(&client, next, version.as_deref())).await?;
    }
    Ok(lines)
}

/// The machines whose daemons are joining, leaving or being updated.
fn unsettled(spec: &Spec) -> BTreeSet<String> {
    let daemons = spec.daemons().filter(|daemon| daemon.membership != Membership::Member || daemon.image != spec.image);
    daemons.map(|daemon| daemon.node.clone()).collect()
}

/// The same for the stored spec. Storage that has never run or is being deleted has no data to protect, and one whose
/// spec is unreadable does not change.
pub(crate) async fn changing_machines(server: &ServerState) -> BTreeSet<String> {
    let spec = guards::running_spec(server)
        .await
        .inspect_err(|error| tracing::debug!("cannot read the storage's spec: {error:#}"));
    spec.ok().flatten().as_ref().map(unsettled).unwrap_or_default()
}

async fn current_world(server: &ServerState, spec: Spec) -> Result<World> {
    let world = machines::gather(server, spec).await;
    ensure!(
        !world.is_outdated(),
        "the machines have newer settings than the cluster; run `skiff storage enable` first"
    );
    Ok(world)
}

fn describe(spec: &Spec) -> Vec<String> {
    let machines = spec.staying().map(|osd| {
        let place = osd.disk.as_deref().unwrap_or("a file in its data directory");
        format!("node {}: {} in {place}", osd.daemon.node, size(osd.size_bytes))
    });
    machines.chain([format!("room for up to {} of volumes", size(even_capacity_bytes(spec)))]).collect()
}

/// Returns the spec, and whether it is that of a new Ceph cluster. One that the machines already run is taken over.
async fn enable(
    server: &ServerState,
    current: Option<Spec>,
    named: Vec<Machine>,
    size_bytes: Option<u64>,
    image: Option<&str>,
) -> Result<(Spec, bool)> {
    ensure!(
        current.as_ref().is_none_or(|spec| spec.phase != Phase::Disabling),
        "replicated storage is still being disabled; see `skiff storage status`"
    );
    check_servers(server, &CHANGE).await?;

    let mut live = machines::node_names(server);
    live.retain(|node| machines::is_live(server, node));
    let candidates =
        try_join_all(live.into_iter().map(|node| machines::survey(server, Machine { node, disk: None }))).await?;

    if let Some(mut spec) = edit::recover(current, &candidates)? {
        edit::repeat(&mut spec, &named, size_bytes, image)?;
        return Ok((spec, false));
    }

    ensure!(
        volumes(server).is_empty(),
        "the cluster has replicated volumes, but no running machine has their data; start those machines"
    );
    check_ports(server)?;
    let candidates = if named.is_empty() {
        edit::choose(candidates)
    } else {
        try_join_all(named.into_iter().map(|machine| machines::survey(server, machine))).await?
    };
    one_network::check(server, candidates.iter().map(|candidate| &candidate.machine.node))?;
    Ok((edit::create(&candidates, size_bytes, image.unwrap_or_default())?, true))
}

/// A LoadBalancer Service has its ports on every node.
fn check_ports(server: &ServerState) -> Result<()> {
    for (key, service) in server.view.read().services.iter() {
        let spec = service.spec.iter().filter(|spec| spec.type_.as_deref() == Some("LoadBalancer"));
        let ports = spec.filter(|spec| spec.load_balancer_class.is_none()).flat_map(|spec| spec.ports.iter().flatten());

        for port in ports.filter(|port| port.protocol.as_deref() == Some("TCP")).map(|port| port.port) {
            let is_free = OSD_PORTS.chain([MONITOR_PORT]).all(|needed| i32::from(needed) != port);
            ensure!(is_free, "Ceph needs port {port} of the nodes; give the Service {key} another port");
        }
    }
    Ok(())
}

async fn reconfigure(server: &ServerState, World { mut spec, ceph, .. }: World, request: Request) -> Result<Spec> {
    ensure!(
        spec.phase == Phase::Running,
        "replicated storage is not running yet, or any more; see `skiff storage status`"
    );
    let ceph = ceph.map_err(|error| anyhow!("Ceph does not respond ({error}); start its machines first"))?;

    match request {
        Request::Update { image } => spec.image = image,
        Request::Remove { node } => {
            edit::remove(&mut spec, &node)?;
            edit::check_remaining(&spec, &ceph)?;
        }
        Request::Add { machine, size_bytes, replace } => {
            // A repeated command finds its change under way.
            let is_leaving = |node: &String| spec.daemons().any(|daemon| daemon.node == *node && daemon.is_leaving());
            let replace = replace.filter(|old| !is_leaving(old));
            replace.iter().try_for_each(|old| edit::remove(&mut spec, old))?;

            if !edit::holds_copy(&spec, &machine, size_bytes)? {
                let staying = spec.daemons().filter(|daemon| !daemon.is_leaving()).map(|daemon| &daemon.node);
                one_network::check(server, staying.chain([&machine.node]))?;
                edit::add(&mut spec, &machines::survey(server, machine).await?, size_bytes)?;
            }
            if replace.is_some() {
                edit::check_remaining(&spec, &ceph)?;
            }
        }
        other => bail!("{other:?} changes no machine"),
    }
    Ok(spec)
}

/// The replicated volumes and snapshots in the API.
fn volumes(server: &ServerState) -> Vec<String> {
    let view = server.view.read();
    let volumes = view.persistent_volumes.iter().filter(|(_, volume)| image_of(volume).is_some());
    let volumes = volumes.map(|(key, volume)| match claim_of(volume) {
        Some(claim) if view.is_replicated(&claim) => format!("the claim {claim}"),
        _ => format!("the PersistentVolume {}", key.name),
    });

    let snapshots = view.snapshot_contents.iter().filter(|(_, content)| content.json["spec"]["driver"] == DRIVER);
    volumes.chain(snapshots.map(|(key, _)| format!("the VolumeSnapshotContent {}", key.name))).collect()
}

fn check_unused(server: &ServerState, world: &World) -> Result<()> {
    let volumes = volumes(server);
    ensure!(
        volumes.is_empty(),
        "replicated storage still holds {}; run `skiff volume move CLAIM --class local-path`, or delete them",
        volumes.join(", ")
    );

    let images = world.ceph.iter().flat_map(|ceph| ceph.images.iter().flatten()).map(|(name, _)| name.as_str());
    let orphans: Vec<_> =
        images.filter(|name| ![DELETED, TEMPORARY, TRASH].iter().any(|prefix| name.starts_with(prefix))).collect();
    ensure!(
        orphans.is_empty(),
        "Ceph has volumes without a PersistentVolume: {}; see \"Volumes without a claim\" in docs/tasks/replicated-storage.md",
        orphans.join(", ")
    );
    Ok(())
}
