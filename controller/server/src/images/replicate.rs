//! Replicates images between servers. It reconciles local blobs with the catalog on every change, and periodically in
//! case a source server was unavailable.

use super::catalog::{self, PREFIX};
use super::{migration, naming, retained};
use crate::state::features::Images;
use crate::state::images::blocking;
use anyhow::Context as _;
use skiff_client::grpc;
use skiff_daemon::tasks::TaskResult;
use skiff_fleet::NodeApiError;
use skiff_images::transfer;
use skiff_proto::fleet as pb;
use skiff_runtime::ImageStore;
use skiff_runtime::image::ImageName;
use skiff_runtime::image::{Digest, GcStats};
use skiff_store::{KeyRange, Member, WatchRequest, Watcher};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::transport::Channel;

/// Resync interval.
pub const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// How often the leader looks for retained images that nothing uses, besides after each change of the catalog.
const RELEASE_INTERVAL: Duration = Duration::from_secs(300);
/// How long an import waits for replication to the other servers.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(20);
const REPLICATION_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout for an image lookup on another server.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

pub async fn run(server: Arc<Images>) -> TaskResult {
    loop {
        let request = WatchRequest { range: KeyRange::prefix(PREFIX), ..Default::default() };
        let watcher = server.store.watch(request).await.context("watching the image catalog")?;
        follow(&server, watcher).await?;
    }
}

/// Reconciles on catalog changes until the watch closes.
async fn follow(server: &Arc<Images>, mut watcher: Watcher) -> TaskResult {
    let mut next_release = Instant::now();
    let mut unused_copies = retained::UnusedCopies::default();
    loop {
        if Instant::now() >= next_release && server.store.leadership().borrow().is_leader() {
            retained::release_unused(server, &mut unused_copies).await?;
            next_release = Instant::now() + RELEASE_INTERVAL;
        }
        reconcile(server).await?;

        let next_look = tokio::time::Instant::now() + RESYNC_INTERVAL;
        loop {
            match tokio::time::timeout_at(next_look, watcher.next()).await {
                // A progress notification.
                Ok(Ok(batch)) if batch.events.is_empty() => continue,
                Ok(Ok(_)) => {
                    next_release = Instant::now();
                    break;
                }
                Err(_) => break,
                Ok(Err(_)) => return Ok(()),
            }
        }
    }
}

async fn reconcile(server: &Arc<Images>) -> Result<(), NodeApiError> {
    naming::record(server).await.map_err(catalog::unavailable)?;

    let catalogue = migration::add_manifests(server, catalog::all(&server.store).await?).await?;
    let store = server.images.store.clone();
    let missing = blocking(move || {
        let is_missing = |record: &pb::ImageRecord| manifest(record).is_some_and(|root| !store.is_complete(&root));
        Ok(catalogue.into_iter().filter(is_missing).collect::<Vec<_>>())
    });

    let reported = &server.health_inputs.own.missing_images;
    let mut failed = BTreeMap::new();
    for record in missing.await? {
        if !fetch(server, &record).await {
            let rounds = reported.borrow().get(&record.reference).copied().unwrap_or_default();
            failed.insert(record.reference, rounds.saturating_add(1));
        }
    }
    reported.send_replace(failed);

    collect(server).await
}

fn manifest(record: &pb::ImageRecord) -> Option<Digest> {
    Digest::parse(&record.manifest).ok()
}

/// Whether the disk has space for an image's archive and its blobs.
fn fits(store: &ImageStore, record: &pb::ImageRecord) -> bool {
    store.has_space(record.size.saturating_mul(2))
}

/// Returns all referenced blobs, or `None` while an image that could still arrive is incomplete. If its only source is
/// lost, the image that it replaced is the last usable copy.
fn referenced_digests(store: &ImageStore, catalogue: &[pb::ImageRecord]) -> Option<BTreeSet<Digest>> {
    let mut named = BTreeSet::new();
    for record in catalogue {
        // COMPAT(0.1): format 1 recorded no manifest.
        let root = manifest(record)?;
        if store.is_complete(&root) {
            named.extend(store.closure(&root).ok()?.iter().cloned());
        } else if fits(store, record) {
            return None;
        }
    }
    Some(named)
}

/// Deletes unreferenced blobs, unless an import is in progress.
async fn collect(server: &Arc<Images>) -> Result<(), NodeApiError> {
    let Ok(_alone) = server.images.entering.try_write() else { return Ok(()) };

    let catalogue = catalog::all(&server.store).await?;
    let store = server.images.store.clone();
    let held = server.images.held.clone();
    let freed = blocking(move || match referenced_digests(&store, &catalogue) {
        Some(named) => store.keep_only(|blob| named.contains(blob) || held.is_held(blob, Instant::now())),
        None => Ok(GcStats::default()),
    });
    let freed = freed.await?;

    if freed.objects > 0 {
        tracing::info!(objects = freed.objects, bytes = freed.bytes, "deleted unreferenced image data");
    }

    Ok(())
}

/// Fetches an image from the first server whose copy matches the catalog. Returns whether that succeeded.
async fn fetch(server: &Arc<Images>, record: &pb::ImageRecord) -> bool {
    if !fits(&server.images.store, record) {
        tracing::warn!(
            "not enough disk space for the image {}: remove other images, or use a larger disk",
            record.reference
        );
        return false;
    }

    for peer in other_members(server) {
        let Some(channel) = connect(server, &peer, grpc::FAST_KEEPALIVE) else { continue };
        let Ok(Some(remote)) = lookup_on(channel, &record.reference).await else { continue };
        if remote.manifest != record.manifest {
            continue;
        }

        // The download must survive a pause of either server or the network.
        let Some(channel) = connect(server, &peer, grpc::SLOW_KEEPALIVE) else { continue };
        match transfer::fetch_packed(&server.images.store, channel, &remote, None).await {
            Ok(_) => return true,
            Err(error) => {
                let image = &record.reference;
                tracing::warn!(server = peer.name, "fetching the image {image} from another server: {error:#}")
            }
        }
    }

    let name = &record.reference;
    tracing::warn!(
        "no reachable server has all of the image {name}: push it again or remove it; until then no image is deleted here"
    );
    false
}

/// Looks up `name` on a server. Fails if the server does not respond.
pub(super) async fn lookup_on(channel: Channel, name: &str) -> Result<Option<pb::ImageRecord>, tonic::Status> {
    let request = pb::ImageRequest { reference: name.to_owned(), ..Default::default() };
    let mut client = grpc::client(channel);
    let response = tokio::time::timeout(LOOKUP_TIMEOUT, client.images(request)).await;
    let response = response.map_err(|_| tonic::Status::deadline_exceeded("request timed out"))??;
    Ok(response.into_inner().images.into_iter().next())
}

pub(super) fn others(server: &Arc<Images>) -> Vec<(String, Channel)> {
    let with_channel = |member: Member| connect(server, &member, grpc::FAST_KEEPALIVE).map(|to| (member.name, to));
    other_members(server).into_iter().filter_map(with_channel).collect()
}

fn other_members(server: &Images) -> Vec<Member> {
    let mut members = server.store.members();
    members.retain(|member| member.id != server.store.id() && !member.client_addr.is_empty());
    members
}

fn connect(server: &Images, member: &Member, keepalive: Duration) -> Option<Channel> {
    let tls = skiff_identity::client_with(server.cluster_ca.trust(), Some(&server.own)).ok()?;
    grpc::with_tls(&member.client_addr, tls, keepalive).ok()
}

/// Waits until all reachable servers have these images.
pub async fn wait_for_replication(server: &Arc<Images>, records: &[pb::ImageRecord]) {
    let requests = others(server).into_iter().map(|(peer, channel)| async move {
        let arrived = tokio::time::timeout(REPLICATION_TIMEOUT, await_images(channel, records)).await;
        if !matches!(arrived, Ok(Ok(()))) {
            tracing::warn!(
                server = peer,
                "a server does not have a new image yet; it will fetch it when it is reachable again"
            );
        }
    });
    futures_util::future::join_all(requests).await;
}

/// Waits until a server has these images. Fails if it does not respond.
async fn await_images(channel: Channel, records: &[pb::ImageRecord]) -> Result<(), tonic::Status> {
    for record in records {
        while lookup_on(channel.clone(), &record.reference).await?.is_none_or(|held| held.manifest != record.manifest) {
            tokio::time::sleep(REPLICATION_POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Builds the catalog record of a local manifest.
pub(super) async fn record(
    server: &Images,
    name: &ImageName,
    manifest: &Digest,
) -> Result<pb::ImageRecord, NodeApiError> {
    let store = server.images.store.clone();
    let root = manifest.clone();
    let summary = blocking(move || store.summary(&root, None)).await?;

    Ok(pb::ImageRecord {
        reference: name.to_string(),
        digest: summary.id.to_string(),
        size: summary.size_bytes,
        created: summary.created,
        manifest: manifest.to_string(),
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gc_waits_for_incomplete_images() {
        let temporary = skiff_test_support::temp_dir("keep");
        let dir = temporary.path().to_owned();
        let store = ImageStore::open(&dir, &[]).unwrap();
        let put = |text: &str| store.put_blob(text.as_bytes(), None).unwrap().0.to_string();
        let config = put("{}");
        let complete = put(&format!(r#"{{"config":{{"digest":"{config}"}}}}"#));
        let incomplete = put(&format!(r#"{{"config":{{"digest":"{}"}}}}"#, Digest::of(b"never")));
        let missing = Digest::of(b"elsewhere").to_string();

        let check = |manifests: &[(&str, u64)], expected: Option<usize>| {
            let record = |(manifest, size): &(&str, u64)| pb::ImageRecord {
                manifest: (*manifest).to_owned(),
                size: *size,
                ..Default::default()
            };
            let catalog: Vec<_> = manifests.iter().map(record).collect();
            assert_eq!(referenced_digests(&store, &catalog).map(|digests| digests.len()), expected, "{manifests:?}");
        };

        check(&[], Some(0));
        check(&[(&complete, 1)], Some(2));
        check(&[(&complete, 1), (&incomplete, 1)], None);
        check(&[(&complete, 1), (&missing, 1)], None);
        check(&[(&complete, 1), ("", 1)], None);

        // An image that does not fit must not block collection.
        check(&[(&complete, 1), (&missing, u64::MAX)], Some(2));
    }
}
