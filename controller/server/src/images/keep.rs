//! Brings this server's copies in step with the catalogue: on every change of it, and now and then, because a server that had an image may
//! not have answered.

use super::blocking;
use super::catalogue::{self, PREFIX};
use crate::Shared;
use skiff_client::grpc;
use skiff_client::transfer;
use skiff_fleet::NodeApiError;
use skiff_proto::fleet as pb;
use skiff_runtime::ImageStore;
use skiff_runtime::image::ImageName;
use skiff_runtime::image::{Collected, Digest};
use skiff_store::{KeyRange, WatchRequest, Watcher};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

/// Without news, the copies are looked at this often.
pub const LOOK: Duration = Duration::from_secs(30);
/// How long an import waits for the other servers to have the image too.
const EVERYWHERE_MAX: Duration = Duration::from_secs(20);
const EVERYWHERE_LOOK: Duration = Duration::from_millis(20);
/// A server that takes longer to say what it holds does not answer.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// Runs until `stop`.
pub async fn run(shared: Arc<Shared>, stop: CancellationToken) {
    tokio::select! { () = follow(&shared) => {}, () = stop.cancelled() => {} }
}

async fn follow(shared: &Arc<Shared>) {
    loop {
        let range = KeyRange::prefix(PREFIX);
        match shared.store.watch(WatchRequest { range, ..Default::default() }).await {
            Ok(watcher) => follow_one(shared, watcher).await,
            Err(e) => tracing::debug!("watching the catalogue of images: {e}"),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Follows the catalogue until the watch ends.
async fn follow_one(shared: &Arc<Shared>, mut watcher: Watcher) {
    loop {
        match bring_in_step(shared).await {
            Ok(()) => {}
            Err(e) => tracing::debug!("{e}"),
        }
        let next_look = tokio::time::Instant::now() + LOOK;
        loop {
            match tokio::time::timeout_at(next_look, watcher.next()).await {
                // Only how far the watch has come.
                Ok(Ok(batch)) if batch.events.is_empty() => continue,
                Ok(Ok(_)) | Err(_) => break,
                Ok(Err(_)) => return,
            }
        }
    }
}

async fn bring_in_step(shared: &Arc<Shared>) -> Result<(), NodeApiError> {
    let catalogue = adopt(shared, catalogue::all(&shared.store).await?).await?;
    let store = shared.images.store.clone();
    let missing = blocking(move || {
        let is_missing = |record: &pb::ImageRecord| manifest(record).is_some_and(|root| !store.is_whole(&root));
        Ok(catalogue.into_iter().filter(is_missing).collect::<Vec<_>>())
    });
    for record in missing.await? {
        fetch(shared, &record).await;
    }
    collect(shared).await
}

fn manifest(record: &pb::ImageRecord) -> Option<Digest> {
    Digest::parse(&record.manifest).ok()
}

/// Older versions kept images unpacked, and noted no manifest: where this server has one of these, its manifest is noted.
async fn adopt(
    shared: &Arc<Shared>,
    mut catalogue: Vec<pb::ImageRecord>,
) -> Result<Vec<pb::ImageRecord>, NodeApiError> {
    for record in catalogue.iter_mut().filter(|record| record.manifest.is_empty()) {
        let image = shared.images.store.resolve(&record.reference);
        if let Some(image) = image.filter(|image| image.id.as_str() == record.digest) {
            record.manifest = image.manifest.to_string();
            catalogue::put(&shared.store, std::slice::from_ref(record)).await?;
        }
    }
    Ok(catalogue)
}

/// Whether the disk can take an image: its archive, and its blobs beside that.
fn fits(store: &ImageStore, record: &pb::ImageRecord) -> bool {
    store.has_room(record.size.saturating_mul(2))
}

/// All that names lead to. None while a part of it is missing that may still come: if the only server that has it is lost, what it took the place
/// of is the last that there is.
fn named(store: &ImageStore, catalogue: &[pb::ImageRecord]) -> Option<BTreeSet<Digest>> {
    let mut named = BTreeSet::new();
    for record in catalogue {
        // Older versions noted none.
        let root = manifest(record)?;
        if store.is_whole(&root) {
            named.extend(store.all_below(&root).ok()?.iter().cloned());
        } else if fits(store, record) {
            return None;
        }
    }
    Some(named)
}

/// Frees what no name leads to, unless something is coming in that has none yet.
async fn collect(shared: &Arc<Shared>) -> Result<(), NodeApiError> {
    let Ok(_alone) = shared.images.entering.try_write() else { return Ok(()) };
    let catalogue = catalogue::all(&shared.store).await?;
    let (store, held) = (shared.images.store.clone(), shared.images.held.clone());
    let freed = blocking(move || match named(&store, &catalogue) {
        Some(named) => store.keep_only(|blob| named.contains(blob) || held.waits(blob, Instant::now())),
        None => Ok(Collected::default()),
    });
    let freed = freed.await?;
    if freed.objects > 0 {
        tracing::info!(objects = freed.objects, bytes = freed.bytes, "images that have no name any more are gone");
    }
    Ok(())
}

/// Fetches an image from the first server that holds it as the catalogue means it.
async fn fetch(shared: &Arc<Shared>, record: &pb::ImageRecord) {
    if !fits(&shared.images.store, record) {
        tracing::warn!(
            "the disk has no room for the image {}: remove others, or give it a larger one",
            record.reference
        );
        return;
    }
    for (server, channel) in others(shared) {
        let Ok(Some(kept)) = held_by(channel.clone(), &record.reference).await else { continue };
        if kept.manifest != record.manifest {
            continue;
        }
        match transfer::fetch_packed(&shared.images.store, channel, &kept).await {
            Ok(_) => return,
            Err(e) => tracing::warn!(server, "taking the image {} from another server: {e:#}", record.reference),
        }
    }
    let name = &record.reference;
    tracing::warn!(
        "no server that answers has all of the image {name}: push it again or remove it; until then none is deleted here"
    );
}

/// The image that a server holds under `name`; an error if it does not answer.
async fn held_by(channel: Channel, name: &str) -> Result<Option<pb::ImageRecord>, tonic::Status> {
    let request = pb::ImageRequest { reference: name.to_owned(), ..Default::default() };
    let mut client = grpc::client(channel);
    let answer = tokio::time::timeout(ANSWER_MAX, client.images(request)).await;
    let answer = answer.map_err(|_| tonic::Status::deadline_exceeded("no answer"))??;
    Ok(answer.into_inner().images.into_iter().next())
}

fn others(shared: &Arc<Shared>) -> Vec<(String, Channel)> {
    let members = shared.store.members().into_iter().filter(|m| m.id != shared.store.id() && !m.client_addr.is_empty());
    members
        .filter_map(|m| {
            let channel = grpc::trusting(&m.client_addr, shared.authority.trust(), Some(&shared.own)).ok()?;
            Some((m.name, channel))
        })
        .collect()
}

/// Waits until the other servers that answer hold these images.
pub async fn everywhere(shared: &Arc<Shared>, records: &[pb::ImageRecord]) {
    let all = others(shared).into_iter().map(|(server, channel)| async move {
        let arrived = tokio::time::timeout(EVERYWHERE_MAX, arrived(channel, records)).await;
        if !matches!(arrived, Ok(Ok(()))) {
            tracing::warn!(server, "this server does not hold a new image yet; it fetches it when it answers again");
        }
    });
    futures_util::future::join_all(all).await;
}

/// Waits until a server holds these images; an error if it does not answer.
async fn arrived(channel: Channel, records: &[pb::ImageRecord]) -> Result<(), tonic::Status> {
    for record in records {
        while held_by(channel.clone(), &record.reference).await?.is_none_or(|held| held.manifest != record.manifest) {
            tokio::time::sleep(EVERYWHERE_LOOK).await;
        }
    }
    Ok(())
}

/// What the catalogue says of a manifest that is here.
pub(super) async fn record(
    shared: &Shared,
    name: &ImageName,
    manifest: &Digest,
) -> Result<pb::ImageRecord, NodeApiError> {
    let (store, root) = (shared.images.store.clone(), manifest.clone());
    let told = blocking(move || store.summary(&root, None)).await?;
    Ok(pb::ImageRecord {
        reference: name.to_string(),
        digest: told.id.to_string(),
        size: told.size_bytes,
        created: told.created,
        manifest: manifest.to_string(),
        blobs: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_collected_while_something_may_still_come() {
        let dir = std::env::temp_dir().join(format!("skiff-keep-{}", std::process::id()));
        let store = ImageStore::open(&dir, &[]).unwrap();
        let put = |text: &str| store.put_blob(text.as_bytes(), None).unwrap().0.to_string();
        let config = put("{}");
        let whole = put(&format!(r#"{{"config":{{"digest":"{config}"}}}}"#));
        let part = put(&format!(r#"{{"config":{{"digest":"{}"}}}}"#, Digest::of(b"never")));
        let elsewhere = Digest::of(b"elsewhere").to_string();
        let check = |manifests: &[(&str, u64)], expect: Option<usize>| {
            let record = |(manifest, size): &(&str, u64)| pb::ImageRecord {
                manifest: (*manifest).to_owned(),
                size: *size,
                ..Default::default()
            };
            let catalogue: Vec<_> = manifests.iter().map(record).collect();
            assert_eq!(named(&store, &catalogue).map(|named| named.len()), expect, "{manifests:?}");
        };
        check(&[], Some(0));
        check(&[(&whole, 1)], Some(2));
        check(&[(&whole, 1), (&part, 1)], None);
        check(&[(&whole, 1), (&elsewhere, 1)], None);
        check(&[(&whole, 1), ("", 1)], None);
        // It cannot come before something has gone.
        check(&[(&whole, 1), (&elsewhere, u64::MAX)], Some(2));
        std::fs::remove_dir_all(dir).unwrap();
    }
}
