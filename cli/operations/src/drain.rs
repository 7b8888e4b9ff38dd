//! Requests the drain of a node. The client plans the moves of volumes, because it measures them and the other nodes.

use crate::maintenance::{Session, recent};
use crate::storage;
use crate::volume_moves::follow::{active_moves, follow};
use crate::volume_moves::plan::{Group, Plan, Planner, names};
use crate::whatif::WhatIf;
use anyhow::ensure;
use skiff_failover::pod_moves::is_cordoned;
use skiff_maintenance::procedures::Refusal;
use skiff_routes::operations::{DrainRequest, Request, VolumeMove};
use skiff_storage::local_volumes::LocalVolume;
use skiff_storage::request::Request as StorageRequest;
use skiff_view::{Key, View};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Sees a drain through, or a removal up to its uninstallation. Nothing changes if a volume or a pod cannot leave.
pub async fn run(session: &Session<'_>, mut request: Request, dry_run: bool) -> anyhow::Result<()> {
    let is_repeated = !dry_run && await_turn(session, &request).await?;

    let mut preface = String::new();
    match &mut request {
        _ if is_repeated => {}
        Request::Removal { drain, is_drainable: true, force: true } if !drain.move_volumes => {
            if let Err(error) = prepare(session, drain, dry_run).await {
                eprintln!("continuing because of --force: {error:#}");
                request = Request::Removal { drain: drain.clone(), is_drainable: false, force: true };
            }
        }
        Request::Drain(drain) | Request::Removal { drain, is_drainable: true, .. } => {
            preface = prepare(session, drain, dry_run).await?;
        }
        _ => {}
    }
    session.move_pods(&request, dry_run, &preface).await
}

fn drain_of(request: &Request) -> Option<&DrainRequest> {
    match request {
        Request::Drain(drain) | Request::Removal { drain, .. } => Some(drain),
        _ => None,
    }
}

/// Returns whether the request repeats an open one. Moves of volumes are planned only once other drains have ended.
async fn await_turn(session: &Session<'_>, request: &Request) -> anyhow::Result<bool> {
    let moves_volumes = drain_of(request).is_some_and(|drain| drain.move_volumes);
    let mut step = None;

    loop {
        let mut open = recent(session.api).await?;
        open.retain(|other| other.state.is_open());
        if open.iter().any(|other| other.request.repeats(request)) {
            return Ok(true);
        }

        let (Some(other), true) = (open.iter().find_map(|other| drain_of(&other.request)), moves_volumes) else {
            return Ok(false);
        };
        step.get_or_insert_with(|| {
            session.progress.step(format!("waiting for its turn after the drain of node {}", other.node))
        });
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Adds the moves of volumes to the request, and returns their part of the plan.
async fn prepare(session: &Session<'_>, request: &mut DrainRequest, dry_run: bool) -> anyhow::Result<String> {
    let api = session.api;
    let node = &request.node;

    let view = WhatIf::load(api).await?.view;
    ensure!(view.nodes.get(&Key::new("", node)).is_some(), Refusal::NoSuchNode(node.clone()));
    if storage::is_enabled(api).await? {
        storage::request(api, StorageRequest::CheckStop { node: node.clone() }).await?;
    }
    for earlier in active_moves(&view).filter(|moving| !dry_run && [&moving.from, &moving.to].contains(&node)) {
        follow(api, &view, &earlier, None, session.progress).await?;
    }
    if !request.move_volumes {
        return Ok(String::new());
    }

    let mut text = String::new();
    for plan in plan_moves(&mut Planner::load(api).await?, node).await? {
        plan.submit(api, true).await?;
        text += &plan.to_string();

        let volumes = plan.group.volumes.iter().map(|volume| volume.name.clone()).collect();
        request.moves.push(VolumeMove { volumes, to: plan.to, bytes: plan.size.bytes });
    }
    Ok(text)
}

fn groups_on(view: &View, node: &str) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();

    for (key, volume) in view.persistent_volumes.iter() {
        let is_here = LocalVolume::of(volume).is_some_and(|local| local.node == node);
        let is_grouped = groups.iter().flat_map(|group| &group.volumes).any(|volume| volume.name == key.name);
        if is_here && !is_grouped && volume.metadata.deletion_timestamp.is_none() {
            groups.extend(Group::around(view, &key.name));
        }
    }
    groups
}

async fn plan_moves(planner: &mut Planner<'_>, node: &str) -> anyhow::Result<Vec<Plan>> {
    let others = planner.cluster.view.nodes.iter().filter(|(key, other)| key.name != node && !is_cordoned(other));
    let candidates: Vec<_> = others.map(|(key, _)| key.name.clone()).collect();

    let mut plans = Vec::new();
    for group in groups_on(&planner.cluster.view, node) {
        ensure!(!candidates.is_empty(), "no other node can take {}; add or uncordon one", names(&group.volumes));
        plans.push(planner.plan(group, &candidates).await?);
    }
    Ok(plans)
}
