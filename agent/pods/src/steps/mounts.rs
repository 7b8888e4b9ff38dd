//! Mounts a pod's CSI and NFS volumes and prepares its DRA claims before the sandbox is created, and undoes both after
//! it is removed.

use crate::context::Context;
use crate::logging::spawn_blocking_step;
use crate::metrics;
use crate::spec::translate::identity;
use crate::storage::exposed;
use crate::storage::fs_group::apply_fs_group_to_dir;
use crate::volumes::mount_options;
use crate::volumes::{ResolvedVolume, VolumeContent};
use k8s_openapi::api::core::v1::Pod;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_volumes::{MountSpec, Ownership, Source, log_if_slow};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tracing::Instrument as _;

const RETRY: Duration = Duration::from_secs(10);

/// Mounts the pod's CSI and network volumes. The kubelet directory is made a shared mount for pods that may be drivers.
pub async fn set_up(ctx: &Context, pod: &Pod, volumes: &[ResolvedVolume]) -> Result<(), String> {
    let dir = &ctx.deps.mounts.dir;
    if volumes.iter().any(|volume| volume.path.starts_with(&dir.0)) {
        dir.share().map_err(|error| error.to_string())?;
    }

    for volume in volumes {
        let ignored = mount_options::apply(&volume.options, &mut Default::default()).join(",");
        if !ignored.is_empty() {
            let message = format!(
                "The mountOptions {ignored} of the volume {:?} have no effect on a directory; set them on its file system on the node",
                volume.name
            );
            ctx.event(pod, None, true, "IgnoredMountOptions", message).await;
        }

        let VolumeContent::Mounted(mount_spec) = &volume.content else { continue };
        let setup_error =
            |reason: &str| format!("MountVolume.SetUp failed for volume {:?} : {reason}", mount_spec.name);

        // A pod may reference one PVC twice.
        let same_path_volumes: Vec<_> = volumes.iter().filter(|other| other.path == volume.path).collect();
        if same_path_volumes.iter().any(|other| other.content != volume.content) {
            return Err(setup_error("another volume of the pod has the same name; rename it"));
        }
        let volume =
            ResolvedVolume { read_only: same_path_volumes.iter().all(|other| other.read_only), ..volume.clone() };
        let plugin =
            if matches!(mount_spec.source, Source::Nfs(..)) { "kubernetes.io/nfs" } else { "kubernetes.io/csi" };

        let span = tracing::error_span!("mount", volume = mount_spec.name);
        span.in_scope(|| tracing::debug!(plugin, read_only = volume.read_only, "mounting the volume"));
        let started_at = Instant::now();
        let mounted = mount(ctx, pod, mount_spec, volume).instrument(span).await;
        metrics::volume_mount(plugin, started_at, mounted.is_err());
        mounted.map_err(|reason| setup_error(&reason))?;
    }
    Ok(())
}

async fn mount(ctx: &Context, pod: &Pod, mount_spec: &MountSpec, volume: ResolvedVolume) -> Result<(), String> {
    let context = pod.spec.as_ref().and_then(|spec| spec.security_context.clone()).unwrap_or_default();
    let policy =
        match ctx.deps.mounts.set_up(pod, mount_spec, volume.read_only).await.map_err(|error| error.to_string())? {
            Ownership::Unchanged => return Ok(()),
            Ownership::Apply => context.fs_group_change_policy,
            Ownership::ApplyOnMismatch => Some("OnRootMismatch".into()),
        };
    let Some(group) = context.fs_group.and_then(|group| u32::try_from(group).ok()) else { return Ok(()) };
    let task = spawn_blocking_step(move || apply_fs_group_to_dir(&volume.path, group, policy.as_deref()));
    let applied = log_if_slow("fsGroup to be applied to the volume's files", task).await;
    applied.map_err(std::io::Error::other).flatten().map_err(|error| format!("apply fsGroup: {error}"))
}

/// Unmounts volumes and unprepares claims, once nothing in the pod runs.
pub async fn tear_down(ctx: &Context, pod: &Pod) -> Result<(), String> {
    let uid = identity(pod).uid;
    let kubelet = ctx.deps.mounts.dir.clone();
    let dir = ctx.config.root_dir.join(&uid);
    let _ = tokio::task::spawn_blocking(move || exposed::remove(&kubelet, &dir)).await;

    let (unmounted, unprepared) = tokio::join!(ctx.deps.mounts.tear_down(&uid), ctx.deps.claims.unprepare(&uid));
    let unmounted = unmounted.map_err(|error| error.to_string());
    let unprepared = unprepared.map_err(String::from);
    for (reason, outcome) in [("FailedUnmount", &unmounted), ("FailedUnprepareDynamicResources", &unprepared)] {
        if let Err(message) = outcome {
            ctx.report_event(pod, None, true, reason, message.clone()).await;
        }
    }
    unmounted.and(unprepared)
}

/// The UIDs of pods that may still have mounts or prepared claims.
pub fn pods(ctx: &Context) -> BTreeSet<String> {
    &ctx.deps.mounts.pods() | &ctx.deps.claims.pods()
}

/// Unmounts the volumes of pods whose records were lost. Pods that are still desired are left to their own tasks.
pub async fn sweep(ctx: Arc<Context>, mut uids: BTreeSet<String>) -> TaskResult {
    let desired = ctx.desired.clone().wait_for(|desired| desired.synced).await?.clone();
    uids.retain(|uid| desired.pods.values().all(|pod| pod.metadata.uid.as_ref() != Some(uid)));

    futures_util::future::join_all(uids.iter().map(|uid| release_orphan(&ctx, uid))).await;
    Ok(())
}

async fn release_orphan(ctx: &Context, uid: &str) {
    tracing::debug!(uid, "releasing volumes and claims: their pod is not assigned to this node");
    loop {
        let unmounted = ctx.deps.mounts.tear_down(uid).await.map_err(|error| error.to_string());
        let unprepared = ctx.deps.claims.unprepare(uid).await.map_err(String::from);
        let Err(error) = unmounted.and(unprepared) else { return };

        tasks::report_error(&format!("cleaning up after the pod with UID {uid}: {error}"));
        tokio::time::sleep(RETRY).await;
    }
}
