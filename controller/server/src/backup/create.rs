//! Writes a backup of the running cluster: its keys, a snapshot of the store, and on request images and volumes.

use super::budget::{Budget, Stopped};
use super::incremental::Run;
use super::worker::{STALL_MAX, wait};
use super::{data, folders, reader};
use crate::ServerState;
use crate::images::catalog;
use crate::messaging::tunnel;
use crate::state::features::Backups;
use anyhow::{Context as _, bail, ensure};
use axum::body::Body;
use futures_util::TryStreamExt as _;
use k8s_openapi::api::core::v1::PersistentVolume;
use skiff_apiserver::Select;
use skiff_backup::{BLOBS, Contents, Manifest, PASSWORDS, SERVER_FILES, SNAPSHOT, Summary, Volume, VolumeCopy, Writer};
use skiff_routes::agent::volumes::{ARCHIVE, ARCHIVE_IMAGE};
use skiff_storage::local_volumes::LocalVolume;
use skiff_storage::replicated::image_of;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio_stream::StreamExt as _;
use tokio_util::io::{StreamReader, SyncIoBridge};
use tokio_util::sync::CancellationToken;

/// Files of `server/` that belong to this machine and not to the cluster.
const MACHINE_FILES: [&str; 10] = [
    "server.key",
    "machine.json",
    "settings.json",
    "peers.json",
    "admin.kubeconfig",
    "format",
    "restored.json",
    "last-ran",
    "last-ran.tmp",
    "alerts.json",
];
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// A volume fails if its node sends neither data nor heartbeats for this long.
const NODE_TIMEOUT: Duration = Duration::from_secs(60);

/// Sleeps before each item for as long as the previous one took. A backup at the lowest priority still delays writes
/// while it works.
fn throttle<T>(items: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    let mut resumed_at = Instant::now();
    items.inspect(move |_| {
        std::thread::sleep(resumed_at.elapsed().min(PAUSE_MAX));
        resumed_at = Instant::now();
    })
}

/// Writes the archive, from the worker's thread. `run` adds what goes into repositories.
///
/// It fails once `abandoned` is cancelled.
pub(super) fn write(
    server: &Arc<Backups>,
    contents: Contents,
    run: Option<Run>,
    abandoned: &CancellationToken,
    output: impl Write,
) -> anyhow::Result<Summary> {
    let is_incremental = run.is_some() && server.options.backup.incremental.volumes;
    let mut archive = Writer::new(output, &manifest(server, contents, is_incremental))?;
    let result = write_entries(server, contents, run, abandoned, &mut archive);
    let finished = archive.finish(&result);
    result.and_then(|summary| Ok(finished.map(|()| summary)?))
}

fn manifest(server: &ServerState, contents: Contents, is_incremental: bool) -> Manifest {
    let options = &server.options;
    let flags = [
        ("cluster-cidr", vec![options.cluster_cidr.clone()]),
        ("service-cidr", vec![options.service_cidr.clone()]),
        ("encrypt-resources", vec![options.sealed.join(",")]),
        ("tls-san", options.tls_san.clone()),
        ("registry-name", options.registry_names.clone()),
    ];

    let view = server.view.read();
    let has_replicated_storage = !view.storage_machines().is_empty()
        || view.persistent_volumes.values().any(|volume| image_of(volume).is_some());
    Manifest {
        format: Manifest::format_for(is_incremental, has_replicated_storage),
        version: skiff_base::version::version().into(),
        created: jiff::Timestamp::now(),
        server: options.name.clone(),
        servers: server.store.members().into_iter().map(|member| member.name).collect(),
        flags: flags.map(|(flag, values)| (flag.to_owned(), values)).into(),
        contents,
    }
}

fn write_entries(
    server: &Arc<Backups>,
    contents: Contents,
    run: Option<Run>,
    abandoned: &CancellationToken,
    archive: &mut Writer<impl Write>,
) -> anyhow::Result<Summary> {
    let dir = server.options.data_dir.join("server");
    let store = server.store.clone();
    let is_current = wait(async move { tokio::time::timeout(QUORUM_TIMEOUT, store.barrier()).await })?;
    ensure!(matches!(is_current, Ok(Ok(()))), "the servers have no quorum; see `skiff status`");

    // Before the snapshot, so that a restored cluster knows every folder that has existed.
    let state = server.clone();
    wait(async move { folders::sync(&state).await })?.context("listing the folders of Compose projects")?;

    let _collection_guard = Handle::current().block_on(server.images.suspend_collection());
    let files = cluster_files(&dir)?;
    let store = server.store.clone();
    let chunks = wait(async move { store.export().await })??;
    let chunks = futures_util::stream::iter(throttle(chunks).map(|(_, chunk)| io::Result::Ok(chunk)));
    archive.add_stream(SNAPSHOT, SyncIoBridge::new(StreamReader::new(chunks)))?.context("reading the store")?;

    // The snapshot must not need a key that the archive lacks.
    let keys = |files: &BTreeMap<String, Vec<u8>>| {
        files.iter().filter(|(name, _)| !name.contains('/')).map(|(_, key)| key.clone()).collect::<Vec<_>>()
    };
    ensure!(keys(&files) == keys(&cluster_files(&dir)?), "a key was rotated during the backup; try again");
    files.iter().try_for_each(|(name, content)| archive.add(&format!("{SERVER_FILES}/{name}"), content))?;

    let has_images = contents.images || run.is_some() && server.options.backup.incremental.images;
    let mut summary = summarize(server, has_images)?;
    for blob in skiff_backup::list_folder(&dir.join(BLOBS))?.iter().filter(|_| contents.images) {
        let error_context = || format!("reading {}", blob.location);
        let file = std::fs::File::open(&blob.location).with_context(error_context)?;
        archive.add_stream(&format!("{BLOBS}/{}", blob.name()), file)?.with_context(error_context)?;
    }

    for volume in summary.wanted_data().filter(|_| contents.volumes) {
        ensure!(!abandoned.is_cancelled(), Stopped::Abandoned);
        let budget = Budget::start(server.options.backup.volume_timeout, abandoned);
        volume.copy = copy_volume(server, volume, &budget, archive)?;
    }

    if let Some(run) = run {
        for (repository, password) in run.save_all(&mut summary) {
            archive.add(&format!("{PASSWORDS}/{repository}"), password.0.as_bytes())?;
        }
    }

    // The file would lack volumes, and yet displace an older backup.
    ensure!(!abandoned.is_cancelled(), Stopped::Abandoned);
    Ok(summary)
}

/// Reads the keys and the manifests in `server/`, by relative path.
fn cluster_files(dir: &Path) -> anyhow::Result<BTreeMap<String, Vec<u8>>> {
    let mut files = BTreeMap::new();
    let mut folders = vec![String::new()];

    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(dir.join(&folder))? {
            let entry = entry?;
            let file_name = entry.file_name().to_string_lossy().into_owned();
            let path = entry.path();
            let name = format!("{folder}{file_name}");

            if file_name.starts_with('.') || MACHINE_FILES.contains(&name.as_str()) {
                continue;
            }
            if path.is_file() {
                files.insert(name, std::fs::read(&path).with_context(|| format!("reading {}", path.display()))?);
                continue;
            }

            let is_manifest_root = name == "manifests" && path.is_dir();
            if is_manifest_root || (!folder.is_empty() && entry.file_type()?.is_dir()) {
                folders.push(name + "/");
            }
        }
    }

    Ok(files)
}

/// Lists the cluster's images and volumes, before they are copied.
fn summarize(server: &Arc<Backups>, has_images: bool) -> anyhow::Result<Summary> {
    let store = server.store.clone();
    let images = wait(async move { catalog::all(&store).await })??;
    let missing = images.iter().filter(|image| has_images && !server.images.has_all_of(image));
    let missing_images = missing.map(|image| image.reference.clone()).collect();

    let state = server.clone();
    let (volumes, data) = wait(async move { anyhow::Ok((volumes(&state).await?, data::list(&state).await?)) })??;
    let mut summary = Summary {
        images: images.into_iter().map(|image| image.reference).collect(),
        missing_images,
        volumes,
        ..Summary::default()
    };

    for (item, tracked) in data {
        match (&item.unsupported, tracked) {
            (Some(_), _) if item.is_excluded => {}
            (Some(reason), _) => summary.unsupported.push(format!("{item} ({reason})")),
            (None, Some(tracked)) => {
                summary.folders.push(Volume { is_excluded: item.is_excluded, ..Volume::of_folder(tracked.folder) });
            }
            (None, None) => {
                let volumes = summary.volumes.iter_mut().filter(|volume| volume.name == item.id);
                for volume in volumes {
                    volume.is_excluded = item.is_excluded;
                }
            }
        }
    }
    Ok(summary)
}

/// Lists the cluster's `local-path` and replicated volumes.
pub(super) async fn volumes(server: &ServerState) -> anyhow::Result<Vec<Volume>> {
    let kind = skiff_api::kinds::by_resource("", "v1", "persistentvolumes").context("volumes are not served")?;
    let describe = |object| {
        let volume: PersistentVolume = skiff_json::from_value(object).ok()?;
        let local = LocalVolume::of(&volume);
        let claim = volume.spec.as_ref()?.claim_ref.as_ref();
        Some(Volume {
            name: volume.metadata.name.clone()?,
            claim: claim.and_then(|claim| Some(format!("{}/{}", claim.namespace.as_ref()?, claim.name.as_ref()?))),
            node: local.as_ref().map_or("", |local| local.node).into(),
            directory: local.map(|local| local.directory).or(image_of(&volume))?.into(),
            ..Volume::default()
        })
    };
    Ok(server.client()?.list(&kind, &Select::all()).await?.items.into_iter().filter_map(describe).collect())
}

/// A node's failure affects only its volumes. An error means that the archive could not be written.
fn copy_volume(
    server: &Arc<Backups>,
    volume: &Volume,
    budget: &Budget,
    archive: &mut Writer<impl Write>,
) -> anyhow::Result<VolumeCopy> {
    let node = match reader::choose(server, volume) {
        Ok(reader) => reader.node,
        Err(error) => return Ok(VolumeCopy::Failed(format!("{error:#}"))),
    };
    let body = match wait(request_volume(server.clone(), node.clone(), volume.clone()))? {
        Ok(body) => body.into_data_stream().map_err(io::Error::other),
        Err(error) => return Ok(VolumeCopy::Failed(format!("{error:#}"))),
    };

    let mut last_chunk = Instant::now();
    let checks = tokio::time::interval_at(tokio::time::Instant::now() + NODE_TIMEOUT, NODE_TIMEOUT);
    let body = Box::pin(body.timeout_repeating(checks).filter_map(|chunk| {
        let is_live =
            || server.heartbeats.silence(&node, Instant::now()).is_some_and(|silence| silence < NODE_TIMEOUT / 2);
        if chunk.is_err() && last_chunk.elapsed() < STALL_MAX && is_live() {
            return None;
        }
        if let Ok(Ok(bytes)) = &chunk {
            budget.add_received(bytes.len());
        }
        last_chunk = Instant::now();
        Some(chunk.unwrap_or_else(|elapsed| Err(elapsed.into())))
    }));

    let body = futures_util::StreamExt::take_until(body, Box::pin(budget.clone().exhausted()));
    let tail = archive.add_stream(&volume.entry(), SyncIoBridge::new(StreamReader::new(body)))?.unwrap_or_default();
    if let Err(stopped) = budget.check() {
        return Ok(VolumeCopy::Failed(stopped.to_string()));
    }

    // The agent ends the stream with its result.
    let last_line = tail.rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    Ok(match skiff_json::from_slice(last_line) {
        Ok(Ok(true)) => VolumeCopy::Consistent,
        Ok(Ok(false)) => VolumeCopy::WhileInUse,
        Ok(Err(reason)) => VolumeCopy::Failed(reason),
        Err(_) => VolumeCopy::Failed("the connection to the node was lost".into()),
    })
}

async fn request_volume(server: Arc<Backups>, node: String, volume: Volume) -> anyhow::Result<Body> {
    let route = if volume.is_replicated() { &ARCHIVE_IMAGE } else { &ARCHIVE };
    let (namespace, claim) = volume.claim.as_deref().and_then(|claim| claim.split_once('/')).unwrap_or(("-", "-"));
    let route = route.at((volume.directory.clone(), namespace.to_owned(), claim.to_owned()));

    let request = tunnel::request(&server, &node, &route, &());
    let response = tokio::time::timeout(NODE_TIMEOUT, request).await.context("the node did not respond")??;
    if !response.status().is_success() {
        bail!("the node responded with {}", response.status());
    }
    Ok(response.into_body())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn past_problems_are_no_file_of_the_cluster() {
        let dir = skiff_test_support::temp_dir("backup");
        for name in ["ca.key", "machine.json", crate::history::problems::FILE] {
            std::fs::write(dir.path().join(name), "text").unwrap();
        }

        assert_eq!(Vec::from_iter(cluster_files(dir.path()).unwrap().into_keys()), ["ca.key"]);
    }
}
