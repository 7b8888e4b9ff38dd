//! Volumes that are deleted: their data go when no pod here has them any more, and the control plane hears of it.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use skiff_api::reads;
use skiff_types::local_volumes::Local;

use crate::context::Context;
use crate::desired::Report;
use crate::streams::visible::Directory;

/// Until a volume is looked at again that a pod still had, or whose data could not be removed.
const RETRY: Duration = Duration::from_secs(1);

/// Removes what the level says, for as long as there is one.
pub async fn run(ctx: Arc<Context>, directory: Directory) {
    let mut desired = ctx.desired.clone();
    let mut done = BTreeSet::new();
    loop {
        let level = desired.borrow_and_update().clone();
        let mut waits = false;
        for volume in level.removals.values() {
            let uid = volume.metadata.uid.clone().unwrap_or_default();
            if done.contains(&uid) {
                continue;
            }
            if is_used(volume, &directory) || !remove(&ctx, volume).await {
                waits = true;
                continue;
            }
            done.insert(uid.clone());
            let name = volume.metadata.name.clone().unwrap_or_default();
            let _ = ctx.reports.send(Report::VolumeGone { name, uid }).await;
        }
        let is_known = |uid: &String| level.removals.values().any(|volume| volume.metadata.uid.as_ref() == Some(uid));
        done.retain(is_known);
        tokio::select! {
            changed = desired.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY), if waits => {}
        }
    }
}

/// Whether a pod is here that had the volume by its claim: one whose object is gone may still be ending.
fn is_used(volume: &PersistentVolume, directory: &Directory) -> bool {
    let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let Some((Some(namespace), Some(name))) = claim.map(|claim| (&claim.namespace, &claim.name)) else { return false };
    let claim = ("persistentvolumeclaims", name.clone());
    let pods = directory.all();
    let mut beside = pods.iter().filter(|((of, _), _)| of == namespace);
    beside.any(|(_, pod)| reads::of_pod(&serde_json::json!(*pod.object)).contains(&claim))
}

/// True when nothing is left.
async fn remove(ctx: &Context, volume: &PersistentVolume) -> bool {
    let Some(local) = Local::of(volume) else { return true };
    let path: PathBuf = ctx.config.volumes_dir.join(local.directory);
    let removed = tokio::task::spawn_blocking({
        let path = path.clone();
        move || match std::fs::remove_dir_all(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    });
    match removed.await {
        Ok(Ok(())) => true,
        Ok(Err(error)) => {
            tracing::warn!(path = %path.display(), %error, "the data of a deleted volume could not be removed, trying again");
            false
        }
        Err(_) => false,
    }
}
