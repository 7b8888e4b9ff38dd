//! Volumes that are mounted on the node, and claims of devices that are prepared on it: before their pod's sandbox is made, until after it has gone.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use skiff_volumes::{Ownership, Wanted};

use crate::context::Context;
use crate::spec::translate::identity;
use crate::storage::fs_group::give;
use crate::storage::mount_options;
use crate::storage::volumes::{Content, Place};

const RETRY: Duration = Duration::from_secs(10);

/// Mounts what the pod has of drivers and servers. A pod that may be a driver finds the kubelet's directory shared.
pub async fn set_up(ctx: &Context, pod: &Pod, places: &[Place]) -> Result<(), String> {
    let dir = &ctx.deps.mounts.dir;
    if places.iter().any(|place| place.path.starts_with(&dir.0)) {
        dir.share()?;
    }
    for place in places {
        let ignored = mount_options::apply(&place.options, &mut Default::default()).join(",");
        if !ignored.is_empty() {
            let message = format!(
                "The mountOptions {ignored} of the volume {:?} have no effect on a directory; give them to its file system on the node",
                place.name
            );
            ctx.event(pod, None, true, "IgnoredMountOptions", message).await;
        }
        let Content::Mounted(wanted) = &place.content else { continue };
        let told = |why: &str| format!("MountVolume.SetUp failed for volume {:?} : {why}", wanted.name);
        // A pod may name one claim twice.
        let same: Vec<_> = places.iter().filter(|other| other.path == place.path).collect();
        if same.iter().any(|other| other.content != place.content) {
            return Err(told("another volume of the pod has the same name; give that one another"));
        }
        let place = Place { read_only: same.iter().all(|one| one.read_only), ..place.clone() };
        mount(ctx, pod, wanted, place).await.map_err(|why| told(&why))?;
    }
    Ok(())
}

async fn mount(ctx: &Context, pod: &Pod, wanted: &Wanted, place: Place) -> Result<(), String> {
    let context = pod.spec.as_ref().and_then(|spec| spec.security_context.clone()).unwrap_or_default();
    let policy = match ctx.deps.mounts.set_up(pod, wanted, place.read_only).await? {
        Ownership::Leave => return Ok(()),
        Ownership::Give => context.fs_group_change_policy,
        Ownership::GiveOnce => Some("OnRootMismatch".into()),
    };
    let Some(group) = context.fs_group.and_then(|group| u32::try_from(group).ok()) else { return Ok(()) };
    let given = tokio::task::spawn_blocking(move || give(&place.path, group, policy.as_deref())).await;
    given.map_err(std::io::Error::other).flatten().map_err(|error| format!("give it to the fsGroup: {error}"))
}

/// When nothing of the pod runs any more.
pub async fn tear_down(ctx: &Context, pod: &Pod) -> Result<(), String> {
    let uid = identity(pod).uid;
    let (unmounted, unprepared) = tokio::join!(ctx.deps.mounts.tear_down(&uid), ctx.deps.claims.unprepare(&uid));
    let (unmounted, unprepared) = (unmounted.map_err(String::from), unprepared.map_err(String::from));
    for (reason, outcome) in [("FailedUnmount", &unmounted), ("FailedUnprepareDynamicResources", &unprepared)] {
        if let Err(why) = outcome {
            ctx.event(pod, None, true, reason, why.clone()).await;
        }
    }
    unmounted.and(unprepared)
}

/// The uids of the pods for which something may be left to undo.
pub fn pods(ctx: &Context) -> BTreeSet<String> {
    &ctx.deps.mounts.pods() | &ctx.deps.claims.pods()
}

/// Unmounts the volumes of pods whose own records were lost. One that is still wanted gets a task, which does that itself.
pub async fn sweep(ctx: Arc<Context>, mut uids: BTreeSet<String>) {
    let Ok(level) = ctx.desired.clone().wait_for(|level| level.synced).await.map(|level| level.clone()) else { return };
    uids.retain(|uid| level.pods.values().all(|pod| pod.metadata.uid.as_ref() != Some(uid)));
    let (mounts, claims) = (&ctx.deps.mounts, &ctx.deps.claims);
    let each = uids.into_iter().map(|uid| async move {
        while let Err(why) =
            mounts.tear_down(&uid).await.map_err(String::from).and(claims.unprepare(&uid).await.map_err(String::from))
        {
            tracing::warn!(pod = uid, "{why}; trying again");
            tokio::time::sleep(RETRY).await;
        }
    });
    futures_util::future::join_all(each).await;
}
