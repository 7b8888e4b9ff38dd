//! Enforces the size of a pod's `local-path` volumes at start and after expansion, or reports that it cannot.

use crate::context::Context;
use crate::storage::quota;
use crate::volumes::claim;
use k8s_openapi::api::core::v1::Pod;
use skiff_csi::convert::size_bytes;
use skiff_storage::local_volumes::LocalVolume;

/// The volume directories must exist. The event is emitted only if `is_first` is set.
pub async fn enforce(ctx: &Context, pod: &Pod, is_first: bool) {
    let desired = ctx.now();
    for volume in pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default() {
        let bound = claim(pod, volume).and_then(|(key, _)| desired.volumes.get(&key));
        let Some((local, spec)) = bound.and_then(|bound| LocalVolume::of(bound).zip(bound.spec.as_ref())) else {
            continue;
        };

        let path = ctx.config.volumes_dir.join(local.directory);
        let size = size_bytes(spec).unsigned_abs();
        if let Ok(Err(reason)) = tokio::task::spawn_blocking(move || quota::limit(&path, size)).await
            && is_first
        {
            let message = format!("The volume {:?} can grow beyond its size: {reason}", volume.name);
            ctx.event(pod, None, false, "VolumeSizeNotEnforced", message).await;
        }
    }
}
