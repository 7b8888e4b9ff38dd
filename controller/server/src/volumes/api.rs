//! Starts and cancels moves of volumes, and passes the other requests about volumes on to nodes.

use super::{mover, node, stored};
use crate::ServerState;
use crate::messaging::relay;
use crate::messaging::response::{Reply, conflict};
use crate::messaging::router::{Call, Router};
use crate::operations::claims;
use anyhow::{Context as _, bail, ensure};
use axum::body::Body;
use http::StatusCode;
use skiff_api::status::Status;
use skiff_apiserver::Client;
use skiff_json::{Value, json};
use skiff_maintenance::exclusion::{Activity, Kind};
use skiff_routes::Endpoint;
use skiff_routes::agent::volumes as of_agent;
use skiff_routes::volumes::{self, MoveRequest};
use skiff_routes::{Empty, Route};
use skiff_storage::local_volumes::LocalVolume;
use skiff_storage::volume_classes::Class;
use skiff_storage::volume_moves::{Amount, Move, MovedVolume, Phase, is_restoring};
use skiff_view::{Key, View};
use std::sync::Arc;
use std::time::Duration;

const SERVER_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn routes(router: &mut Router<ServerState>) {
    router
        .json(&volumes::MOVE, async |call| {
            start(&call.server, &call.request, &call.user().name).await.map_err(conflict)
        })
        .on_malformed(malformed);
    router
        .json(&volumes::CANCEL, async |call| cancel(&call.server, &call.request).await.map_err(conflict))
        .on_malformed(malformed);
    router.opaque(&volumes::PROBE, async |_| Err(Status::no_such_resource()));
    router.upload(&volumes::UPLOAD, upload);

    router.opaque(&volumes::SURVEY, |call| call_node(call, &of_agent::SURVEY.endpoint));
    router.opaque(&volumes::UNDELETE, |call| call_node(call, &of_agent::UNDELETE.endpoint));
    router.opaque(&volumes::RESTORE, |call| call_node(call, &of_agent::RESTORE.endpoint));
    router.opaque(&volumes::FOLDER, |call| call_node(call, &of_agent::FOLDER.endpoint));
    router.opaque(&volumes::REPLICATED, |call| call_node(call, &of_agent::REPLICATED.endpoint));
    router.opaque(&volumes::REPLICATED_TRASH, |call| call_storage(call, &of_agent::REPLICATED_TRASH.endpoint));
    router.opaque(&volumes::REPLICATED_UNDELETE, |call| call_storage(call, &of_agent::REPLICATED_UNDELETE.endpoint));
}

/// JSON of another shape gets the same status as on the routes that a node serves.
fn malformed(error: &skiff_json::Error) -> Status {
    if error.is_data() {
        Status::failure(409, "Conflict", error.to_string())
    } else {
        Status::bad_request(error.to_string())
    }
}

async fn call_node(call: Call<ServerState, Value, String>, endpoint: &Endpoint) -> Result<Value, Status> {
    node::call_opaque(&call.server, &call.parameters, endpoint, &call.request).await.map_err(conflict)
}

async fn call_storage(
    Call { server, request, .. }: Call<ServerState, Value>,
    endpoint: &Endpoint,
) -> Result<Value, Status> {
    let machine = node::storage_machine(&server, &server.view.read(), "").map_err(conflict)?;
    node::call_opaque(&server, &machine, endpoint, &request).await.map_err(conflict)
}

async fn upload(call: Call<ServerState, Body, (String, String)>) -> Result<Reply<Empty>, Status> {
    let user = call.user().name;
    let Call { server, parameters: (node, copy), request: body, .. } = call;
    let route = of_agent::UPLOAD.at(copy);

    // COMPAT(0.4): those clients do not announce their restore.
    let upload = node::while_alive(&server, &node, node::upload(&server, &node, &route, body));
    claims::exclusively(&server, Activity::new(Kind::Restore, [&node]), &user, upload)
        .await
        .map(|_| Reply::json(&Empty {}))
        .map_err(conflict)
}

async fn current_view(server: &ServerState) -> anyhow::Result<Arc<View>> {
    server.store.barrier().await?;
    Ok(server.view.read())
}

/// Stores the move for the leader.
async fn start(server: &Arc<ServerState>, request: &MoveRequest, user: &str) -> anyhow::Result<Move> {
    let mut moving = check(server, request).await?;
    if !request.dry_run {
        claims::exclusively(server, Activity::of_move(&moving), user, store_new(&server.client()?, &mut moving))
            .await?;
    }
    Ok(moving)
}

/// The drain already excludes other work.
pub(crate) async fn start_for_drain(
    server: &ServerState,
    client: &Client,
    request: &MoveRequest,
) -> anyhow::Result<()> {
    store_new(client, &mut check(server, request).await?).await
}

/// Checks everything that can be known beforehand.
async fn check(server: &ServerState, request: &MoveRequest) -> anyhow::Result<Move> {
    let view = current_view(server).await?;
    let moving = match request.class {
        Some(class) => describe_class_change(server, &view, request, class)?,
        None => describe(&view, &request.volumes, &request.to)?,
    };
    ensure!(moving.class.is_some() || moving.from != moving.to, "the volume is on node {} already", moving.to);
    ensure!(view.nodes.get(&Key::new("", &moving.to)).is_some(), "there is no node {}", moving.to);
    if let Some(other) = request.volumes.iter().find_map(|name| active_move(&view, name)) {
        bail!("a move of {} to {} has not ended; see `skiff volume ls`", other.volumes[0], other.destination());
    }

    check_servers(server, &volumes::PROBE).await?;
    check_nodes(server, &moving).await?;
    mover::evict_pods(&server.client()?, &view, &moving, true).await?;
    Ok(moving)
}

fn describe(view: &View, names: &[String], to: &str) -> anyhow::Result<Move> {
    let mut from = None;
    let mut volumes = Vec::new();

    for name in names {
        let volume =
            view.persistent_volumes.get(&Key::new("", name)).with_context(|| format!("there is no volume {name}"))?;
        let local = LocalVolume::of(volume).with_context(|| format!("{name} is not a local-path volume"))?;
        ensure!(*from.get_or_insert(local.node) == local.node, "the volumes are on different nodes");

        let directories = view.persistent_volumes.values().filter_map(|other| LocalVolume::of(other));
        let is_same =
            directories.filter(|other| other.directory == local.directory && [local.node, to].contains(&other.node));
        ensure!(is_same.count() == 1, "another PersistentVolume also has the directory {}", local.directory);

        // A released volume still names its former claim, whose name may be in use again.
        let is_released = volume.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Released"));
        let described = MovedVolume::of(volume).context("the volume has no name")?;
        volumes.push(if is_released { MovedVolume { claim: String::new(), ..described } } else { described });
    }

    let from = from.context("no volume is named")?.into();
    Ok(Move { id: 0, from, to: to.into(), class: None, volumes, phase: Phase::Copying, error: String::new() })
}

fn describe_class_change(
    server: &ServerState,
    view: &View,
    request: &MoveRequest,
    class: Class,
) -> anyhow::Result<Move> {
    let [name] = &request.volumes[..] else { bail!("one volume changes its class at a time") };
    if class == Class::Replicated {
        let moving = describe(view, &request.volumes, "")?;
        let volume = &moving.volumes[0];
        let has_one_writer = volume.access_modes.iter().all(|mode| mode.starts_with("ReadWriteOnce"));
        ensure!(has_one_writer, "{volume} cannot move: the class supports only ReadWriteOnce and ReadWriteOncePod");
        return Ok(Move { to: node::storage_machine(server, view, &moving.from)?, class: Some(class), ..moving });
    }

    let stored =
        view.persistent_volumes.get(&Key::new("", name)).with_context(|| format!("there is no volume {name}"))?;
    let volume = MovedVolume::of_replicated(stored).with_context(|| format!("{name} is not a replicated volume"))?;
    ensure!(!is_restoring(stored), "the restore of {volume} is not complete; repeat `skiff backup restore` first");

    let target = Some(LocalVolume { node: &request.to, directory: name });
    let is_free = view.persistent_volumes.values().all(|other| LocalVolume::of(other) != target);
    ensure!(is_free, "another PersistentVolume also has the directory {name}");

    Ok(Move {
        id: 0,
        from: node::snapshot_reader(server, view, &Key::new(&volume.namespace, &volume.claim))?,
        to: request.to.clone(),
        class: Some(class),
        volumes: vec![volume],
        phase: Phase::Copying,
        error: String::new(),
    })
}

fn active_move(view: &View, volume: &str) -> Option<Move> {
    stored::moves(view).into_iter().find(|moving| moving.phase.is_active() && moving.includes(volume))
}

async fn store_new(client: &Client, moving: &mut Move) -> anyhow::Result<()> {
    moving.id = client.revision();
    stored::update(client, &moving.volumes[0].name, |volume| {
        // A new state would replace the only reference to that image.
        let has_image = |other: &Move| other.phase == Phase::RolledBack && other.class == Some(Class::Replicated);
        if let Some(other) = Move::of(volume).filter(has_image) {
            bail!("node {} has yet to delete the copy of an earlier move; wait for it, or delete that node", other.to);
        }

        let is_idle = Move::of(volume).is_none_or(|other| !other.phase.is_active());
        let is_there = moving.is_at_source(&moving.volumes[0], volume);
        ensure!(is_idle && is_there, "another move has started meanwhile; see `skiff volume ls`");
        stored::with_state(volume, json!({}), Some(moving))
    })
    .await
}

/// COMPAT(0.2): fails if a server does not know this route. As the leader, it would leave the work where it is.
pub(crate) async fn check_servers<Q, R>(server: &ServerState, route: &Route<Q, R>) -> anyhow::Result<()> {
    for member in server.store.members().iter().filter(|member| member.id != server.store.id()) {
        let probe = relay::upload(server, &member.name, "system:skiff-volumes", route, Body::empty());
        if let Ok(Ok(response)) = tokio::time::timeout(SERVER_TIMEOUT, probe).await {
            // This release rejects the empty body instead.
            let is_older = response.status() == StatusCode::NOT_FOUND;
            ensure!(!is_older, "server {} runs an older release; run `skiff upgrade`", member.name);
        }
    }
    Ok(())
}

/// The client checks the space for a change of class, and the first pass fails if that is too little.
async fn check_nodes(server: &ServerState, moving: &Move) -> anyhow::Result<()> {
    if moving.class == Some(Class::LocalPath) {
        return Ok(());
    }

    let directories: Vec<_> = moving.volumes.iter().map(|volume| volume.directory.clone()).collect();
    let source = node::call(server, &moving.from, &of_agent::SURVEY, &directories).await?;
    for volume in &moving.volumes {
        if let Some(problem) = source.problems.get(&volume.directory) {
            bail!("{volume} cannot move: {problem}");
        }
    }

    if moving.class.is_some() {
        return Ok(());
    }

    let target = node::call(server, &moving.to, &of_agent::SURVEY, &Vec::new()).await?;
    let needed: Amount = source.used.into_values().sum();
    ensure!(needed.fits_in(target.spare), "node {} has too little space; free some, or choose another node", moving.to);
    Ok(())
}

/// Rolls back a volume's move. If none is stored, as after a restore of the cluster, it still ends the node's hold.
async fn cancel(server: &ServerState, volume: &str) -> anyhow::Result<Move> {
    let view = current_view(server).await?;
    let cancelled = |moving| Move { phase: Phase::RollingBack, error: "the move was cancelled".into(), ..moving };

    let Some(active) = active_move(&view, volume) else {
        let mut moving = cancelled(describe(&view, &[volume.to_owned()], "")?);
        store_new(&server.client()?, &mut moving).await?;
        return Ok(moving);
    };

    stored::update(&server.client()?, &active.volumes[0].name, |volume| {
        let undecided = Move::of(volume).filter(|moving| moving.id == active.id && moving.phase != Phase::Switched);
        let undecided = undecided
            .with_context(|| format!("the volume is on {} already; move it back instead", active.destination()))?;
        stored::with_state(volume, json!({}), Some(&cancelled(undecided)))
    })
    .await?;
    Ok(cancelled(active))
}
