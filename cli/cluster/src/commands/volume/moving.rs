//! `skiff volume move`: stores a move and follows it. The leader carries it out, also if this command exits.

use super::plan::{Group, Planner, names, pods_of};
use super::{class, ls};
use anyhow::{Context as _, bail, ensure};
use k8s_openapi::api::core::v1::PersistentVolume;
use skiff_client::Api;
use skiff_console::print::print_text;
use skiff_console::progress::ProgressArgs;
use skiff_json::json;
use skiff_operations::connection::ClusterArgs;
use skiff_operations::errors::is_missing;
use skiff_operations::polling::Poller;
use skiff_operations::volumes;
use skiff_operations::whatif::WhatIf;
use skiff_types::local_volumes::LocalVolume;
use skiff_types::replicated::{self, image_of};
use skiff_types::volume_classes::Class;
use skiff_types::volume_moves::{Move, MovedVolume, Phase};
use skiff_view::claims::volume_name;
use skiff_view::{Key, View};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the command waits for the API to return, or for a node that the end of the move needs.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
const READY_TIMEOUT: Duration = Duration::from_secs(300);

/// Move a volume to another node or class; its pods restart once
#[derive(clap::Args, Debug)]
pub struct Options {
    /// The claim: NAME or NAMESPACE/NAME
    claim: String,
    /// The node to move it to, with the other local-path volumes of its pods
    #[arg(long, value_name = "NODE", required_unless_present_any = ["cancel", "class"])]
    to: Option<String>,
    /// The class to move it to; a local-path volume goes to the node of its pod, unless --to names another
    #[arg(long, value_parser = [Class::Replicated.name(), Class::LocalPath.name()])]
    class: Option<String>,
    /// Only check the move, and print its size and the expected downtime
    #[arg(long)]
    dry_run: bool,
    /// Roll back the claim's move
    #[arg(long, conflicts_with_all = ["to", "class", "dry_run"])]
    cancel: bool,
    #[command(flatten)]
    progress: ProgressArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(options: Options) -> anyhow::Result<()> {
    let api = options.cluster.api()?;
    let key = volumes::claim_key(&options.claim, &api.namespace)?;
    let mut planner = Planner::load(&api).await?;
    let view = &planner.cluster.view;

    let claim = view
        .persistent_volume_claims
        .get(&key)
        .with_context(|| format!("there is no claim {key}; see `skiff volume ls`"))?;
    let volume =
        volume_name(claim).with_context(|| format!("{key} has no volume yet; it gets one on its first pod's node"))?;
    let immovable = || format!("{key} cannot move: it is ephemeral, deleted, or not a local-path or replicated volume");
    let stored = view.volume_of(&key).with_context(|| format!("{key} is not bound to the volume that it names"))?;
    let moved = MovedVolume::of(stored).or_else(|| MovedVolume::of_replicated(stored)).with_context(immovable)?;
    let node = LocalVolume::of(stored).map(|local| local.node);
    let earlier = active_moves(view).find(|moving| moving.includes(volume));

    if options.cancel {
        ensure!(node.is_some() || earlier.is_some(), "{key} is on replicated storage, and is not moving");
        let cancelled = volumes::call(&api, "cancel", json!(volume)).await?;
        wait_for_end(&api, &cancelled, None, options.progress).await?;
        return print_text(&format!("{key} stays on {}\n", cancelled.origin()));
    }

    let wants_replicated = options.class.as_deref() == Some(replicated::CLASS);
    if let Some(to) = &options.to {
        ensure!(!wants_replicated, "a replicated volume belongs to no node; leave out --to");
        ensure!(view.nodes.get(&Key::new("", to)).is_some(), "there is no node {to:?}; see `skiff get nodes`");
    }

    let is_wanted = |node: &str| options.to.as_deref().is_none_or(|to| to == node);
    if let Some(earlier) = earlier {
        let is_same = (earlier.class == Some(Class::Replicated)) == wants_replicated && is_wanted(&earlier.to);
        if is_same && !options.dry_run {
            return follow(&api, &earlier, None, options.progress).await;
        }
        bail!("a move of {key} to {} has not ended; see `skiff volume ls`", earlier.destination());
    }

    let plan = match node {
        Some(node) if wants_replicated => class::to_replicated(&api, view, moved, node).await?,
        Some(node) if is_wanted(node) => return print_text(&format!("{key} is on node {node} already\n")),
        Some(_) => {
            let group = Group::around(view, volume).with_context(immovable)?;
            planner.plan(group, options.to.as_slice()).await?
        }
        None if wants_replicated => return print_text(&format!("{key} is on replicated storage already\n")),
        None if options.class.is_some() => class::to_local(&api, &mut planner, moved, options.to).await?,
        None => bail!(
            "{key} is replicated, and follows its pod to any node; to keep it on one node, add --class local-path"
        ),
    };

    let moving = plan.submit(&api, options.dry_run).await?;
    print_text(&plan.to_string())?;
    if options.dry_run {
        return Ok(());
    }
    follow(&api, &moving, Some(plan.size.bytes).filter(|_| !wants_replicated), options.progress).await
}

pub fn active_moves(view: &View) -> impl Iterator<Item = Move> {
    view.persistent_volumes.values().filter_map(|volume| Move::of(volume)).filter(|moving| moving.phase.is_active())
}

/// Waits until the volumes have moved and their pods are ready.
pub async fn follow(api: &Api, moving: &Move, bytes: Option<u64>, progress: ProgressArgs) -> anyhow::Result<()> {
    let claims = names(&moving.volumes);
    let volume = wait_for_end(api, moving, bytes, progress).await?;
    let has_arrived = match moving.class {
        Some(Class::Replicated) => image_of(&volume).is_some(),
        _ => LocalVolume::of(&volume).is_some_and(|local| local.node == moving.to),
    };
    if !has_arrived {
        let reason = Move::of(&volume).map_or("the move was removed".into(), |stored| stored.error);
        bail!("{claims} stays on {}, with all its data: {reason}", moving.origin());
    }

    print_text(&format!("moved {claims} to {}\n", moving.destination()))?;
    if let Some(class) = moving.class {
        print_text(&format!(
            "its manifest still applies; a claim that is created anew needs `storageClassName: {}`\n",
            class.name()
        ))?;
    }

    let step = progress.step("waiting for the pods");
    let poller = Poller::new(2 * POLL_INTERVAL, READY_TIMEOUT);
    loop {
        poller.pause().await;
        let view = WhatIf::load(api).await?.view;
        let mut pods = moving.volumes.iter().flat_map(|volume| pods_of(&view, volume));
        let Some(pod) = pods.find(|key| view.pods.get(key).is_some_and(|pod| !pod.is_ready())) else { return Ok(()) };

        step.set_message(format!("waiting for the pod {pod}"));
        let Key { namespace, name } = &pod;
        ensure!(!poller.has_expired(), "the pod {pod} is not ready; see `skiff describe pod {name} -n {namespace}`");
    }
}

/// Returns the move's first volume once the move is no longer active.
async fn wait_for_end(
    api: &Api,
    moving: &Move,
    bytes: Option<u64>,
    progress: ProgressArgs,
) -> anyhow::Result<PersistentVolume> {
    let claims = names(&moving.volumes);
    let message = |moving: &Move| format!("{claims}: {}", ls::describe(moving).unwrap_or_default());
    let step = progress.step(message(moving));
    if let Some(bytes) = bytes {
        step.bytes().set_length(bytes);
    }

    let path = format!("/api/v1/persistentvolumes/{}", moving.volumes[0].name);
    let mut last_working = Instant::now();
    loop {
        sleep(POLL_INTERVAL).await;
        let is_overdue = last_working.elapsed() > OUTAGE_MAX;
        let volume = match timeout(REQUEST_TIMEOUT, api.get(&path)).await.unwrap_or_else(|late| Err(late.into())) {
            Ok(volume) => skiff_json::from_value(volume)?,
            Err(error) if is_missing(&error) => bail!("the volume of {claims} was deleted"),
            Err(error) if is_overdue => return Err(error.context("the move continues; see `skiff volume ls`")),
            Err(_) => continue,
        };

        // Another move cannot start until an unused image is deleted.
        let deletes_image =
            |current: &Move| current.phase == Phase::RolledBack && current.class == Some(Class::Replicated);
        let has_work = |current: &Move| current.phase.is_active() || deletes_image(current) && !is_overdue;
        let current = Move::of(&volume).filter(|current| current.id == moving.id && has_work(current));
        let Some(current) = current else { return Ok(volume) };
        step.set_message(message(&current));
        if !matches!(current.phase, Phase::Copying | Phase::Stopping) {
            ensure!(
                !is_overdue,
                "{}. That waits for a node, and continues by itself; see `skiff doctor`",
                message(&current)
            );
            continue;
        }

        last_working = Instant::now();
        if let Ok(Ok(survey)) = timeout(REQUEST_TIMEOUT, volumes::survey(api, &moving.to, &[])).await {
            let received =
                moving.volumes.iter().filter_map(|volume| survey.received.get(&moving.copy_of(volume).directory));
            step.bytes().set_position(received.fold(0, |sum, bytes| bytes.saturating_add(sum)));
        }
    }
}
