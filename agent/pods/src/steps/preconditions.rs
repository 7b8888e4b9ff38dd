//! The checks that protect data before a pod gets a sandbox: its volumes are present, and no other pod excludes it.

use crate::context::Context;
use crate::data::folders::{FolderError, LocalFolders};
use crate::data::local_volumes::LocalVolumes;
use crate::data::move_record::{MoveRecord, State};
use crate::data::restores;
use crate::desired::DesiredState;
use crate::life::exclusion::Conflict;
use crate::life::observed::AwaitedData;
use crate::storage::projection::fs_group;
use crate::volumes::claims;
use k8s_openapi::api::core::v1::Pod;
use skiff_compose_proto::folders::{Folder, USED_FOLDERS, USED_PATHS};
use skiff_storage::local_volumes::{LocalVolume, was_used};
use skiff_storage::{replicated, volume_moves};
use skiff_volumes::log_if_slow;
use std::path::Path;
use tracing::Instrument as _;

/// The event of a pod that must wait.
pub struct Blocked {
    pub reason: &'static str,
    pub message: String,
    pub awaited: Option<AwaitedData>,
}

/// Creates the pod's new `local-path` volumes and registers it as running. Its sandbox must use the same `state`.
pub async fn check(ctx: &Context, pod: &Pod, state: &DesiredState) -> Result<(), Blocked> {
    let Some(volumes) = claims(pod).map(|claim| state.volumes.get(&claim)).collect::<Option<Vec<_>>>() else {
        // Creating the sandbox fails, and reports the unbound claim.
        return Ok(());
    };

    let mut local_directories = Vec::new();
    for volume in volumes {
        if let Some(image) = replicated::image_of(volume).filter(|_| volume_moves::is_held(volume)) {
            let message = format!("The volume {image:?} is being moved or restored; see `skiff volume ls`");
            return Err(Blocked { reason: "FailedMount", message, awaited: None });
        }

        let Some(local) = LocalVolume::of(volume).filter(|local| local.node == ctx.config.node_name) else { continue };
        local_directories.push(local.directory);
        let directories = LocalVolumes::new(&ctx.config.volumes_dir);
        let name = local.directory.to_owned();
        let was_used = was_used(volume);
        let group = fs_group(pod);

        let span = tracing::error_span!("mount", volume = local.directory);
        span.in_scope(|| tracing::debug!(was_used, "preparing the local-path volume"));
        let preparing = tokio::task::spawn_blocking(move || directories.prepare(&name, was_used, group));
        let prepared = log_if_slow("the volume's disk", preparing).instrument(span).await;
        if let Err(error) = prepared.unwrap_or_else(|error| Err(std::io::Error::from(error).into())) {
            let message =
                format!("MountVolume.SetUp failed for volume {:?} on {}: {error}", local.directory, local.node);
            let awaited = Some(AwaitedData::Volume(local.directory.to_owned()));
            return Err(Blocked { reason: "FailedMount", message, awaited });
        }
    }

    ctx.running.acquire(pod, state).map_err(|conflict| {
        let reason = if matches!(conflict, Conflict::SameName { .. }) { "PreviousPodRunning" } else { "FailedMount" };
        Blocked { reason, message: conflict.to_string(), awaited: None }
    })?;

    // A move or a restore sets its hold and then looks for running pods, so one of the two sees the other.
    for directory in local_directories {
        if let Err(error) = check_not_held(ctx, directory).await {
            ctx.running.release(pod);
            return Err(Blocked {
                reason: "FailedMount",
                message: format!("The volume {directory:?} is not available: {error}"),
                awaited: None,
            });
        }
    }

    if let Err(error) = check_folders(ctx, pod, state).await {
        ctx.running.release(pod);
        let awaited = error.downcast_ref().and_then(FolderError::awaited);
        return Err(Blocked { reason: "FailedMount", message: format!("MountVolume.SetUp failed: {error}"), awaited });
    }
    Ok(())
}

/// Checks that the folders of a Compose service are neither awaited nor being restored, and records them.
async fn check_folders(ctx: &Context, pod: &Pod, state: &DesiredState) -> anyhow::Result<()> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let folder = |path: &str| Folder::new(namespace, &ctx.config.node_name, path);
    let mounted: Vec<_> =
        skiff_compose_proto::folders::container_mounts(pod).iter().map(|mount| folder(&mount.path)).collect();
    if skiff_compose_proto::folders::service_of(pod).is_none() || mounted.is_empty() {
        return Ok(());
    }

    // COMPAT(0.3): those leaders list no paths.
    let written = skiff_compose_proto::folders::written_by(pod);
    let mount_paths = written.iter().filter(|mount| !mount.is_excluded).map(|mount| mount.path.clone());
    let paths = mount_paths.chain(used_paths(namespace, state));
    let used: Vec<_> = paths.map(|path| folder(&path)).filter(|folder| is_listed_as_used(folder, state)).collect();
    let written: Vec<_> = written.iter().map(|mount| folder(&mount.path)).collect();

    let folders = LocalFolders::new(&ctx.config.volumes_dir);
    let preparing = tokio::task::spawn_blocking(move || -> anyhow::Result<()> {
        for folder in &mounted {
            anyhow::ensure!(!restores::is_folder_held(&folder.path), "{} is being restored from a backup", folder.path);
            folders.check_present(folder, &used)?;
        }
        Ok(written.iter().try_for_each(|folder| folders.record(folder)).map_err(FolderError::from)?)
    });
    log_if_slow("the folder's disk", preparing).await?
}

/// The paths of a namespace's folders on any node. A tenant can edit them, so invalid ones are ignored.
fn used_paths(namespace: &str, state: &DesiredState) -> Vec<String> {
    let local_services = state.services.namespace(namespace);
    let lists = local_services.filter_map(|service| service.metadata.annotations.as_ref()?.get(USED_PATHS));
    let paths = lists.flat_map(|list| skiff_json::from_str::<Vec<String>>(list).unwrap_or_default());
    paths.filter(|path| skiff_compose_proto::folders::may_hold_data(Path::new(path))).collect()
}

fn is_listed_as_used(folder: &Folder, state: &DesiredState) -> bool {
    let id = folder.id();
    let local_services = state.services.namespace(&folder.namespace);
    local_services
        .filter_map(|service| service.metadata.annotations.as_ref()?.get(USED_FOLDERS))
        .any(|ids| ids.contains(&id))
}

async fn check_not_held(ctx: &Context, directory: &str) -> anyhow::Result<()> {
    let volumes_dir = ctx.config.volumes_dir.clone();
    let directory = directory.to_owned();
    let read = move || (restores::is_held(&volumes_dir.join(&directory)), MoveRecord::read(&volumes_dir, &directory));
    let (is_restoring, record) = tokio::task::spawn_blocking(read).await?;

    anyhow::ensure!(!is_restoring, "it is being restored from a backup");
    anyhow::ensure!(
        record?.state != State::Held,
        "it is moving to another node. If `skiff volume ls` shows no move, run `skiff volume move CLAIM --cancel`"
    );
    Ok(())
}
