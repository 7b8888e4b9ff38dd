//! Follows a move until its volumes have arrived and their pods are ready.

use super::plan::names;
use crate::volumes;
use crate::whatif::{WhatIf, set_pods};
use anyhow::{Context as _, bail, ensure};
use skiff_client::kinds::{
    PersistentVolume, PersistentVolumeClaim, Pod, PodExt as _, PodSpecExt as _, ResourceExt as _,
};
use skiff_client::{Api, Selector};
use skiff_console::print::print_text;
use skiff_console::progress::ProgressArgs;
use skiff_maintenance::procedures::recovery::VolumeUsers;
use skiff_storage::local_volumes::LocalVolume;
use skiff_storage::replicated::image_of;
use skiff_storage::volume_classes::Class;
use skiff_storage::volume_moves::{Move, MovedVolume, Phase};
use skiff_view::View;
use skiff_view::claims::volume_name;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// How often the progress bar reads the bytes that the target has received.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// The time for controllers to replace the pods that the move has stopped.
const REPLACEMENT_DELAY: Duration = Duration::from_millis(500);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the command waits for the API to return, or for a node that the end of the move needs.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

const READY_TIMEOUT: Duration = Duration::from_secs(300);

pub fn active_moves(view: &View) -> impl Iterator<Item = Move> {
    view.persistent_volumes.values().filter_map(|volume| Move::of(volume)).filter(|moving| moving.phase.is_active())
}

/// Waits until the volumes have moved and their pods serve as they did in `before`.
pub async fn follow(
    api: &Api,
    before: &View,
    moving: &Move,
    bytes: Option<u64>,
    progress: ProgressArgs,
) -> anyhow::Result<()> {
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

    wait_for_pods(api, &moving.volumes, progress).await?;
    let users = VolumeUsers::of(before, moving.volumes.iter().map(|volume| &volume.name));
    wait_until_served(api, &users, progress).await
}

/// A pod without a probe is ready before it listens, and a controller may have created no pod at all.
async fn wait_until_served(api: &Api, users: &VolumeUsers, progress: ProgressArgs) -> anyhow::Result<()> {
    let mut view = WhatIf::load_with_workloads(api).await?.view;
    if users.unrecovered(&view).is_none() {
        return Ok(());
    }

    let _step = progress.step("waiting until the pods listen");
    let mut updated = Ok(());
    let mut pods = api.all::<Pod>().watch(&Selector::ALL);
    pods.until(READY_TIMEOUT, |pods| {
        updated = set_pods(&mut view, pods);
        updated.is_err() || users.unrecovered(&view).is_none()
    })
    .await?;
    updated?;

    match users.unrecovered(&view) {
        Some(workload) => bail!("the volume has moved, but only {workload}; see `skiff status`"),
        None => Ok(()),
    }
}

async fn wait_for_pods(api: &Api, volumes: &[MovedVolume], progress: ProgressArgs) -> anyhow::Result<()> {
    let step = progress.step("waiting for the pods");
    let begun = Instant::now();
    sleep(REPLACEMENT_DELAY).await;

    for MovedVolume { name, namespace, claim, .. } in volumes.iter().filter(|volume| !volume.claim.is_empty()) {
        let stored = api.namespaced::<PersistentVolumeClaim>(namespace).get_opt(claim).await?;
        if stored.as_ref().and_then(volume_name) != Some(name) {
            continue;
        }

        let mut pods = api.namespaced::<Pod>(namespace).watch(&Selector::ALL);
        pods.until(READY_TIMEOUT.saturating_sub(begun.elapsed()), |pods| {
            let Some(pod) = unready_pod(pods, claim) else { return true };
            step.set_message(format!("waiting for the pod {namespace}/{pod}"));
            false
        })
        .await?;

        if let Some(pod) = unready_pod(pods.items(), claim) {
            bail!("the pod {namespace}/{pod} is not ready; see `skiff describe pod {pod} -n {namespace}`");
        }
    }
    Ok(())
}

fn unready_pod<'p>(pods: &'p [Pod], claim: &str) -> Option<&'p str> {
    let mut active = pods.iter().filter(|pod| !pod.phase().is_terminal() && !pod.is_being_deleted());
    active.find(|pod| !pod.is_ready() && pod.claim_names().any(|name| name == claim)).map(Pod::name)
}

/// Returns the move's first volume once the move is no longer active.
pub async fn wait_for_end(
    api: &Api,
    moving: &Move,
    bytes: Option<u64>,
    progress: ProgressArgs,
) -> anyhow::Result<PersistentVolume> {
    let claims = names(&moving.volumes);
    let message = |moving: &Move| format!("{claims}: {}", describe(moving).unwrap_or_default());
    let step = progress.step(message(moving));
    if let Some(bytes) = bytes {
        step.bytes().set_length(bytes);
    }

    let mut watch = api.all::<PersistentVolume>().watch_one(&moving.volumes[0].name);
    let mut last_working = Instant::now();
    loop {
        let change = timeout(PROGRESS_INTERVAL, watch.changed()).await;
        let is_overdue = last_working.elapsed() > OUTAGE_MAX;
        if is_overdue && let Ok(Err(error)) = change {
            return Err(error).context("the move continues; see `skiff volume ls`");
        }
        if !watch.is_synced() {
            continue;
        }
        let Some(volume) = watch.items().first() else { bail!("the volume of {claims} was deleted") };

        // Another move cannot start until an unused image is deleted.
        let deletes_image =
            |current: &Move| current.phase == Phase::RolledBack && current.class == Some(Class::Replicated);
        let has_work = |current: &Move| current.phase.is_active() || deletes_image(current) && !is_overdue;
        let current = Move::of(volume).filter(|current| current.id == moving.id && has_work(current));
        let Some(current) = current else { return Ok(volume.clone()) };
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

/// The state of a move that has work left.
pub fn describe(moving: &Move) -> Option<String> {
    let Move { class, phase, error, .. } = moving;
    let from = if *class == Some(Class::LocalPath) { moving.origin() } else { moving.from.clone() };
    let to = if *class == Some(Class::Replicated) { moving.destination() } else { moving.to.clone() };

    match phase {
        Phase::Copying => Some(format!("copying to {to}")),
        Phase::Stopping => Some(format!("stopping its pods, and copying the last changes to {to}")),
        Phase::Switched => Some(format!("moved to {to}; removing the old copy from {from}")),
        Phase::RollingBack => Some(format!("rolling back on {from}: {error}")),
        Phase::RolledBack => Some(format!("not moved; removing the unused copy from {to}")),
        Phase::Failed => None,
    }
}
