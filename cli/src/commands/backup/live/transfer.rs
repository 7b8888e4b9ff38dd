//! Uploads volumes to their nodes, and puts them in place once all have arrived.

use super::saved::MERGE_PATCH;
use crate::commands::backup::data::Data;
use crate::commands::shared::volumes;
use crate::commands::shared::whatif::WhatIf;
use anyhow::{Context as _, anyhow, bail, ensure};
use axum::body::Body;
use indicatif::HumanBytes;
use sha2::{Digest as _, Sha256};
use skiff_backup::{Backup, Volume};
use skiff_client::{Api, ApiError, response_value};
use skiff_json::json;
use skiff_types::local_volumes::{LocalVolume, USED, hostname_of, location_spec};
use skiff_types::volume_moves::{LAST_MOVE, MovedVolume};
use skiff_types::volume_restores::{Action, RestoreRequest, RestoreStatus};
use skiff_view::{Key, Pod, View};
use std::collections::BTreeMap;
use std::io::{BufWriter, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::io::{ReaderStream, SyncIoBridge};

const BUFFER_BYTES: usize = 1 << 20;
/// Well within the time for which a node keeps a copy.
const RENEW_INTERVAL: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time that pods have to exit, beyond their grace period.
const EXIT_MARGIN: Duration = Duration::from_secs(60);

pub struct Restore {
    /// Names the upload on the node. A repeated command has the same one, and skips a complete upload.
    pub id: String,
    pub copy: Volume,
    pub volume: MovedVolume,
    pub node: String,
    /// The node that the PersistentVolume names, if that is another one.
    pub lost_node: Option<String>,
    pub replaces_data: bool,
}

impl Restore {
    pub fn new(backup: &Backup, copy: &Volume, volume: MovedVolume, node: &str) -> Restore {
        let hash = Sha256::digest(format!("{} {} {}", backup.manifest.created, copy.name, volume.name));
        let id = hash[..12].iter().map(|byte| format!("{byte:02x}")).collect();
        Restore { id, copy: copy.clone(), volume, node: node.into(), lost_node: None, replaces_data: false }
    }

    /// The scheduled, unfinished pods with the claim.
    fn pods<'v>(&self, view: &'v View) -> Vec<(&'v Key, &'v Arc<Pod>)> {
        let claim = Key::new(&self.volume.namespace, &self.volume.claim);
        view.pods_with_claim(&claim).filter(|(_, pod)| pod.node.is_some() && !pod.is_finished()).collect()
    }
}

impl std::fmt::Display for Restore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "restore the data of {} on node {}", self.volume, self.node)?;
        if let Some(snapshot) = &self.copy.snapshot {
            write!(f, ": {} in {} files", HumanBytes(snapshot.bytes), snapshot.files)?;
        }
        match &self.lost_node {
            Some(lost) => write!(f, "; its pods on node {lost} are deleted, and the data there is no longer used"),
            None if self.replaces_data => write!(f, "; its pods restart, and its present data goes to the trash"),
            None => Ok(()),
        }
    }
}

pub fn by_node<'r>(restores: impl Iterator<Item = &'r Restore>) -> BTreeMap<&'r str, Vec<&'r Restore>> {
    let mut nodes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    restores.for_each(|restore| nodes.entry(restore.node.as_str()).or_default().push(restore));
    nodes
}

pub async fn call(api: &Api, node: &str, action: Action, restores: &[&Restore]) -> anyhow::Result<RestoreStatus> {
    let volumes = restores.iter().map(|restore| (restore.id.clone(), restore.volume.clone())).collect();
    volumes::call(api, &format!("restore/{node}"), json!(RestoreRequest { action, volumes })).await
}

pub fn check_restartable(view: &View, restore: &Restore) -> anyhow::Result<()> {
    match restore.pods(view).iter().find(|(_, pod)| pod.identity.controller().is_none() && !pod.is_deleting()) {
        Some((key, _)) => bail!("the pod {key} has no controller that would start it again; delete it first"),
        None => Ok(()),
    }
}

pub async fn run(api: &Api, data: &Data<'_>, restores: &[&Restore]) -> anyhow::Result<()> {
    let nodes = by_node(restores.iter().copied());
    let mut work = std::pin::pin!(async {
        for restore in restores {
            upload(api, data, restore).await.with_context(|| format!("sending the data of {}", restore.volume))?;
        }
        for (node, restores) in &nodes {
            let _step = data.source.progress.step(format!("putting the data in place on node {node}"));
            install(api, node, restores).await?;
        }
        Ok(())
    });

    loop {
        if let Ok(result) = tokio::time::timeout(RENEW_INTERVAL, &mut work).await {
            return result;
        }
        for (node, restores) in &nodes {
            if let Err(error) = call(api, node, Action::Inspect, restores).await {
                eprintln!("warning: {error:#}");
            }
        }
    }
}

async fn upload(api: &Api, data: &Data<'_>, restore: &Restore) -> anyhow::Result<()> {
    let Restore { id, node, volume, .. } = restore;
    if call(api, node, Action::Inspect, &[restore]).await?.uploaded.contains(id) {
        return Ok(());
    }

    let step = data.source.progress.step(format!("sending {volume} to node {node}"));
    restore.copy.snapshot.iter().for_each(|snapshot| step.bytes().set_length(snapshot.bytes));
    let tree = data.volume(&restore.copy).await?;

    let (reader, writer) = tokio::io::duplex(2 * BUFFER_BYTES);
    let mut output = BufWriter::with_capacity(BUFFER_BYTES, step.bytes().wrap_write(SyncIoBridge::new(writer)));
    let (done, mut read) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || done.send(tree.send(&mut output)).is_ok());

    let path = format!("{}/upload/{node}/{id}", skiff_server::volumes::PATH);
    let body = Body::from_stream(ReaderStream::with_capacity(reader, BUFFER_BYTES));
    let Err(error) = async { response_value(api.upload(&path, body).await?).await }.await else { return Ok(()) };

    if let Ok(Err(cause)) = read.try_recv()
        && cause.kind() != ErrorKind::BrokenPipe
    {
        return Err(cause).context("reading the backup");
    }
    // A response that comes before the end of the request can be lost, so the node keeps its error.
    let kept = call(api, node, Action::Inspect, &[restore]).await.ok().and_then(|mut status| status.errors.remove(id));
    Err(kept.map_or(error, |cause| anyhow!("node {node}: {}", cause.replace(char::is_control, " "))))
}

async fn install(api: &Api, node: &str, restores: &[&Restore]) -> anyhow::Result<()> {
    let mut deadline = None;
    let mut view = WhatIf::load(api).await?.view;
    restores.iter().try_for_each(|restore| volume_version(&view, restore).map(drop))?;

    loop {
        let in_use = call(api, node, Action::Install, restores).await?.in_use;
        if in_use.is_empty() {
            break;
        }

        // Only once: the pods that replace these wait for the volume.
        if deadline.is_none() {
            view = WhatIf::load(api).await?.view;
            let mut grace = Duration::ZERO;
            for restore in restores.iter().filter(|restore| in_use.contains(&restore.id)) {
                check_restartable(&view, restore)?;
                grace = grace.max(delete_pods(api, &view, restore, None).await?);
            }
            deadline = Some(Instant::now() + grace + EXIT_MARGIN);
        }
        ensure!(Some(Instant::now()) < deadline, "a pod on node {node} is still using a volume");
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    for restore in restores.iter().filter(|restore| restore.lost_node.is_some()) {
        leave_lost_node(api, &view, restore).await.with_context(|| format!("switching {}", restore.volume))?;
    }
    Ok(())
}

/// Returns the resource version of the PersistentVolume, if it is still where it was planned.
fn volume_version(view: &View, restore: &Restore) -> anyhow::Result<String> {
    if let Some(lost) = &restore.lost_node {
        ensure!(!is_up(view, lost), "node {lost} is back, and has newer data of {}", restore.volume);
    }

    let node = restore.lost_node.as_ref().unwrap_or(&restore.node);
    let expected = LocalVolume { node, directory: &restore.volume.directory };
    let volume = view.persistent_volumes.get(&Key::new("", &restore.volume.name));
    let volume = volume.filter(|volume| LocalVolume::of(volume) == Some(expected));
    let version = volume.and_then(|volume| volume.metadata.resource_version.clone());
    version.with_context(|| format!("{} was deleted or moved meanwhile", restore.volume))
}

pub fn is_up(view: &View, node: &str) -> bool {
    view.nodes.get(&Key::new("", node)).is_some_and(|node| crate::commands::cluster::is_ready(&json!(**node)))
}

/// Returns the longest grace period.
async fn delete_pods(
    api: &Api,
    view: &View,
    restore: &Restore,
    grace_seconds: Option<u32>,
) -> anyhow::Result<Duration> {
    let mut longest = 0;
    for (key, pod) in restore.pods(view) {
        let options = json!({"preconditions": {"uid": pod.identity.uid}, "gracePeriodSeconds": grace_seconds});
        match api.delete(&format!("/api/v1/namespaces/{}/pods/{}", key.namespace, key.name), &options).await {
            Ok(pod) => longest = longest.max(pod["metadata"]["deletionGracePeriodSeconds"].as_u64().unwrap_or(0)),
            Err(error) if matches!(error.downcast_ref(), Some(ApiError { code: 404 | 409, .. })) => {}
            Err(error) => return Err(error.context(format!("deleting the pod {key}"))),
        }
    }
    Ok(Duration::from_secs(longest.min(u32::MAX.into())))
}

/// Points the PersistentVolume at its new node. The lost one cannot confirm that its pods have stopped.
async fn leave_lost_node(api: &Api, view: &View, restore: &Restore) -> anyhow::Result<()> {
    let Restore { node, volume, .. } = restore;
    let version = volume_version(view, restore)?;
    delete_pods(api, view, restore, Some(0)).await?;

    let hostname = view.nodes.get(&Key::new("", node)).and_then(|node| hostname_of(node)).unwrap_or(node);
    let metadata = json!({"resourceVersion": version, "annotations": {LAST_MOVE: version, USED: "true"}});
    let patch = json!({"metadata": metadata, "spec": location_spec(&volume.directory, node, hostname)});
    api.patch(&format!("/api/v1/persistentvolumes/{}", volume.name), MERGE_PATCH, &patch).await.map(drop)
}
