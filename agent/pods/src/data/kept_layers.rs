//! Stores the writable layers that outlive their pod, as a Docker container's do after `stop` or a reboot.
//!
//! A pod names a key in `skiff.dev/keep-files`, and its layers are in `NAMESPACE_KEY/POD-UID`. The leader's [`Ledger`]
//! names the pod whose layers it continues with. On the same node it takes the directory over by renaming it, so no two
//! pods ever share one. A directory is deleted once its pod is gone and no Service of the namespace has the key.
//! Without a sandbox, it is also [evicted](crate::eviction::unowned) like a pod's files.

use crate::context::Context;
use crate::desired::DesiredState;
use crate::life::plan::grace_seconds;
use crate::spec::admit::has_user_namespace;
use crate::spec::critical::is_static;
use crate::storage::kept_files;
use crate::storage::local_storage::StorageLimits;
use anyhow::Context as _;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use skiff_compose_proto::kept_files::{Ledger, State, key_of};
use skiff_daemon::tasks::TaskResult;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

/// Layers are deleted by the second sweep in a row that finds them unused.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// How long a terminating pod may take beyond its grace period before its successor starts without its files.
const TEARDOWN_TIME: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// COMPAT(0.4): those leaders never list a pod.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(60);
/// In a pod's directory: the UID under which the ledger knew it before.
const PREDECESSOR_FILE: &str = ".predecessor";

/// `NAMESPACE_KEY` of a pod or Service.
fn group_name(metadata: &ObjectMeta) -> Option<String> {
    Some(format!("{}_{}", metadata.namespace.as_deref().unwrap_or_default(), key_of(metadata)?))
}

/// A pod with a storage limit must leave nothing behind, and the next user namespace has other IDs.
fn dir_of(ctx: &Context, pod: &Pod) -> Option<PathBuf> {
    let group = group_name(&pod.metadata).filter(|_| StorageLimits::of(pod).is_none() && !has_user_namespace(pod))?;
    Some(ctx.deps.runtime.kept_layers_dir().join(group).join(pod.metadata.uid.as_ref()?))
}

pub(super) fn children(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

/// The directories of the containers in a pod's directory.
pub fn containers(dir: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(children(dir)?.into_iter().filter(|path| path.is_dir()).collect())
}

fn name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// The pods that may still start a container.
fn active_pods(state: &DesiredState) -> impl Iterator<Item = &Arc<Pod>> {
    state.pods.values().filter(|pod| {
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        // Until its endpoints are removed, a deleted pod has only the grace period.
        let is_deleted =
            pod.metadata.deletion_timestamp.is_some() || pod.metadata.deletion_grace_period_seconds.is_some();
        !is_deleted && !matches!(phase, Some("Succeeded" | "Failed"))
    })
}

fn has_active_pod(state: &DesiredState, dir: &Path) -> bool {
    active_pods(state).any(|pod| pod.metadata.uid.as_deref() == Some(name(dir)))
}

/// The sandbox of an evicted pod counts until its layers are deleted.
fn has_sandbox(ctx: &Context, dir: &Path) -> bool {
    ctx.deps.runtime.pod_dir(name(dir)).exists() || ctx.doomed_layers.lock().contains(name(dir))
}

/// Whether a pod may still write to the directory.
pub(super) fn is_in_use(ctx: &Context, dir: &Path) -> bool {
    let state = ctx.now();
    !state.synced || has_active_pod(&state, dir) || has_sandbox(ctx, dir)
}

/// The directory with a pod's layers. A successor may have renamed it, and ended before the leader knew.
pub(super) fn find(group: &Path, pod: &str) -> io::Result<Option<PathBuf>> {
    let was_taken_over = |dir: &Path| fs::read_to_string(dir.join(PREDECESSOR_FILE)).is_ok_and(|uid| uid == pod);
    Ok(children(group)?.into_iter().find(|dir| name(dir) == pod || was_taken_over(dir)))
}

pub(super) fn ledger(state: &DesiredState, namespace: &str, key: &str) -> Option<Ledger> {
    let service = state.services.namespace(namespace).find(|service| key_of(&service.metadata) == Some(key))?;
    Ledger::of(&service.metadata)
}

/// Where the layers of a pod that has none come from.
#[derive(Debug, PartialEq)]
enum Source {
    /// The leader has not listed the pod yet.
    Undecided,
    Nowhere,
    /// The leader delivers them. With the last error.
    OtherNode(Option<String>),
    /// The pod of this node that has this UID.
    Predecessor(String),
    /// The newest on this node that neither a pod nor the ledger has.
    Unlisted,
}

fn source(ledger: Option<&Ledger>, pod: &str) -> Source {
    let Some(ledger) = ledger else { return Source::Unlisted };
    let Some(own) = ledger.layer(pod) else { return Source::Undecided };

    match &own.state {
        State::Empty => Source::Nowhere,
        State::Awaits(uid) if ledger.layer(uid).is_some_and(|layer| layer.node == own.node) => {
            Source::Predecessor(uid.clone())
        }
        State::Awaits(_) => Source::OtherNode(own.error.clone()),
        _ => Source::Unlisted,
    }
}

/// Returns the directory for a pod's layers, with those of its predecessor, or `None` if they end with its sandbox.
pub async fn claim(ctx: &Context, pod: &Pod) -> io::Result<Option<PathBuf>> {
    let (Some(pod_dir), Some(key)) = (dir_of(ctx, pod), key_of(&pod.metadata)) else { return Ok(None) };
    let group = pod_dir.with_file_name("");
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let mut owners = pod.metadata.owner_references.iter().flatten();
    let belongs_to_node = is_static(pod) || owners.any(|owner| owner.kind == "DaemonSet");

    let patience = TEARDOWN_TIME.saturating_add(Duration::from_secs(grace_seconds(pod)));
    let begun = Instant::now();
    let mut reported = None;
    skiff_runtime::private::dir(&ctx.deps.runtime.kept_layers_dir())?;

    while !pod_dir.try_exists()? {
        let state = ctx.now();
        let ledger = if belongs_to_node { None } else { ledger(&state, namespace, key) };

        match source(ledger.as_ref(), name(&pod_dir)) {
            _ if !state.synced && !belongs_to_node => {}
            Source::Undecided if begun.elapsed() < LEADER_WAIT_MAX => {}
            Source::Nowhere => fs::create_dir_all(&pod_dir)?,
            Source::OtherNode(Some(error)) if reported.as_ref() != Some(&error) => {
                let message = format!(
                    "The pod waits for its files outside volumes: {error}. To start without them, run `skiff compose \
                     up --force-recreate`"
                );
                ctx.event(pod, None, true, "FilesAwaited", message).await;
                reported = Some(error);
            }
            Source::OtherNode(_) => {}
            Source::Predecessor(uid) => match find(&group, &uid)? {
                Some(dir) if is_in_use(ctx, &dir) => {}
                Some(dir) => take_over(&dir, &uid, &pod_dir)?,
                None => fs::create_dir_all(&pod_dir)?,
            },
            source @ (Source::Unlisted | Source::Undecided) => {
                let reserved = if source == Source::Unlisted { ledger.unwrap_or_default() } else { Ledger::default() };
                match newest_released(&group, &state, &reserved)? {
                    Some(dir) if !has_sandbox(ctx, &dir) => take_over(&dir, name(&dir), &pod_dir)?,
                    Some(_) if begun.elapsed() < patience => {}
                    _ => fs::create_dir_all(&pod_dir)?,
                }
            }
        }

        if !pod_dir.try_exists()? {
            if state.synced && !has_active_pod(&state, &pod_dir) || ctx.strain.borrow().shutdown.is_some() {
                return Err(io::Error::other("the pod was stopped while it waited for them"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(Some(pod_dir))
}

fn newest_released(group: &Path, state: &DesiredState, reserved: &Ledger) -> io::Result<Option<PathBuf>> {
    let mut dirs = children(group)?;
    dirs.retain(|dir| state.synced && !has_active_pod(state, dir) && reserved.layer(name(dir)).is_none());

    // The rename of a takeover updates the change time.
    Ok(dirs.into_iter().max_by_key(|dir| dir.metadata().map(|found| (found.ctime(), found.ctime_nsec())).ok()))
}

fn take_over(dir: &Path, predecessor: &str, pod_dir: &Path) -> io::Result<()> {
    match fs::write(dir.join(PREDECESSOR_FILE), predecessor).and_then(|()| fs::rename(dir, pod_dir)) {
        // Another replica was faster.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Deletes the layers of a pod without a sandbox if no later pod should get them: an eviction has to free their space,
/// and a rolling update has already continued without them.
pub fn release(ctx: &Context, pod: &Pod, is_evicted_for_storage: bool) {
    let Some(dir) = dir_of(ctx, pod) else { return };
    let is_successor = |other: &Arc<Pod>| {
        other.metadata.owner_references != pod.metadata.owner_references
            && dir_of(ctx, other).is_some_and(|other_dir| other_dir.parent() == dir.parent() && other_dir.exists())
            && other.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Running"))
    };

    let is_superseded = pod.metadata.deletion_timestamp.is_some() && active_pods(&ctx.now()).any(is_successor);
    if (is_evicted_for_storage || is_superseded)
        && let Err(error) = ctx.deps.runtime.trash().discard(&dir)
    {
        tracing::warn!("cannot delete the containers' files in {}: {error}", dir.display());
    }
}

/// The layers of all pods.
fn list_layers(ctx: &Context) -> io::Result<Vec<PathBuf>> {
    let groups = children(&ctx.deps.runtime.kept_layers_dir())?;
    Ok(groups.iter().map(|group| children(group)).collect::<io::Result<Vec<_>>>()?.concat())
}

/// The layers that no sandbox uses, each with its namespace.
pub fn without_sandbox(ctx: &Context) -> io::Result<Vec<(String, PathBuf)>> {
    let namespace = |dir: &Path| Some(name(dir.parent()?).split_once('_')?.0.to_owned());
    let dirs = list_layers(ctx)?.into_iter().filter(|dir| !has_sandbox(ctx, dir));
    Ok(dirs.filter_map(|dir| Some((namespace(&dir)?, dir))).collect())
}

/// The IDs of the images that a pod's layers protect from garbage collection.
pub fn images(dir: &Path) -> io::Result<Vec<String>> {
    Ok(children(dir)?.iter().filter_map(|container| Some(kept_files::image_of(container)?.0)).collect())
}

/// Deletes the layers in a directory, unless a sandbox has taken them. It stays, because a pod may have claimed it.
pub fn evict(ctx: &Context, dir: &Path) -> io::Result<()> {
    if has_sandbox(ctx, dir) {
        return Ok(());
    }

    containers(dir)?.iter().try_for_each(|container| ctx.deps.runtime.trash().discard(container))?;
    ctx.kept_layers_evicted.notify_one();
    Ok(())
}

/// The directories among `dirs` that neither a pod nor a Service needs.
fn find_unused(dirs: &[PathBuf], state: &DesiredState) -> BTreeSet<PathBuf> {
    let groups: BTreeSet<_> = state.services.values().filter_map(|service| group_name(&service.metadata)).collect();
    let is_needed = |dir: &Path| {
        !state.synced || has_active_pod(state, dir) || dir.parent().is_some_and(|group| groups.contains(name(group)))
    };
    dirs.iter().filter(|dir| !is_needed(dir)).cloned().collect()
}

#[derive(Default)]
struct Sweep {
    unused: BTreeSet<PathBuf>,
    /// A layer is useless without its image.
    pins: Vec<skiff_runtime::image::Pin>,
}

fn sweep(ctx: &Context, previous: Sweep) -> io::Result<Sweep> {
    let runtime = &ctx.deps.runtime;
    let dirs = list_layers(ctx)?;
    let mut next = Sweep { unused: find_unused(&dirs, &ctx.now()), ..Sweep::default() };

    for dir in next.unused.intersection(&previous.unused).filter(|dir| !has_sandbox(ctx, dir)) {
        tracing::info!(dir = %dir.display(), "deleting containers' files: their service was changed or removed");
        runtime.trash().discard(dir)?;
        let group = dir.with_file_name("");
        if children(&group)?.is_empty() {
            fs::remove_dir(group)?;
        }
    }

    for dir in &dirs {
        next.pins.extend(images(dir)?.iter().filter_map(|id| runtime.images().pin(id).ok()));
    }
    Ok(next)
}

/// Deletes unused layers, and protects the images of the others from garbage collection.
pub async fn run(ctx: Arc<Context>) -> TaskResult {
    let mut last = Sweep::default();
    loop {
        let task_ctx = ctx.clone();
        let swept = tokio::task::spawn_blocking(move || sweep(&task_ctx, last)).await?;
        last = swept.context("deleting the files of removed containers")?;

        // An eviction needs the images released at once. That sweep is too early to confirm that a layer is unused.
        if tokio::time::timeout(SWEEP_INTERVAL, ctx.kept_layers_evicted.notified()).await.is_ok() {
            last.unused.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_compose_proto::annotations::KEEP_FILES;
    use skiff_json::{from_value, json};

    fn metadata(key: &str) -> skiff_json::Value {
        json!({"namespace": "shop", "annotations": {KEEP_FILES: key}})
    }

    #[test]
    fn only_a_plain_key_names_a_directory() {
        let group = |key: &str| group_name(&from_value(metadata(key)).unwrap());
        assert_eq!(group("0a-1b").unwrap(), "shop_0a-1b");
        for key in ["", "true", "../a", "a_b", &"a".repeat(65)] {
            assert_eq!(group(key), None, "{key}");
        }
    }

    #[test]
    fn layers_stay_while_a_pod_or_a_service_needs_them() {
        let dirs = ["shop_aa/stopped", "shop_bb/running", "shop_bb/replaced", "other_aa/removed"].map(PathBuf::from);
        let mut state = DesiredState::default();
        assert!(find_unused(&dirs, &state).is_empty(), "the agent knows no objects yet");

        let key = ("shop".to_owned(), "web".to_owned());
        state.services.insert(key.clone(), Arc::new(from_value(json!({"metadata": metadata("aa")})).unwrap()));
        state.pods.insert(key, Arc::new(from_value(json!({"metadata": {"uid": "running"}})).unwrap()));
        state.synced = true;
        assert_eq!(find_unused(&dirs, &state), dirs[2..].iter().cloned().collect());
    }
}
